"""A read-only hub still has the shop's writes in its log, so a new office's backup does not need the shop."""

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
with Node(invite=invite("hub", "reader"), data="hub", listen="127.0.0.1:18001", discovery=False):
    with Node(invite=invite("shop", "writer"), data="shop", **VIA) as shop:
        orders = shop.space("orders")
        orders.ready()
        orders.map("orders")["ann"] = 1
        orders.confirm()
    with Node(**OFFICE) as office:
        office.space().ready()
        assert office.backup("mesh.backup", all=True).left == ("shop",)
