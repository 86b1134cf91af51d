"""What the simulator knows about the features in ``mesh/extensions``. A folder is loaded only if its feature is."""

from functools import cache
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType

from mesh.base.extensions import INSTALLED

__all__ = ["modules_named"]


@cache
def modules_named(name: str) -> list[ModuleType]:
    """The module ``name`` in each folder that has one: "scenarios", "taps", "programs" or "idle"."""
    folders = [folder for extension in INSTALLED if find_spec(folder := f"{__name__}.{extension}")]
    return [import_module(module) for folder in folders if find_spec(module := f"{folder}.{name}")]
