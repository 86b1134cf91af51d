"""A project has a package `mesh` of its own, with tests and a helper. pytest shows the values of their asserts."""

import subprocess
import sys
from pathlib import Path

Path("mesh").mkdir()
Path("mesh/__init__.py").write_text("import pytest\npytest.register_assert_rewrite('mesh.checks')\n")
Path("mesh/checks.py").write_text("def check(count):\n    assert count + 1 == 3\n")
Path("mesh/test_faces.py").write_text("""from mesh.checks import check
def test_helper():
    check(6)
def test_own():
    count = 8
    assert count + 1 == 3
""")
run = subprocess.run([sys.executable, "-B", "-m", "pytest", "mesh"], capture_output=True, text=True, check=False)
assert "assert (6 + 1) == 3" in run.stdout and "assert (8 + 1) == 3" in run.stdout, run.stdout
