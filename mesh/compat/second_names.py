"""Permanent module aliases, which give no deprecation warning. Importing this module installs them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import spec_from_file_location
from pathlib import Path
from types import ModuleType

from crdt.compat import alias_spec, present_path

TRANSPORT = Path(__file__).parents[2] / "transport" / "__init__.py"


class _Finder:
    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name == "mesh.transport":  # a source tree without the symbolic link
            return spec_from_file_location(name, TRANSPORT)
        if name == "mesh.transport.dialer":
            return alias_spec(name, "mesh.transport.dialing.dialer", warns=False)
        if name == "sim.pytest_plugin":  # as projects write it in ``pytest_plugins``
            return alias_spec(name, "gossamer.pytest_plugin", warns=False)
        # Unlike a program's own package ``transport``, ours has no path.
        if name.startswith("transport.") and not path:
            inside_mesh = f"mesh.{name}"
            new = present_path(inside_mesh)
            return alias_spec(name, new, warns=new != inside_mesh)
        return None


def _from_system_env(name: str) -> object:
    """Programs may also import the real ``Env`` from ``transport.system``."""
    if name in ("LoopThread", "SystemEnv", "CLOSE_S", "HELPED_BYTES", "OFFLOADS_MAX", "THREAD_END_S"):
        return getattr(import_module("mesh.transport.system_env"), name)
    raise AttributeError(f"module 'mesh.transport.system' has no attribute {name!r}")


sys.meta_path.append(_Finder())
vars(import_module("mesh.transport.system"))["__getattr__"] = _from_system_env


def alias_transport() -> None:
    """Give the package that is being imported as ``transport`` the modules of ``mesh.transport``."""
    package = sys.modules["transport"]
    package.__path__ = []  # Python then finds no module in it, and asks the finder
    for name in package.__all__:
        import_module(f"transport.{name}")
