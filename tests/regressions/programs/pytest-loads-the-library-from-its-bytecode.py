"""A project's only test starts a node. pytest must not compile hundreds of modules again to rewrite their asserts."""

import subprocess
import sys
from pathlib import Path

# pytest does this by itself for a wheel, but not for an editable installation.
Path("conftest.py").write_text("import pytest\npytest.register_assert_rewrite('gossamer')\n")
Path("test_app.py").write_text("""import sys
from gossamer import Node

def test_node():
    with Node(discovery=False, listen="127.0.0.1:0") as node:
        node.counter("visits").increment()
    ours = [module for name, module in sys.modules.items() if name.startswith(("gossamer.mesh.", "gossamer.crdt."))]
    assert ours
    assert sum("@pytest_ar" in vars(module) for module in ours) == 0
""")
sys.exit(subprocess.run([sys.executable, "-B", "-m", "pytest", "-q", "test_app.py"], check=False).returncode)
