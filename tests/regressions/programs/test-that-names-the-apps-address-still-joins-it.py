"""A smoke test joins a running node by its address, without any fixture. It passes, and reaches that node."""

import subprocess
import sys
from pathlib import Path

from gossamer import Node

with Node("app", data="app", discovery=False, listen="127.0.0.1:0") as app:
    Path("test_smoke.py").write_text(f"""
from gossamer import Node

def test_smoke():
    with Node(bootstrap={app.addresses!r}, discovery=False, listen="127.0.0.1:0") as node:
        node.space().ready(timeout=60)
        node.counter("smoke").increment()
        node.space().confirm(disks=1, timeout=60)
""")
    subprocess.check_output([sys.executable, "-m", "pytest", "-q", "-p", "no:asyncio"], text=True)
    assert app.counter("smoke").value == 1
