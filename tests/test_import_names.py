"""A project may have modules of its own with the names of gossamer's folders."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from gossamer.mesh.base.own_code import is_own_code

ROOT = Path(__file__).parents[1]
NAMES = ("bench", "crdt", "mesh", "sim", "tests", "transport")
IMPORTS = f"""
import {", ".join(NAMES)}
assert all(module.MINE for module in ({", ".join(NAMES)}))
"""
PROGRAM = f"""{IMPORTS}
from gossamer import Node
from gossamer.crdt import Document
from gossamer.sim import World, converged

with Node(listen="127.0.0.1:0", discovery=False) as node:
    node.counter("runs").increment()
    print(node.counter("runs").value)
with World(seed=1) as world:
    one, other = world.spawn(2)
    one.node.counter("runs").increment(2)
    world.run_until(converged)
    print(other.node.counter("runs").value)
"""
OWN_ERRORS = """
import enum

class Side(enum.Enum):
    LEFT = 1

class Torn(Exception):
    pass
"""
RECORDED_ERROR = """
from gossamer.mesh.extensions.tasks.journal.failures import describe, rebuild
from {module} import Side, Torn

error = rebuild(describe(Torn(Side.LEFT)))
print(type(error) is Torn, error.args == (Side.LEFT,))
"""


def run(folder, *arguments):
    """Run a module with gossamer as it is installed. Like the command, ``-P`` leaves ``folder`` off the path."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    flags = ["-P"] if arguments[0] == "gossamer" else []
    command = [sys.executable, *flags, "-m", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def write_modules(folder, pattern):
    for name in NAMES:
        path = folder / pattern.format(name)
        path.parent.mkdir(exist_ok=True)
        path.write_text("MINE = True")


@pytest.mark.parametrize("pattern", ["{}.py", "{}/__init__.py"])
def test_a_node_and_a_world_run_beside_them(pattern, tmp_path):
    write_modules(tmp_path, pattern)
    (tmp_path / "program.py").write_text(PROGRAM)
    done = run(tmp_path, "program")
    assert done.stdout == "1\n2\n", done.stderr


def test_a_program_that_gossamer_runs_imports_them(tmp_path):
    write_modules(tmp_path, "{}.py")
    (tmp_path / "app.py").write_text(f"{IMPORTS}\nraise SystemExit('they are mine')")
    done = run(tmp_path, "gossamer", "run", "app.py", "--no-discovery", "--listen", "127.0.0.1:0", "--data", "data")
    assert "they are mine" in done.stderr, done.stderr


@pytest.mark.parametrize("module", ["mesh", "sim", "mesh.base.errors", "mesh.agents.errors", "crdt.mine"])
def test_a_task_records_the_errors_of_such_a_module_with_their_classes(module, tmp_path):
    path = tmp_path.joinpath(*module.split(".")).with_suffix(".py")
    path.parent.mkdir(parents=True, exist_ok=True)
    for package in path.relative_to(tmp_path).parents[:-1]:
        (tmp_path / package / "__init__.py").touch()
    path.write_text(OWN_ERRORS)
    (tmp_path / "program.py").write_text(RECORDED_ERROR.format(module=module))
    done = run(tmp_path, "program")
    assert done.stdout == "True True\n", done.stderr


@pytest.mark.parametrize("module", ["crdt.document", "mesh", "sim.running", "transport.errors"])
def test_a_checkout_has_no_second_names_for_its_modules(module):
    done = subprocess.run([sys.executable, "-c", f"import {module}"], cwd=ROOT, capture_output=True, text=True)
    assert "ModuleNotFoundError" in done.stderr and f"gossamer.{module.partition('.')[0]}" in done.stderr


@pytest.mark.parametrize("module", ["gossamer", "gossamer.mesh.node", "gossamer.transport.link", "gossamer.sim.world"])
def test_the_library_is_own_code(module):
    assert is_own_code(module)


@pytest.mark.parametrize("module", [*NAMES, "mesh.node", "gossamer_app", "gossamer.sim.scenarios.crash", None])
def test_programs_are_not_own_code(module):
    assert not is_own_code(module)
