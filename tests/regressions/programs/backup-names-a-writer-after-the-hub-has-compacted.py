"""A new office refuses the snapshot of a read-only hub. Its backup must fail unless it can obtain the orders."""

import os
import subprocess
import sys
import time

from gossamer import BackupError, Node


def gossamer(*args):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not done.returncode, done.stderr
    return done


def invite(name, role):
    return gossamer("invite", name, "--role", role, "--key", "admin.key").stdout.strip()


gossamer("admin", "create", "--key", "admin.key")
VIA = {"bootstrap": "127.0.0.1:18001", "discovery": False, "alone": False}
OFFICE = {"invite": invite("office", "admin"), "data": "office", **VIA}
with Node(invite=invite("hub", "reader"), data="hub", listen="127.0.0.1:18001", discovery=False):
    with Node(invite=invite("shop", "writer"), data="shop", **VIA) as shop:
        orders = shop.space("orders")
        orders.ready()
        for number in range(100):
            orders.map("orders")[str(number % 10)] = os.urandom(40_000)
            orders.confirm()
        time.sleep(8)  # lets the hub compact. The check below also holds if it has not
    with Node(**OFFICE) as office:
        office.space().ready()
        try:
            office.backup("mesh.backup", all=True)
        except BackupError as error:
            assert "shop" in str(error), error
        else:
            office.space("orders").ready(timeout=10)
            assert len(office.space("orders").map("orders")) == 10
