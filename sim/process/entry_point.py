"""Resolves the program of a simulated host: a function, ``"module:function"``, a module, or a script."""

from __future__ import annotations

import asyncio
import importlib.util
import inspect
import os
import pkgutil
import runpy
import sys
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import NamedTuple, TypeAlias

from gossamer.sim.base.place import is_of_library
from gossamer.sim.process.bytecode import code_of
from gossamer.sim.process.modules import AppModules

Main: TypeAlias = Callable[[], object] | str | os.PathLike[str]


class EntryPoint(NamedTuple):
    """A host's program. ``name`` is its ``sys.argv[0]``. ``app`` is ``None`` if no module is loaded anew."""

    name: str
    run: Callable[[], object]
    app: AppModules | None


def entry_point(main: Main, args: Collection[str], reloaded: Collection[str], shared: Collection[str]) -> EntryPoint:
    """Find the program without running any of it. Raises ``TypeError`` and ``ValueError``."""
    if any(isinstance(names, str) for names in (args, reloaded, shared)):
        raise TypeError("args, reload and share must be lists of strings")
    if inspect.iscoroutine(main):
        main.close()
        raise TypeError(f"a host calls its function at each start: pass {main.__name__}, not {main.__name__}()")
    if callable(main):
        if reloaded or shared:
            raise ValueError(
                "reload and share do not apply to a function, which shares all modules with the test: name it as "
                '"module:function"'
            )
        return EntryPoint(getattr(main, "__name__", "main"), partial(_call, main), None)
    name = os.fspath(main)
    if name.endswith(".py") or not isinstance(main, str):
        script = Path(name).resolve()
        if not script.is_file():
            raise ValueError(f"there is no script {name} (looked for {script})")
        app = AppModules(script.parent, reloaded, shared)
        return EntryPoint(name, partial(run_script, script), app)
    module, _, function = name.partition(":")
    if module.endswith(".py") or not all(part.isidentifier() for part in module.split(".")):
        raise ValueError(f'invalid program {name!r}: write "app.py", "package.module" or "module:function"')
    package = module.partition(".")[0]
    folder = _folder_of(package)
    is_installed = is_of_library(str(folder))
    if is_installed:  # a server such as uvicorn, which loads the app from the working directory
        folder = Path.cwd()
    app = AppModules(folder, [package, *reloaded], shared)
    if is_installed and package not in shared:
        app.reload_add_ons(package)
    if function:
        return EntryPoint(module, lambda: _call(pkgutil.resolve_name(name)), app)
    return EntryPoint(module, partial(runpy.run_module, module, run_name="__main__", alter_sys=True), app)


def _folder_of(package: str) -> Path:
    """Return the entry of ``sys.path`` that contains ``package``."""
    importlib.invalidate_caches()  # the test may have written it just now
    spec = None if package == "__main__" else importlib.util.find_spec(package)
    if spec is None:
        raise ValueError(f"there is no module {package!r} to import: add its folder to sys.path, or name its file")
    return Path(next(iter(spec.submodule_search_locations or ()), spec.origin or "")).parent


def _call(main: Callable[[], object]) -> None:
    result = main()
    if inspect.iscoroutine(result):
        asyncio.run(result)


def run_script(script: Path) -> None:
    """Run a file as ``python script`` does. ``runpy`` would remove the module while its threads still run."""
    module = sys.modules["__main__"] = ModuleType("__main__")
    module.__file__ = str(script)
    sys.path.insert(0, str(script.parent))
    exec(code_of(str(script), script.read_bytes()), vars(module))
