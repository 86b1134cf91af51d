"""``help``, ``inspect.signature`` and ``mock.create_autospec`` evaluate annotations, so ours must allow that.

A module whose annotations name what only type checkers import needs ``from __future__ import annotations``. So does
one in which a member of a class hides a type, as a method ``list`` does.
"""

import inspect
import pkgutil
import subprocess
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import gossamer
from tests.public_api import function_of


def failures(owner, module):
    for value in [*vars(owner).values()]:
        member = function_of(value) or value
        if (inspect.isfunction(member) or inspect.isclass(member)) and member.__module__ == module:
            try:
                inspect.get_annotations(member)
            except Exception as error:  # noqa: BLE001 - an annotation is any expression
                yield f"{module}.{member.__qualname__}: {error!r}"
            if inspect.isclass(member) and inspect.ismodule(owner):
                yield from failures(member, module)


def print_failures():
    for found in pkgutil.walk_packages(gossamer.__path__, "gossamer.", onerror=lambda name: None):
        with suppress(ImportError, AssertionError):  # it needs an extra, or asserts that it runs on Windows
            sys.stdout.writelines(f"{line}\n" for line in failures(import_module(found.name), found.name))


def test_all_annotations_of_gossamer_can_be_read_at_run_time():
    program = "from tests.test_annotations import print_failures; print_failures()"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parents[1], text=True) == ""


def test_a_name_that_is_not_defined_is_found():
    class Shop:
        def sell(self, item: Missing): ...  # noqa: F821

    (failure,) = failures(Shop, __name__)
    assert "sell: NameError" in failure
