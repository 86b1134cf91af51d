"""`members` shows a hub with the role writer as a keeper."""

import json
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
VIA = {"bootstrap": "127.0.0.1:18001", "discovery": False, "alone": False}
OFFICE = {"invite": invite("office", "admin"), "data": "office", **VIA}
with (
    Node(invite=invite("hub", "writer"), data="hub", listen="127.0.0.1:18001", discovery=False),
    Node(extensions=[ControlSocket], **OFFICE) as office,
):
    office.space().ready()
    rows = json.loads(gossamer("members", "--json", "--health", "--data", "office").stdout)
    assert {row["name"]: row["keeper"] for row in rows} == {"hub": True, "office": True}
