"""Modules that moved into folders keep the names under which programs of 0.1 import them."""

import importlib
import subprocess
import sys
import warnings
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("sim.nemesis", "sim.chaos.nemesis"),
        ("crdt.causal", "crdt.core.causal"),
        ("mesh.state.quorum", "mesh.state.members.quorum"),
        ("mesh.messaging.once", "mesh.messaging.calls.idempotency"),
    ],
)
def test_old_name_is_the_same_module(old, new):
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        importlib.sys.modules.pop(old, None)
        module = importlib.import_module(old)
    assert module is importlib.import_module(new)
    assert [str(each.message) for each in told if each.category is DeprecationWarning] == [f"{old} is now {new}"]


def test_a_name_that_never_was_is_still_an_error():
    with pytest.raises(ModuleNotFoundError, match=r"sim\.nothing"):
        importlib.import_module("sim.nothing")


@pytest.mark.slow
def test_every_module_of_0_1_can_be_imported():
    """Each in turn, in a process of its own: tests may have imported them before."""
    names = (Path(__file__).parent / "released/0.1.0/modules.txt").read_text().split()
    program = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"
    subprocess.run([sys.executable, "-W", "ignore", "-c", program, *names], check=True)
