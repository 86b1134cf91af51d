"""Bundles a script with the npm packages of ``package.json``, and opens pages in Chromium. To run these tests:

.ci/install-editors .venv-editors
GOSSAMER_EDITORS=.venv-editors .venv/bin/pytest -m slow tests/browser
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import mkdtemp

import pytest

from tests.mesh.extensions.observe.web.browser import CHROMIUM, Tab, attached, chromium

EDITORS = os.environ.get("GOSSAMER_EDITORS", "")
PACKAGES = Path(EDITORS, "node_modules").absolute()
MARKS = [  # for `pytestmark`
    pytest.mark.skipif(not EDITORS, reason="needs npm packages: see tests/browser/support.py"),
    pytest.mark.skipif(CHROMIUM is None, reason="needs Chromium"),
    *([pytest.mark.slow] if EDITORS else []),  # otherwise `make test` would not show the skip
]


def bundle(script: Path, output: Path) -> None:
    command = [PACKAGES / ".bin/esbuild", script, "--bundle", f"--outfile={output}", "--log-level=warning"]
    subprocess.run(command, env={**os.environ, "NODE_PATH": str(PACKAGES)}, check=True)


@asynccontextmanager
async def browser_at(url: str, folder: Path) -> AsyncIterator[Tab]:
    """A browser of its own, since the tabs of one would exchange their edits without a server."""
    with chromium(Path(mkdtemp(dir=folder))) as devtools:
        async with attached(devtools) as tab:
            await tab.send("Emulation.setFocusEmulationEnabled", enabled=True)  # editors share a caret only in focus
            await tab.open(url)
            yield tab
