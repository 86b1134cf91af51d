"""A node with a copied data directory is refused while the original runs."""

import shutil
import tempfile
import threading

from gossamer import Node, PeerRefused

LOCAL = {"listen": "127.0.0.1:0", "discovery": False}
is_refused = threading.Event()


def observe(fact):
    if isinstance(fact, PeerRefused) and fact.reason == "key-in-use":
        is_refused.set()


with tempfile.TemporaryDirectory() as folder:
    with Node("one", data=f"{folder}/one", **LOCAL):
        pass
    shutil.copytree(f"{folder}/one", f"{folder}/two")
    with Node("one", data=f"{folder}/one", **LOCAL) as one, Node("third", bootstrap=one.addresses, **LOCAL) as third:
        third.wait_for_members(2, timeout=60)
        third.observe(observe)
        with Node("two", data=f"{folder}/two", bootstrap=third.addresses, **LOCAL):
            assert is_refused.wait(60)
