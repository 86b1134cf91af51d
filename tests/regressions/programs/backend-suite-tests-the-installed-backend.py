"""The conformance suite prefers an installed backend to a file of that name, and is skipped without --backend."""

import os
import subprocess
import sys
from pathlib import Path

SUITE = "gossamer.backend_suite"

installed = Path("installed").resolve()
installed.mkdir()
(installed / "mine.py").write_text("from gossamer import LocalBackend as Mine\n")
Path("mine.py").write_text("raise ImportError('this is not the installed module')\n")

command = [sys.executable, "-P", "-m", "pytest", "--asyncio-mode=auto", "-p", SUITE, "--pyargs", SUITE]
subprocess.run([*command, "--backend", "mine:Mine"], env={**os.environ, "PYTHONPATH": str(installed)}, check=True)
subprocess.run(command, check=True)
