"""Task records name the class of an error. Each name that a release could store still leads to its class."""

from importlib import import_module
from pathlib import Path

import msgspec

from gossamer.mesh.extensions.tasks.journal.failures import describe, rebuild
from gossamer.mesh.migrations.stored_names import present_module

STORED_NAMES = Path(__file__).with_name("errors.txt").read_text(encoding="utf-8").split()


def test_each_stored_name_leads_to_a_class_that_is_stored_under_it():
    for stored in STORED_NAMES:
        module, _, name = stored.rpartition(".")
        cls = getattr(import_module(present_module(module)), name)
        error = cls.__new__(cls)
        error.args = ("text",)
        record = describe(error)
        assert msgspec.msgpack.decode(record.details)[0][0] == [module, name]
        assert isinstance(rebuild(record), cls), stored
