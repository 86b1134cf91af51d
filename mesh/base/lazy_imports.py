"""Resolves the lazy imports (PEP 810) among the globals of a user's module.

Until its first use, such a global holds a placeholder. Python resolves it when code loads the name, but not when we
read the module's dictionary.
"""

import builtins
import sys
import types
from contextlib import suppress
from functools import reduce
from typing import Any, NoReturn

# The stages for Windows and for fuzzing run on Python 3.14, which lacks both.
_PLACEHOLDER: type | None = getattr(types, "LazyImportType", None)
_PENDING: set[str] = getattr(sys, "lazy_modules", set())


def is_lazy(value: object) -> bool:
    """Whether ``value`` is the placeholder of a lazy import."""
    return type(value) is _PLACEHOLDER


def is_pending(package: str) -> bool:
    """Whether a lazy import has named this top-level package or a part of it, and has not run yet."""
    return any(pending.partition(".")[0] == package for pending in [*_PENDING])


def resolve_global(names: dict[str, Any], name: str) -> Any:
    """Return the global ``name`` as plain imports would have bound it, and bind it so. Raises what the import raises.

    After ``lazy import xml.dom``, Python loads ``dom`` only when it is read from ``xml``. So a module gets those too.
    """
    value = names[name]
    if is_lazy(value):
        value = names[name] = value.resolve()
    if type(value) is types.ModuleType:
        prefix = f"{vars(value).get('__name__')}."
        for pending in sorted(pending for pending in [*_PENDING] if pending.startswith(prefix)):
            with suppress(Exception):  # any module may have named it, and gets the error when it uses it
                reduce(getattr, pending.removeprefix(prefix).split("."), value)
    return value


def failing_import(kind: type[Exception], text: str) -> Any:
    """Return the placeholder of a lazy import that raises this error. Only Python can raise when a global is read."""

    def fail(*_: object) -> NoReturn:
        raise kind(text)

    names: dict[str, Any] = {"__builtins__": {**vars(builtins), "__import__": fail}}
    exec("lazy import failed_in_the_sender", names)
    return names["failed_in_the_sender"]
