"""Where gossamer is installed, projects that never use it go on as if it were not."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
from importlib.metadata import entry_points
from pathlib import Path

import pytest

COMMON = ("bench", "crdt", "mesh", "sim", "transport")  # names that others have, too
THEIRS = "".join(f"import {name}\n" for name in COMMON) + (
    f"\n\ndef test_theirs():\n    assert all(each.mine for each in ({', '.join(COMMON)}))\n"
)


@pytest.mark.skipif(
    not entry_points(group="pytest11", name="gossamer.pytest_plugin"), reason="gossamer is not installed"
)
@pytest.mark.parametrize("command", [(sys.executable, "-m", "pytest"), (f"{sysconfig.get_path('scripts')}/pytest",)])
@pytest.mark.parametrize("name", ["{}.py", "{}/__init__.py"], ids=["files", "folders"])
def test_a_project_has_its_own_modules_of_our_names(command: tuple[str, ...], name: str, tmp_path: Path) -> None:
    for each in COMMON:
        path = tmp_path / name.format(each)
        path.parent.mkdir(exist_ok=True)
        path.write_text("mine = True\n")
    (tmp_path / "test_theirs.py").write_text(THEIRS)
    done = subprocess.run([*command, "-q", "-p", "no:cacheprovider"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_plugin_for_pytest_loads_nothing_of_ours() -> None:
    """Every run of pytest loads it."""
    program = "import sys, pytest; old = {*sys.modules}; import gossamer.pytest_plugin; print(*{*sys.modules} - old)"
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert sorted(output.split()) == ["gossamer", "gossamer.pytest_plugin"]
