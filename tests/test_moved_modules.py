"""Modules that have moved keep the names under which programs import them, and under which records name errors."""

import importlib
import subprocess
import sys
import warnings
from pathlib import Path

import msgspec
import pytest

from crdt.compat import OLD_PATHS, present_path
from mesh.extensions.tasks.journal.failures import describe, rebuild

ROOT = Path(__file__).parent.parent


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("sim.nemesis", "sim.chaos.nemesis"),
        ("mesh.gateway.http.admission", "mesh.extensions.http.admission"),
        ("mesh.gateway.backends.base", "mesh.extensions.gateway.backends.base"),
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


@pytest.mark.parametrize("package", ["transport", "mesh.transport"])
def test_second_names_in_transport_give_no_warning(package):
    program = f"from {package}.system import SystemEnv; from {package} import dialer; import mesh\n"
    program += "assert dialer is mesh.transport.dialing.dialer and SystemEnv is mesh.transport.system_env.SystemEnv"
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True)


def test_a_name_that_never_was_is_still_an_error():
    with pytest.raises(ModuleNotFoundError, match=r"sim\.nothing"):
        importlib.import_module("sim.nothing")


@pytest.mark.slow
def test_every_module_of_0_1_can_be_imported():
    """Each in turn, in a process of its own: tests may have imported them before."""
    names = (Path(__file__).parent / "released/0.1/modules.txt").read_text().split()
    program = "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"
    subprocess.run([sys.executable, "-W", "ignore", "-c", program, *names], check=True)


@pytest.mark.parametrize("homes", sorted(ROOT.glob("tests/released/*/homes.txt")), ids=lambda path: path.parent.name)
def test_a_pickle_of_a_release_finds_each_public_class(homes):
    """A pickled error begins with ``_blank``, and a process may have imported nothing before."""
    names = ["gossamer.root._blank", *homes.read_text().split()]
    program = "import io, pickle, sys; find = pickle.Unpickler(io.BytesIO()).find_class\n"
    program += "for name in sys.argv[1:]: find(*name.rsplit('.', 1))"
    subprocess.run([sys.executable, "-W", "ignore", "-c", program, *names], check=True)


def test_each_old_path_leads_to_a_module():
    places = [ROOT.joinpath(*new.split(".")) for new in OLD_PATHS.values()]
    assert [place for place in places if not place.is_dir() and not place.with_suffix(".py").exists()] == []


def test_errors_are_recorded_under_their_released_names():
    for released in (name for file in ROOT.glob("tests/released/*/errors.txt") for name in file.read_text().split()):
        module, _, name = released.rpartition(".")
        cls = getattr(importlib.import_module(present_path(module)), name)
        error = cls.__new__(cls)
        error.args = ("text",)
        record = describe(error)
        assert msgspec.msgpack.decode(record.details)[0][0] == [module, name]
        assert isinstance(rebuild(record), cls)
