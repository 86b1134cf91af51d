"""The shop stops with the only copy of the day's private writes. The laptop's backup in the evening must fail."""

import subprocess
import sys
import time
from contextlib import suppress

from gossamer import BackupError, ControlSocket, Node, NotPrivate


def gossamer(*args, check=True):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not (check and done.returncode), done.stderr
    return done


def invite(name, role):
    return gossamer("invite", name, "--role", role, "--key", "admin.key").stdout.strip()


def pay(node):
    while True:
        with suppress(NotPrivate):
            return node.namespace("hr", private=True).space("pay")
        time.sleep(0.1)


gossamer("admin", "create", "--key", "admin.key")
VIA = {"bootstrap": "127.0.0.1:18001", "discovery": False, "alone": False}
SHOP = {"invite": invite("shop", "admin"), "data": "shop", "extensions": [ControlSocket], **VIA}
LAPTOP = {"invite": invite("laptop", "admin"), "data": "laptop", "keeper": False, **VIA}
with Node(invite=invite("hub", "writer"), data="hub", listen="127.0.0.1:18001", discovery=False):
    with Node(**SHOP) as shop:
        shop.space().ready()
        with Node(**LAPTOP) as laptop:
            laptop.space().ready()
            gossamer("namespace", "private", "hr", "--key", "admin.key", "--data", "shop")
            pay(laptop).ready()
        pay(shop).map("wages")["ann"] = 250_000
        pay(shop).flush()
    with Node(**LAPTOP) as laptop:
        laptop.space().ready()
        try:
            backup = laptop.backup("mesh.backup", all=True)
        except BackupError:
            sys.exit()
        if "ann" not in pay(laptop).map("wages"):
            sys.exit(f"the backup lacks the private writes, and lists {backup.left} as handed over")
