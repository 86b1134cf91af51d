"""Resolves the program of a simulated machine: a function, ``"module:function"``, a module, or a script."""

import asyncio
import importlib.util
import inspect
import os
import pkgutil
import re
import runpy
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from enum import Enum
from functools import partial
from pathlib import Path
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from gossamer.sim.base.place import is_of_library
from gossamer.sim.loop.bound import globals_of
from gossamer.sim.process.app_modules import AppModules, calling_modules, file_of, package_of, spec_of
from gossamer.sim.process.bytecode import code_of
from gossamer.sim.process.module_state import modules_used_by, objects_in
from gossamer.sim.process.patches import origin_of

type Main = Callable[[], object] | str | os.PathLike[str]

# An argument that names the app of a server: ``api:app``, ``--app=shop.api:create()``.
_APP_ARGUMENT = re.compile(r"(?:--[\w-]+=)?(?P<package>\w+)[\w.]*:[^\W\d][\w.]*(?:\(.*\))?")


class EntryPoint(NamedTuple):
    """A host's program. ``name`` is its ``sys.argv[0]``."""

    name: str
    run: Callable[[], object]
    app: AppModules


def entry_point(main: Main, args: Collection[str], reloaded: Collection[str], shared: Collection[str]) -> EntryPoint:
    """Find the program without running any of it. Raises ``TypeError`` and ``ValueError``."""
    if any(isinstance(names, str) for names in (args, reloaded, shared)):
        raise TypeError("args, reload and share must be lists of strings")
    if inspect.iscoroutine(main):
        main.close()
        raise TypeError(f"a host calls its function at each start: pass {main.__name__}, not {main.__name__}()")
    served = [match["package"] for match in map(_APP_ARGUMENT.fullmatch, map(str, args)) if match]
    app = AppModules(program=(*served,), reloaded=(*reloaded,), shared=(*shared,), of_test=calling_modules())
    if callable(main):
        return _function(main, app)
    name = os.fspath(main)
    if name.endswith(".py") or not isinstance(main, str):
        script = Path(name).resolve()
        if not script.is_file():
            raise ValueError(f"there is no script {name} (looked for {script})")
        return EntryPoint(name, partial(run_script, script), app)
    module, _, function = name.partition(":")
    if module.endswith(".py") or not all(part.isidentifier() for part in module.split(".")):
        raise ValueError(f'invalid program {name!r}: write "app.py", "package.module" or "module:function"')
    package = package_of(module)
    importlib.invalidate_caches()  # the test may have written it just now
    if package == "__main__" or importlib.util.find_spec(package) is None:
        raise ValueError(f"there is no module {package!r} to import: add its folder to sys.path, or name its file")
    app = replace(app, program=(package, *served), main=module)
    if function:
        return EntryPoint(module, lambda: _call(pkgutil.resolve_name(name)), app)
    return EntryPoint(module, partial(runpy.run_module, module, run_name="__main__", alter_sys=True), app)


def _function(main: Callable[[], object], app: AppModules) -> EntryPoint:
    title = getattr(main, "__name__", "main")
    found = None if module_of_arguments(main, app) else reloading(main, app)
    function, own_app = found or (main, replace(app, keeps_imported=True))
    return EntryPoint(title, partial(_call, function), own_app)


def reloading[T](main: Callable[..., T], app: AppModules) -> tuple[Callable[..., T], AppModules] | None:
    """Return a function that calls the running process's own copy of ``main``, and the rules for that process.

    Returns ``None`` unless ``main`` can be found in a module that is loaded anew.
    """
    call = main if type(main) is partial else partial(main)
    name = _name_of(call.func, app)
    if name is None:
        return None

    names = {id(value): _name_of_argument(value, app) for value in (*call.args, *call.keywords.values())}

    given = [value for value in (*call.args, *call.keywords.values()) if not names[id(value)]]
    if any(app.is_test(origin_of(value)) for value in objects_in(given)):
        modules_used_by(given, app.is_test)  # resolves the lazy imports of the test's callbacks, outside any process

    def own_copy(value: Any) -> Any:
        return pkgutil.resolve_name(found) if (found := names.get(id(value))) else value

    def run(*args: Any, **options: Any) -> T:
        function: Callable[..., T] = pkgutil.resolve_name(name)
        keywords = {key: own_copy(value) for key, value in call.keywords.items()}
        return function(*map(own_copy, call.args), *args, **keywords | options)

    package = package_of(name.partition(":")[0])
    return run, replace(app, program=(package, *app.program))


def module_of_arguments(main: Callable[..., Any], app: AppModules) -> str | None:
    """Return a module of the app, if ``main`` is a ``partial`` with an object of it that ``reloading`` cannot replace.

    Such an object belongs to the test's copy. It uses the globals there, and equals nothing of a new copy.
    """
    if type(main) is not partial:
        return None
    given = [value for value in (*main.args, *main.keywords.values()) if not _name_of_argument(value, app)]
    found = (value if issubclass(type(value), type | FunctionType) else type(value) for value in objects_in(given))
    homes = {origin_of(value) for value in {id(value): value for value in found}.values() if _name_of(value, app)}
    used = modules_used_by(main.func, app.is_test) if homes else ()
    return min((module.__name__ for module in used if module.__name__ in homes), default=None)


def _name_of_argument(value: Any, app: AppModules) -> str | None:
    """A class or a member of an enum would not equal that of the new copy. Other arguments may collect results."""
    return _name_of(value, app) if issubclass(type(value), type | Enum | FunctionType) else None


def _name_of(value: Any, app: AppModules) -> str | None:
    """Return ``"module:name"`` if ``value`` can be found in a module that is loaded anew."""
    if type(value) is MethodType or issubclass(type(value), Enum):
        owner, member = (value.__self__, value.__name__) if type(value) is MethodType else (type(value), value.name)
        name = _name_of(owner, app)
        return name if name is None else f"{name}.{member}"
    if issubclass(type(value), type | FunctionType) and value.__module__ in sys.modules:
        name = f"{value.__module__}:{value.__qualname__}"
        with suppress(AttributeError, ValueError):  # a lambda, or a closure
            if pkgutil.resolve_name(name) is value:
                return name if _is_reloaded(value.__module__, app) else None
    if app.is_test(origin_of(value)) or type(value) is BuiltinFunctionType:
        return None
    # An object such as a command of click, or what a decorator has returned.
    for module_name, module in [*sys.modules.items()]:
        if file_of(module) and not is_of_library(file_of(module)):
            for name, found in globals_of(module).items():
                if found is value and _is_reloaded(module_name, app):
                    return f"{module_name}:{name}"
    return None


def _is_reloaded(module: str, app: AppModules) -> bool:
    package = package_of(module)
    spec = spec_of(sys.modules.get(package))
    if spec is None or spec_of(sys.modules.get(module)) is None:
        return False
    with_package = replace(app, program=(package,)).reloads_package(spec, is_imported=True)
    return app.reloads(module, file_of(sys.modules[module]), with_package=with_package)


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
