"""The shop stops last, beside a read-only hub. The office has its photo too, so the backup succeeds."""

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
        shop.space().ready()
        with Node(**OFFICE) as office:
            office.space().ready()
            shop.wait_for_members(3)
            photo = shop.blobs.put(b"photo")
            assert photo.copies == 2
    with Node(**OFFICE) as office:
        office.space().ready()
        assert office.backup("mesh.backup", all=True).left == ("shop",)
        assert office.blobs.get(photo) == b"photo"
