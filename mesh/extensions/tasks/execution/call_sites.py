"""Finds out from the source whether a call belongs to a clean-up, which a cancel must not withdraw.

A cancel withdraws a ``once`` that all agents have refused. That is right for a charge, but not for a release in a
``finally`` block or the exit of a ``with``. If those were entered without an error, only the call stack shows them.
A replay with an earlier interruption would find them too, but with other data: it rolls back where the task commits.
A call under ``asyncio.shield`` counts as a clean-up too, since the cancel is not meant to reach it.

So this module reads the caller's frames, as an exception to the rule. In any doubt the call is kept.
"""

from __future__ import annotations

import ast
import asyncio
import builtins
import linecache
import sys
import warnings
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from inspect import getattr_static
from traceback import walk_stack
from types import CodeType, FrameType, ModuleType
from typing import Any, NamedTuple

from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.core import function_threads
from gossamer.mesh.extensions.tasks.execution import blocked_loop
from gossamer.transport.tasks import awaiting_frames

BRANCH_DEPTH_MAX = 32  # a branch that starts its own successor would otherwise keep all earlier ones in memory


class Line(NamedTuple):
    """A line of a function, with the globals of its module."""

    code: CodeType
    number: int | None
    module: Mapping[str, object]


class CallSite(NamedTuple):
    """The application's lines that have led to a call, and the asyncio tasks from which its branch descends."""

    lines: tuple[Line, ...] = ()
    parents: tuple[asyncio.Task[Any], ...] = ()

    def is_ordinary_work(self) -> bool:
        """Return whether the source shows that neither the call nor one of its parents is in a clean-up."""
        waits = [line for parent in self.parents for line in _waiting_lines(parent)]
        return all(map(_is_ordinary, (*self.lines, *waits)))


def current_site(origins: Mapping[asyncio.Task[Any], CallSite]) -> CallSite | None:
    """Return the caller's site, or None if it is unknown. ``origins`` has the sites that have created the branches."""
    lines: list[Line] = []
    for frame, line in walk_stack(sys._getframe()):
        if frame.f_globals is vars(function_threads):
            # This frame has called the task's function.
            return CallSite(tuple(lines))
        if frame.f_globals is vars(blocked_loop):
            # This one runs a branch.
            branch = asyncio.current_task()
            origin = None if branch is None else origins.get(branch)
            return None if origin is None else CallSite((*lines, *origin.lines), origin.parents)
        if _is_application(frame):
            # A deploy may replace the file before a cancel needs it.
            _first_source(frame.f_code.co_filename, frame.f_code)
            lines.append(Line(frame.f_code, line, frame.f_globals))
    return None


def note_origin(branch: asyncio.Task[Any], origins: dict[asyncio.Task[Any], CallSite]) -> None:
    """Keep the caller's site in ``origins`` while ``branch``, which it has just created, runs."""
    parent = asyncio.current_task(branch.get_loop())
    site = current_site(origins)
    if parent is not None and site is not None and len(site.parents) < BRANCH_DEPTH_MAX:
        origins[branch] = CallSite(site.lines, (parent, *site.parents))
        branch.add_done_callback(origins.pop)


def _is_application(frame: FrameType) -> bool:
    return not is_own_code(frame) and not str(frame.f_globals.get("__name__")).startswith("asyncio.")


def _waiting_lines(task: asyncio.Task[Any]) -> list[Line]:
    frames: list[FrameType] = []
    for frame in awaiting_frames(task):
        if frames and frame.f_code is asyncio.TaskGroup.__aexit__.__code__:
            # The exit of this ``with`` only waits for the work of its body.
            frames.pop()
        frames.append(frame)
    return [Line(frame.f_code, frame.f_lineno, frame.f_globals) for frame in frames if _is_application(frame)]


def _is_ordinary(line: Line) -> bool:
    code = line.code
    if line.number is None or code.co_name in ("__exit__", "__aexit__"):
        return False
    layouts, nodes = _parse("".join(_first_source(code.co_filename, code)))
    # The file may have changed since it was loaded. It counts only if it still has this function at the same place.
    if _layout(code) not in layouts:
        return False
    # A statement around the function's definition says nothing about its call.
    return not any(line.number in _cleanup_lines(node, line) for node in nodes if node.lineno >= code.co_firstlineno)


@lru_cache(1024)
def _first_source(file: str, code: CodeType) -> list[str]:
    """Return the lines that ``file`` had when its function ``code`` was first seen."""
    linecache.checkcache(file)
    return linecache.getlines(file)


@lru_cache(16)
def _parse(source: str) -> tuple[set[object], list[ast.stmt | ast.Call]]:
    """Return the layouts of a module's functions, and its statements and calls."""
    try:
        with warnings.catch_warnings(action="ignore"):  # the import has shown them
            tree = ast.parse(source)
            functions = [compile(tree, "<source>", "exec", dont_inherit=True)]
    except (SyntaxError, ValueError, RecursionError):
        return set(), []
    # The list grows in this loop.
    for function in functions:
        functions.extend(value for value in function.co_consts if isinstance(value, CodeType))
    return set(map(_layout, functions)), [node for node in ast.walk(tree) if isinstance(node, ast.stmt | ast.Call)]


def _layout(code: CodeType) -> object:
    """Return a function's name, and the lines and columns of its expressions."""
    return code.co_qualname, tuple(code.co_positions())


def _cleanup_lines(node: ast.stmt | ast.Call, scope: Line) -> Iterator[int]:
    if isinstance(node, ast.Call):
        if scope.number in _lines(node, node) and _resolve(node.func, scope) is asyncio.shield:
            yield from _lines(node, node)
    elif isinstance(node, ast.With | ast.AsyncWith):
        # During the exit, the frame is on a line of the header.
        yield from _lines(node, node.items[-1].context_expr)
    elif isinstance(node, ast.Try | ast.TryStar):
        if node.finalbody:
            yield from _lines(node.finalbody[0], node)
        if any(_may_catch_cancel(_resolve(handler.type, scope)) for handler in node.handlers):
            # The handler may refund a charge, which must then have been made.
            yield from _lines(node, node.body[-1])


def _may_catch_cancel(classes: object) -> bool:
    if isinstance(classes, tuple):
        return any(map(_may_catch_cancel, classes))
    return not isinstance(classes, type) or issubclass(asyncio.CancelledError, classes)


def _resolve(expression: ast.expr | None, scope: Line) -> object:
    """Return what ``expression`` names, without running the application's code, or None if the globals lack it."""
    code = scope.code
    match expression:
        case ast.Tuple(items):
            return tuple(_resolve(item, scope) for item in items)
        case ast.Attribute(owner, name):
            found = _resolve(owner, scope)
            if type(found) is ModuleType and is_own_code(found.__name__):
                with suppress(Exception):  # its names load at their first use, which fails without their extension
                    return getattr(found, name)
            return getattr_static(found, name, None)
        case ast.Name(name) if name not in (*code.co_varnames, *code.co_cellvars, *code.co_freevars):
            return scope.module.get(name, getattr(builtins, name, None))
    return None


def _lines(first: ast.stmt | ast.expr, last: ast.stmt | ast.expr) -> range:
    return range(first.lineno, (last.end_lineno or last.lineno) + 1)
