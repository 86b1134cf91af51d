"""Loads the class that ``--model`` names."""

import sys
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

from gossamer.crdt import InvalidValue
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.typed.fields import has_fields
from gossamer.mesh.cli.input.modules import load_module
from gossamer.mesh.cli.input.spelling import choices
from gossamer.mesh.control.errors import ControlError, Misused

REMEDY = "give --model a module or file and its class, such as app:Sale or shop/app.py:Sale"


def load_model(target: str) -> Any:
    """The class in ``app:Sale``. Raises ``Misused``. An exception in its module propagates with its traceback."""
    place, _, name = target.rpartition(":")
    if not place or not all(map(str.isidentifier, name.split("."))):
        raise Misused(f"{target!r} does not name a class", REMEDY)
    try:
        with redirect_stdout(sys.stderr):  # what the module prints must not end up in an export
            found: Any = load_module(Path(place), REMEDY)
    except ControlError as absent:
        raise Misused(absent.text, absent.remedy) from None
    for step in name.split("."):
        if not hasattr(found, step):
            members = getattr(found, "__dict__", {}).items()
            models = [key for key, value in members if isinstance(value, type) and has_fields(value)]
            raise Misused(f"{place} has no class {name}", choices(step, models, "models"))
        found = getattr(found, step)
    try:
        model_of(found)
    except InvalidValue as wrong:
        raise Misused(f"{target} is not a valid table model", str(wrong)) from None
    return found
