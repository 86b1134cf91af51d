"""Task records name the class of an error. Each name that a release could store still leads to its class."""

import gc
from importlib import import_module
from pathlib import Path

import msgspec
import pytest

from gossamer.mesh.extensions.tasks.journal.failures import describe, rebuild
from gossamer.mesh.migrations.stored_names import present_module

STORED_NAMES = Path(__file__).with_name("errors.txt").read_text(encoding="utf-8").split()
# These left the wheel with the scenarios that raised them.
REMOVED = ("sim.checkers.calls.Miscalled", "sim.checkers.keys.Repeated", "sim.checkers.messages.Undelivered")


def test_each_stored_name_leads_to_a_class_that_is_stored_under_it():
    for stored in sorted({*STORED_NAMES} - {*REMOVED}):
        module, _, name = stored.rpartition(".")
        cls = getattr(import_module(present_module(module)), name)
        error = cls.__new__(cls)
        error.args = ("text",)
        record = describe(error)
        assert msgspec.msgpack.decode(record.details)[0][0] == [module, name]
        assert isinstance(rebuild(record), cls), stored


@pytest.mark.parametrize("stored", REMOVED)
def test_a_removed_class_is_rebuilt_with_its_name_text_and_base(stored):
    module, _, name = stored.rpartition(".")
    record = describe(type(name, (AssertionError,), {"__module__": module})("text"))
    gc.collect()  # so that the class is no longer loaded
    error = rebuild(record)
    assert (type(error).__name__, str(error), isinstance(error, AssertionError)) == (name, "text", True)
