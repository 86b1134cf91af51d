"""The shop stops with the only copy of a photo, which a read-only hub cannot take. The office's backup must fail."""

import subprocess
import sys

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
        shop.space().ready()
        with Node(**OFFICE) as office:
            office.space().ready()
            shop.wait_for_members(3)
        shop.blobs.put(b"photo")
    with Node(**OFFICE) as office:
        office.space().ready()
        try:
            backup = office.backup("mesh.backup", all=True)
        except BackupError as error:
            assert "shop" in str(error), error
        else:
            sys.exit(f"the backup lacks the photo, and lists {backup.left} as handed over")
