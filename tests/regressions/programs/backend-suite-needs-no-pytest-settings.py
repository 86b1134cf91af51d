"""The conformance suite runs in a project without pytest settings, and a mistyped --backend does not pass."""

import subprocess
import sys
from pathlib import Path

SUITE = "gossamer.backend_suite"


def passes(backend):
    # With -P, the current directory is not on the path, as with the command `pytest`.
    command = [sys.executable, "-P", "-m", "pytest", "-x", "-p", SUITE, "--pyargs", SUITE, "--backend", backend]
    return subprocess.call(command) == 0


Path("mine.py").write_text("from gossamer import LocalBackend as Mine\n")
assert passes("mine:Mine")
assert not passes("mine.Mine")
