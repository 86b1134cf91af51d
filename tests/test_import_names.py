"""What one installs is what one imports, whatever files lie beside the program."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.test_docs import environment

PROGRAM = """
import asyncio, sim, transport
import gossamer, mesh
from gossamer import AmbiguousName, Node

assert transport.MINE and sim.MINE, "the program's own files"
assert Node is mesh.Node and AmbiguousName is mesh.AmbiguousName and gossamer.__version__

async def main():
    async with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.counter("n").increment()
        print(node.counter("n").value)

asyncio.run(main())
"""


def test_a_node_runs_beside_files_with_common_names(tmp_path: Path) -> None:
    for name in ("transport", "sim", "bench", "tests"):
        (tmp_path / f"{name}.py").write_text("MINE = True")
    (tmp_path / "program.py").write_text(PROGRAM)
    done = subprocess.run(
        [sys.executable, "program.py"], cwd=tmp_path, env=environment(), capture_output=True, text=True, check=False
    )
    assert done.stdout == "1\n", done.stderr


@pytest.mark.parametrize("own", ["{}.py", "{}/__init__.py"])
@pytest.mark.parametrize("package", ["mesh", "crdt", "sim"])
def test_each_public_module_says_which_file_to_rename(package: str, own: str, tmp_path: Path) -> None:
    path = tmp_path / own.format(package)
    path.parent.mkdir(exist_ok=True)
    path.write_text("")
    lines = ["import gossamer.sim"]
    if package != "sim":
        lines += ["from gossamer import Node", "from gossamer.blocking import BlockingSpace"]
        lines += [f"import gossamer.{module}" for module in ("a2a", "mcp", "yjs", "__main__")]
    if package == "crdt":
        lines += ["import gossamer.crdt"]
    program = "".join(f"try: {line}\nexcept ImportError as error: print(error)\n" for line in lines)
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, env=environment(), text=True)
    name = own.format(package).partition("/")[0]
    assert printed.count(f"{name} hides gossamer's package {package!r}: rename it") == len(lines), printed


@pytest.mark.parametrize("line", ["from gossamer import SIZE", "import mesh; mesh.SIZE", "import crdt.mine"])
def test_gossamer_run_says_which_file_to_rename(line: str, tmp_path: Path) -> None:
    (tmp_path / "mesh.py").write_text("SIZE = 3")
    (tmp_path / "crdt").mkdir()
    (tmp_path / "app.py").write_text(line)
    command = [sys.executable, "-P", "-m", "gossamer", "run", "app.py", "--no-discovery", "--data", "data"]
    done = subprocess.run(command, cwd=tmp_path, env=environment(), capture_output=True, text=True, check=False)
    assert done.stderr.count("rename it") == 1, done.stderr


def test_a_checkout_is_not_taken_for_the_programs_own_files(tmp_path: Path) -> None:
    shutil.copytree(Path(__file__).parents[1] / "gossamer", tmp_path / "gossamer")
    program = "import gossamer; print(gossamer.__file__, gossamer.Node.__name__)"
    printed = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, env=environment(), text=True)
    assert printed == f"{tmp_path}/gossamer/__init__.py Node\n"


def test_programs_for_the_former_name_get_the_same_modules() -> None:
    import mesh.transport.errors
    import mesh.transport.identity

    import transport.errors
    import transport.identity

    assert transport.identity is mesh.transport.identity and transport.errors is mesh.transport.errors
