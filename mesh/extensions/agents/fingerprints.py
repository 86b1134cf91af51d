"""Hashes a task's code, so that a replay can detect whether the code changed after the journal was written."""

import ast
import inspect
import linecache
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache, partial
from pathlib import PurePath
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from gossamer.mesh.extensions.agents.digests import digest

FUNCTIONS_MAX = 64  # functions that one fingerprint follows through closures


class Fingerprint(NamedTuple):
    """Two digests of the module of a function, and of the data that is bound to the function now.

    ``tree`` covers the module's syntax tree, and omits bound strings and paths, which often vary between machines.
    ``text`` covers its source and all bound data. Journals of format 4 store only ``text``.
    """

    text: bytes
    tree: bytes


class _Source(NamedTuple):
    """The source of a module, and the first line of one of its functions."""

    text: str
    line: int


def code_fingerprint(function: Callable[..., Any]) -> Fingerprint:
    """Return the fingerprint of ``function``."""
    text: list[bytes] = []
    tree: list[bytes] = []
    functions: list[Any] = [function]
    # The list grows in this loop. Behind a decorator, the function of the application is in a closure.
    for current in functions:
        for value in _ingredients(inspect.unwrap(current)):
            if isinstance(value, _Source):
                text += [digest(value.line), digest(value.text)]
                tree.append(_tree_digest(value))
            elif isinstance(value, _Compiled):
                text += [digest(value.line), digest(value.form)]
                tree += text[-2:]
            elif not isinstance(value, FunctionType | partial) and not inspect.ismethod(value):
                text.append(digest(value))
                if not _is_setting(value):
                    tree.append(digest(value, without=_is_setting))
            elif value not in functions and len(functions) < FUNCTIONS_MAX:
                functions.append(value)
    return Fingerprint(digest(text), digest(tree))


class _Compiled(NamedTuple):
    """A stand-in for the source of a function that has none, as after ``exec``. It depends on the Python version."""

    form: list[Any]
    line: int


def _is_setting(value: Any) -> bool:
    # None stands for a setting that one machine lacks.
    return value is None or (isinstance(value, str | bytes | PurePath) and not isinstance(value, Enum))


def _ingredients(function: Any) -> Iterator[Any]:
    """Yield the values and the other functions that define ``function``."""
    if isinstance(function, partial):
        yield from (function.func, *function.args, function.keywords)
    elif inspect.ismethod(function):
        yield from (function.__func__, function.__self__)
    elif not isinstance(function, FunctionType):
        yield from (type(function).__call__, function)
    else:
        code = function.__code__
        if source := _source_of(function):
            yield _Source(source, code.co_firstlineno)
        else:
            yield _Compiled(_compiled_form(code, function.__globals__), code.co_firstlineno)
        yield from (function.__defaults__, function.__kwdefaults__)
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                yield cell.cell_contents


def _source_of(function: FunctionType) -> str:
    file = function.__code__.co_filename
    if file.startswith("<"):
        return ""
    linecache.checkcache(file)
    return "".join(linecache.getlines(file, function.__globals__))


def _compiled_form(code: CodeType, module: dict[str, Any]) -> list[Any]:
    constants = [_compiled_form(value, module) if isinstance(value, CodeType) else value for value in code.co_consts]
    settings = [module[name] for name in code.co_names if isinstance(module.get(name), str | int | float | tuple)]
    return [code.co_code, code.co_names, constants, settings]


def _tree_digest(source: _Source) -> bytes:
    try:
        module, function_lines = _parse(source.text)
    except SyntaxError, ValueError, RecursionError:
        # The file is no Python, or was replaced after its import.
        return digest(source)
    # The number of functions above it distinguishes two functions of one module.
    return digest([module, sum(line < source.line for line in function_lines)])


@lru_cache(64)
def _parse(text: str) -> tuple[bytes, list[int]]:
    """Return the digest of a module's syntax tree, and the lines of its functions."""
    with warnings.catch_warnings(action="ignore"):  # the import has shown them
        nodes = [node for node in ast.walk(ast.parse(text)) if not _is_empty_text(node)]
    lines = [node.lineno for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda)]
    return digest("\n".join(map(_describe, nodes))), lines


def _describe(node: ast.AST) -> str:
    """Describe a node without its children. Unlike ``ast.dump``, this gives the same text in each version of Python."""
    fields = []
    for name, value in sorted(ast.iter_fields(node)):
        if isinstance(node, ast.JoinedStr):
            value = [part for part in value if not _is_empty_text(part)]
        items = value if isinstance(value, list) else [value]
        # Later versions add fields, which are empty or 0 in code that the earlier ones can read.
        if value is not None and items and (name, value) != ("is_lazy", 0):
            fields.append((name, [type(item).__name__ if isinstance(item, ast.AST) else item for item in items]))
    return ascii((type(node).__name__, fields))


def _is_empty_text(node: ast.AST) -> bool:
    """Some versions of Python add such nodes to an f-string."""
    return isinstance(node, ast.Constant) and node.value == ""
