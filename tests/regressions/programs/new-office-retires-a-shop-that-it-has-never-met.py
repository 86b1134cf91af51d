"""An office that joins after the shop has stopped can retire it by the name that its backup lists."""

import subprocess
import sys

from gossamer import Node


def gossamer(*args):
    done = subprocess.run([sys.executable, "-m", "gossamer", *args], capture_output=True, text=True)
    assert not done.returncode, done.stderr
    return done


def invite(name, role):
    return gossamer("invite", name, "--role", role, "--key", "admin.key").stdout.strip()


gossamer("admin", "create", "--key", "admin.key")
VIA = {"bootstrap": "127.0.0.1:18001", "discovery": False, "alone": False}
OFFICE = {"invite": invite("office", "admin"), "data": "office", **VIA}
HUB = {"invite": invite("hub", "reader"), "data": "hub", "listen": "127.0.0.1:18001", "discovery": False}
with Node(**HUB), Node(invite=invite("shop", "writer"), data="shop", **VIA) as shop:
    shop.space().ready()
with Node(**HUB), Node(**OFFICE) as office:
    office.space().ready()
    office.retire("shop")
    assert not office.backup("mesh.backup", all=True).left
