"""Lists the packages of a process. Each worker compares those that its job imports with them (``import_guard.py``).

The caller's packages are the reference. For one that it lacks, that is the version of the first machine that has it.

The unit is a top-level module or package, or one within a namespace package, which several distributions can share.
It is known by its version. One that has none, or whose version says little, as in an editable install, is known by a
hash of its Python files.
"""

import csv
import os
import re
import sys
import sysconfig
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec
from importlib.metadata import Distribution, distributions
from importlib.util import find_spec
from pathlib import Path
from pkgutil import iter_modules

from gossamer.mesh.integrations.dask.import_guard import Package, digest_of, name_and_version, site_of

NAMESPACE_DEPTH_MAX = 5  # the parts of a name, as in opentelemetry.exporter.otlp.proto.grpc
CALLER = "the caller"
# Dask imports these to pickle any item or error. Their versions do not change a result.
PICKLERS = ("cloudpickle", "tblib")


def list_packages(holder: str, ignored: Collection[str], sent_folder: Path) -> dict[str, Package]:
    """Return the packages by the names of their modules. ``ignored`` has names of distributions or of modules."""
    skipped = {*map(_normalize, [*ignored, *PICKLERS])}
    installed = _Installed()
    packages = {}
    modules = [*_find_modules(installed.declared.keys(), sent_folder)]
    while modules:
        module, origin = modules.pop()
        versions = installed.versions_of(module, origin)
        if len(versions) > 1 and origin.name == "__init__.py":  # a namespace package in the style of ``pkgutil``
            modules += _find_in_namespace(module, [origin.parent])
            continue
        parts = module.split(".")
        prefixes = {_normalize(".".join(parts[: end + 1])) for end in range(len(parts))}
        owners = {*versions} or installed.declared.get(module, set())
        if skipped & (prefixes | {*map(_normalize, owners)}):
            continue
        if versions:
            packages[module] = Package(holder, versions, "")
        # Where only machines have a module without a version, it may be meant to differ, as their settings do.
        elif holder == CALLER and (digest := digest_of(origin)):
            packages[module] = Package(holder, {}, digest)
    return packages


class _Installed:
    """Knows which distributions have installed a module. ``packages_distributions`` knows only top-level names."""

    def __init__(self) -> None:
        self.declared: dict[str, set[str]] = defaultdict(set)  # the distributions that claim a top-level name
        self._versions: dict[tuple[Path, str], dict[str, str]] = defaultdict(dict)  # by folder and module
        for distribution in distributions():
            # With damaged metadata, its modules count as having no version.
            if identity := name_and_version(distribution):
                with suppress(OSError, ValueError, csv.Error):
                    self._add(distribution, *identity)

    def _add(self, distribution: Distribution, name: str, version: str) -> None:
        tops = {*(distribution.read_text("top_level.txt") or "").split()}
        # Debian removes the list of files. ``Distribution.files`` would ask the disk about each.
        record = distribution.read_text("RECORD")
        modules = _modules_in(record) if record else tops
        folder = Path(str(distribution.locate_file(""))).absolute()
        for module in modules:
            self._versions[folder, module][name] = version
        for top in tops | {module.partition(".")[0] for module in modules}:
            self.declared[top].add(name)

    def versions_of(self, module: str, origin: Path) -> dict[str, str]:
        return self._versions.get((site_of(module, origin), module), {})


def _modules_in(record: str) -> set[str]:
    """Return the modules and packages of a distribution's list of files, down to ``NAMESPACE_DEPTH_MAX``."""
    paths = (row[0] for row in csv.reader(record.splitlines()) if row)
    starts = {tuple(path.split("/")[:NAMESPACE_DEPTH_MAX]) for path in paths if path.endswith((".py", ".so", ".pyd"))}
    names = [[part.partition(".")[0] for part in start] for start in starts]
    return {".".join(parts[: end + 1]) for parts in names for end in range(len(parts))}


def _find_modules(declared: Iterable[str], sent_folder: Path) -> Iterator[tuple[str, Path]]:
    """Yield the name and the file of each module that an import would find, and import none."""
    standard = Path(sysconfig.get_path("stdlib")).resolve()
    folders = [entry for entry in sys.path if Path(entry).resolve() not in (standard, sent_folder.resolve())]
    # A folder without ``__init__.py`` counts once it is installed or imported. Others may be data sets.
    names = {*declared, *(module.name for module in iter_modules(folders)), *sys.modules}
    for name in sorted(names - sys.stdlib_module_names):
        if not name.isidentifier() or name.startswith("__") or (spec := _spec_of(name)) is None:
            continue
        if spec.has_location and spec.origin is not None:
            yield name, Path(spec.origin).absolute()
        else:
            places = [Path(place).absolute() for place in spec.submodule_search_locations or ()]
            yield from _find_in_namespace(name, [place for place in places if place.parent != sent_folder])


def _spec_of(name: str) -> ModuleSpec | None:
    try:
        spec = find_spec(name)
    except ImportError, ValueError:  # the program has made that module itself
        return None
    return spec if spec is not None and spec.name == name else None  # an alias is listed under its real name


def _find_in_namespace(namespace: str, folders: list[Path]) -> Iterator[tuple[str, Path]]:
    found = set()
    for module in iter_modules(map(str, folders)):
        found.add(module.name)
        spec = module.module_finder.find_spec(module.name, None)
        if spec is not None and spec.origin is not None:
            yield f"{namespace}.{module.name}", Path(spec.origin)
    if namespace.count(".") + 2 < NAMESPACE_DEPTH_MAX:
        subfolders = {name for folder in folders for name in next(os.walk(folder), ("", [], []))[1]}
        for name in sorted(filter(str.isidentifier, subfolders - found)):
            yield from _find_in_namespace(f"{namespace}.{name}", [folder / name for folder in folders])


def _normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "_", name).lower()
