"""Simulator support for the features in ``mesh/extensions``. A folder is loaded only if its feature is installed."""

from functools import cache
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType

from gossamer.mesh.base.extensions import INSTALLED

__all__ = ["modules_named"]


@cache
def modules_named(name: str) -> list[ModuleType]:
    """Import the module ``name`` from each folder that has one: "taps", "programs" or "idle"."""
    modules = []
    for extension in INSTALLED:
        folder = f"{__name__}.{extension}"
        if find_spec(folder) and find_spec(f"{folder}.{name}"):
            modules.append(import_module(f"{folder}.{name}"))
    return modules
