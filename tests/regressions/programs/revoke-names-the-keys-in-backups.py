"""A lost laptop has taken a backup, whose keys stay valid. So `revoke` names the members that need a new key."""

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
        laptop.backup("mesh.backup", all=True)
    done = gossamer("revoke", "laptop", "--key", "admin.key", "--data", "data")
assert "backup" in done.stderr and "northshop" in done.stderr, done.stderr
