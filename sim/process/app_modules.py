"""Decides which modules each start of a program loads anew, and which the test and all processes share.

Whatever can be loaded anew is, so that a gap in the list below costs time and not a verdict. The decision depends on
the name and the files of a package, and not on what earlier processes have imported.
"""

import os
import sys
import sysconfig
import traceback
from collections.abc import Collection
from dataclasses import dataclass, replace
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from pathlib import Path

from gossamer.sim.base.forks import repeat_in_parent
from gossamer.sim.base.place import is_of_library
from gossamer.sim.loop.bound import globals_of

_ALWAYS_SHARED = ("gossamer", "__main__", "__mp_main__")
_STDLIB = sysconfig.get_path("stdlib")
_SAFE_TO_SHARE = frozenset(
    name
    for names in (
        # An app's state is in the objects that it makes with these. Loading them would take most of a start.
        "fastapi starlette pydantic anyio aiohttp httpx httpx2 requests botocore redis sqlalchemy click rich",
        # Shared packages use these, and exchange their objects and errors with the app.
        "aiohappyeyeballs aiosignal annotated_doc annotated_types attr attrs certifi cffi dateutil dns h11 httpcore",
        "httpcore2 idna jinja2 multipart outcome packaging pygments python_multipart pytz six sniffio",
        "sortedcontainers typing_extensions typing_inspection tzdata urllib3",
        # So does gossamer.
        "a2a mcp mcp_types opentelemetry",
        # The simulator adapts only the shared copies.
        "asyncpg duckdb psycopg psycopg_pool trio uvloop",
        # These belong to the real process.
        "_distutils_hack _pytest coverage hypothesis mock pkg_resources pluggy pytest setuptools",
    )
    for name in names.split()
)

_has_extension: dict[str, bool] = {}  # by the folder of an installed package


def package_of(name: str) -> str:
    return name.partition(".")[0]


def _is_within(name: str, packages: Collection[str]) -> bool:
    return any(name == package or name.startswith(f"{package}.") for package in packages)


@dataclass(frozen=True, kw_only=True)
class AppModules:
    """The rules for the modules of one program."""

    program: tuple[str, ...] = ()  # the packages that are the program, or that its arguments name
    main: str = ""  # the module that the test has named as the program, which may be one of its own
    reloaded: tuple[str, ...] = ()  # as the test has given them
    shared: tuple[str, ...] = ()
    of_test: frozenset[str] = frozenset()  # the test's own modules
    # A function of the test has its own copy of each module that it has imported, and must not meet a second one.
    keeps_imported: bool = False

    def for_command(self) -> AppModules:
        """The rules for a child that runs a script or a module, and so no function of the test."""
        return replace(self, keeps_imported=False)

    def is_named(self, name: str) -> bool:
        """Whether the module is in a package that the test has named, as the program or in ``reload``."""
        return _is_within(str(name), self.program + self.reloaded)

    def is_shared(self, name: str) -> bool:
        """Whether the module is in a package that the test has named in ``share``."""
        return _is_within(name, self.shared)

    def is_test(self, name: str) -> bool:
        """Whether the module is one of the test's own."""
        own_name = name.rpartition(".")[2]
        return name in self.of_test or name == "__main__" or own_name == "conftest" or own_name.startswith("test_")

    def reloads_package(self, spec: ModuleSpec, *, is_imported: bool) -> bool:
        """Whether this top-level package is loaded anew. ``is_imported`` tells whether the test has a copy."""
        places = _places_of(spec)
        if not places or (self.keeps_imported and is_imported):
            return False
        if not is_installed(spec):
            return True
        if spec.name in sys.stdlib_module_names or str(Path(places[0]).parent) == _STDLIB:
            return False
        return spec.name not in _SAFE_TO_SHARE and (spec.name in self.program or not any(map(_is_native, places)))

    def reloads(self, name: str, file: str, *, with_package: bool) -> bool:
        """Whether this module is loaded anew. ``with_package`` is the answer of ``reloads_package``."""
        if not with_package and not _is_within(name, self.reloaded):
            return False
        if package_of(name) in _ALWAYS_SHARED or self.is_shared(name) or _is_extension(file):
            return False
        return name == self.main or is_of_library(file) or not self.is_test(name)


def calling_modules() -> frozenset[str]:
    """The modules of the calls that lead here. They are the test, whatever their names."""
    frames = (frame for frame, _ in traceback.walk_stack(None) if not is_of_library(frame.f_code.co_filename))
    return frozenset(str(frame.f_globals.get("__name__")) for frame in frames)


def spec_of(module: object) -> ModuleSpec | None:
    """How an entry of ``sys.modules`` was loaded. None for one that was made by hand, such as a mock."""
    spec = globals_of(module).get("__spec__")
    return spec if isinstance(spec, ModuleSpec) else None


def file_of(module: object) -> str:
    """The file of an entry of ``sys.modules``, or an empty string."""
    file = globals_of(module).get("__file__")
    return file if isinstance(file, str) else ""


def is_installed(spec: ModuleSpec) -> bool:
    return all(map(is_of_library, _places_of(spec)))


def _places_of(spec: ModuleSpec) -> list[str]:
    """The folders of a package, or the file of a module."""
    if spec.submodule_search_locations is not None:
        return [*spec.submodule_search_locations]
    return [spec.origin] if spec.has_location and spec.origin else []


def _is_extension(file: str) -> bool:
    return file.endswith(tuple(EXTENSION_SUFFIXES))


def _is_native(place: str) -> bool:
    """Whether a package has a native extension. That is loaded only once, and would keep the first copy's classes."""
    if place not in _has_extension:
        _has_extension[place] = _is_extension(place) or _search_extension(place)
        repeat_in_parent(_is_native, place)
    return _has_extension[place]


def _search_extension(package: str) -> bool:
    for _, folders, files in os.walk(package):
        if any(map(_is_extension, files)):
            return True
        folders[:] = filter(str.isidentifier, folders)
    return False
