"""Finds out when a worker's job uses a package that differs from the caller's. See ``packages.py``.

A package is compared at its import, before any of its code runs. Dask has imported some before the first item, such
as NumPy. Those count only when the job imports them again or unpickles one of their objects, and so do the packages
that hold references to them.

Workers load this file by its path, so it imports no part of gossamer.
"""

import builtins
import importlib
import json
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from importlib.machinery import ModuleSpec
from importlib.metadata import Distribution, distributions
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

DASK = ("dask", "distributed")  # every item refers to these, and not to all that they import


class Package(NamedTuple):
    """What ``holder`` has under the name of one module. It has either ``versions`` or a ``digest``."""

    holder: str  # "the caller", or the name of a machine
    versions: dict[str, str]  # by the name of the distribution; several can share a package
    digest: str


def site_of(module: str, origin: Path) -> Path:
    """Return the folder on ``sys.path`` that has the module or package whose ``__file__`` is ``origin``."""
    return origin.parents[module.count(".") + origin.name.startswith("__init__.")]


def digest_of(origin: Path) -> str:
    """Return a hash of the Python files of the module or package whose ``__file__`` is ``origin``, or "" if none."""
    files = [origin]
    if origin.name.startswith("__init__."):
        files = []
        for folder, subfolders, names in os.walk(origin.parent):
            subfolders[:] = sorted(filter(str.isidentifier, subfolders))
            files += [Path(folder, name) for name in sorted(names) if name.endswith(".py")]
    hashes = [
        # Git gives a checkout on Windows other line ends.
        (file.relative_to(origin.parent).as_posix(), sha256(file.read_bytes().replace(b"\r\n", b"\n")).hexdigest())
        for file in files
        if file.suffix == ".py" and file.stem.isidentifier() and file.is_file() and os.access(file, os.R_OK)
    ]
    return sha256(json.dumps(hashes).encode()).hexdigest() if hashes else ""


def name_and_version(distribution: Distribution) -> tuple[str, str] | None:
    """Return None if its metadata is damaged, as after an installation that was interrupted."""
    try:
        metadata = distribution.metadata
        name, version = metadata["Name"], metadata["Version"]
    except OSError, KeyError, TypeError, ValueError:
        return None
    return (name, version) if name and version else None


def explain_difference(module: str, origin: Path, expected: Package) -> str:
    """Return how this machine's module at ``origin`` differs from the caller's, with the remedy, or else ""."""
    holder = expected.holder
    if expected.digest:
        if digest_of(origin) == expected.digest:
            return ""
        return _explain(f"other files in {module} than {holder}: put the same ones", module)
    is_known = False
    for name, version in expected.versions.items():
        distribution = next(iter(distributions(name=name)), None)
        if distribution is None or (own := name_and_version(distribution)) is None:
            continue
        if own[1] != version:
            return _explain(f"{name} {own[1]}, and {holder} {version}: run `pip install {name}=={version}`", name)
        is_known = is_known or _provides(distribution, module, origin)
    if is_known:
        return ""
    name, version = min(expected.versions.items())
    remedy = f"remove it and run `pip install {name}=={version}`"
    return _explain(f"{module} of an unknown version at {origin}, and {holder} {name} {version}: {remedy}", name)


def _explain(difference: str, name: str) -> str:
    return f'has {difference} there, or pass MeshCluster(ignore_versions=["{name}"])'


def _provides(distribution: Distribution, module: str, origin: Path) -> bool:
    """A copy that is earlier on the path hides the installed package, and has no version."""
    if site_of(module, origin) == Path(str(distribution.locate_file(""))).absolute():
        return True
    source = json.loads(distribution.read_text("direct_url.json") or "{}")
    return bool(source.get("dir_info", {}).get("editable"))


class ImportGuard:
    """Calls ``refuse`` with a module's name and its difference. If that raises, the import does not happen."""

    def __init__(
        self,
        packages: Mapping[str, Sequence[Any]],
        sent_folder: Path,
        is_in_item: Callable[[], bool],
        refuse: Callable[[str, str], None],
    ) -> None:
        self._packages = {module: Package(*package) for module, package in packages.items()}
        self._sent_folder = sent_folder  # has the caller's own modules
        self._is_in_item = is_in_item
        self._refuse = refuse
        self._preloaded = {_top(module) for module in sys.modules if not module.startswith("__")}
        self._unfit = self._find_unfit()
        # A refusal interrupts the imports that have led to it. A second try of a half-imported package can fail in
        # any way, so it gets the same check first. The keys include loaded modules, for which no finder is asked.
        self._interrupted: dict[str, Callable[[], None]] = {}

    def install(self) -> None:
        sys.meta_path.insert(0, self)
        if self._unfit:  # otherwise an import of a loaded module costs nothing
            self._watch_loaded_modules()

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in self._packages and name not in self._interrupted:
            return None
        # A finder that was put in front of this one has had its turn.
        later = sys.meta_path[sys.meta_path.index(self) + 1 :]
        specs = (finder.find_spec(name, path, target) for finder in later if hasattr(finder, "find_spec"))
        spec = next(filter(None, specs), None)
        if spec is not None and hasattr(spec.loader, "create_module"):
            # Libraries look for optional packages that they may never import, so the check waits for the loader.
            loader: Any = _CheckingLoader(spec.loader, partial(self._before_load, name))
            spec.loader = loader
        return spec

    def _before_load(self, name: str, spec: ModuleSpec) -> None:
        if check := self._interrupted.get(name):
            check()
        if name in self._packages:
            self._check_new(name, spec)

    def _check_new(self, name: str, spec: ModuleSpec) -> None:
        """The result is not kept, since the machine's owner may repair the package."""
        if difference := self._compare(name, spec):
            self._interrupt(name, difference, partial(self._check_new, name, spec))

    def _interrupt(self, name: str, difference: str, check: Callable[[], None]) -> None:
        self._interrupted |= dict.fromkeys([*sys.modules], check)
        self._refuse(name, difference)

    def _compare(self, name: str, spec: ModuleSpec | None) -> str:
        if spec is None or not spec.has_location or spec.origin is None:
            return ""
        origin = Path(spec.origin).absolute()
        if origin.is_relative_to(self._sent_folder):
            return ""
        return explain_difference(name, origin, self._packages[name])

    def _find_unfit(self) -> dict[str, tuple[str, str]]:
        """Return the loaded packages that differ or refer to one that does, each with that one and its difference."""
        unfit = {}
        for name in self._packages.keys() & sys.modules.keys():
            if difference := self._compare(name, getattr(sys.modules[name], "__spec__", None)):
                unfit[name] = (name, difference)
        users = self._find_users() if unfit else {}
        pending = sorted(unfit)
        while pending:
            used = pending.pop()
            for user in sorted(users.get(used, set()) - unfit.keys()):
                unfit[user] = unfit[used]
                pending.append(user)
        return unfit

    def _find_users(self) -> dict[str, set[str]]:
        """Return, for each loaded package, those that have its modules, classes or functions among their globals."""
        users: dict[str, set[str]] = {}
        # A namespace package refers to all its loaded parts, which have nothing to do with each other.
        skipped = {*DASK, *(_top(name) for name in self._packages if "." in name)}
        for name, module in [*sys.modules.items()]:
            user = self._package_of(name)
            if user in skipped or user in sys.stdlib_module_names or user.startswith("__"):
                continue
            for value in [*getattr(module, "__dict__", {}).values()]:
                # ``isinstance`` would run the code of a proxy.
                if issubclass(type(value), ModuleType):
                    used = value.__name__
                elif issubclass(type(value), type | FunctionType):
                    used = value.__module__
                else:
                    continue
                users.setdefault(self._package_of(str(used)), set()).add(user)
        return users

    def _package_of(self, module: str) -> str:
        while "." in module and module not in self._packages:
            module = module.rpartition(".")[0]
        return module

    def _watch_loaded_modules(self) -> None:
        """Python asks no finder for a module that it has loaded."""
        import_statement = builtins.__import__
        import_module = importlib.import_module

        def on_statement(
            name: str, globals: Any = None, locals: Any = None, fromlist: Any = (), level: int = 0
        ) -> ModuleType:
            if level == 0 and self._is_of_job(str((globals or {}).get("__name__")), name):
                self._check_loaded(name)
                for child in fromlist or ():  # of a namespace package
                    self._check_loaded(f"{name}.{child}")
            return import_statement(name, globals, locals, fromlist, level)

        def on_call(name: str, package: str | None = None) -> ModuleType:
            if self._is_in_item():
                self._check_loaded(name)
            return import_module(name, package)

        def on_event(event: str, arguments: tuple[Any, ...]) -> None:
            if event == "pickle.find_class":
                self._check_loaded(arguments[0])

        builtins.__import__ = on_statement
        importlib.import_module = on_call
        sys.addaudithook(on_event)

    def _is_of_job(self, importer: str, imported: str) -> bool:
        """Whether an import is for the job, and not for the worker's own work."""
        if self._is_in_item():
            return self._package_of(importer) not in ("distributed", self._package_of(imported))
        return _top(importer) not in self._preloaded

    def _check_loaded(self, module: str) -> None:
        if cause := self._unfit.get(self._package_of(module)):
            self._interrupt(*cause, partial(self._check_loaded, module))


class _CheckingLoader:
    """Calls ``check`` before ``loader`` creates a module, which for an extension module already runs its code."""

    def __init__(self, loader: Any, check: Callable[[ModuleSpec], None]) -> None:
        self._loader = loader
        self._check = check

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def create_module(self, spec: ModuleSpec) -> Any:
        self._check(spec)
        spec.loader = self._loader
        return self._loader.create_module(spec)


def _top(module: str) -> str:
    return module.partition(".")[0]
