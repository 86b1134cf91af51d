"""A laptop that has taken no backup is revoked without a warning about keys."""

import subprocess
import sys

from gossamer import ControlSocket, Node


def gossamer(*args):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not done.returncode, done.stderr
    return done


def invite(name, role):
    return gossamer("invite", name, "--role", role, "--key", "admin.key").stdout.strip()


gossamer("admin", "create", "--key", "admin.key")
SHOP, LAPTOP = invite("northshop", "admin"), invite("laptop", "admin")
with Node(invite=SHOP, data="data", listen="127.0.0.1:18001", discovery=False, extensions=[ControlSocket]):
    with Node(invite=LAPTOP, data="laptop", bootstrap="127.0.0.1:18001", discovery=False, alone=False) as laptop:
        laptop.space().ready()
    done = gossamer("revoke", "laptop", "--key", "admin.key", "--data", "data")
assert done.stdout == "revoked laptop\n" and "backup" not in done.stderr, done.stderr
