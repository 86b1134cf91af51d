"""Finds the calls that have handled the error of an attempt, and those that keep the task from continuing (rule 6).

A step that closes a resource looks like one that logs, except that it needs the resource. So a handler that is given
the result of an earlier step counts as having released it. Repeating that step instead could repeat an effect.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from types import FunctionType, MethodType
from typing import Any

from gossamer.crdt.typed.packing import require_size
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Release, StepCompleted
from gossamer.mesh.extensions.tasks.journal.large_values import INLINE_BYTES_MAX

INPUTS_MAX = 256  # the values of one call that are compared with results, the outermost first
NO_RESOURCES = frozenset(map(values.encode, (None, True, False, 0, "", [], {})))  # any step may return these


def handlers_of(attempt: RunningAttempt, error: BaseException) -> list[str]:
    """Return the calls that may have undone work after the error, also in a child that a retry continues."""
    status = attempt.status
    # If the function itself has raised it, any handler before its last ordinary call was for another error.
    origin = attempt.calls.errors.first_cause(error) or attempt.end.last_ordinary_call
    handlers = (name for name, number in attempt.end.handlers.items() if number > origin)
    names = [name for name in handlers if name in status.onces.begun or not status.has_failed(name)]
    names += [name for name, child in status.child_records.items() if child.end and child.end.has_cleaned_up]
    return [name for name in names if name not in status.question_records.own]


def release_by(attempt: RunningAttempt, handlers: Sequence[str]) -> Release | None:
    """Return the earliest step whose result one of ``handlers`` was given, and that handler."""
    steps = attempt.end.handler_steps
    given = {raw: name for name in handlers if name in steps for raw in _inputs_of(steps[name])}
    if not given:
        return None
    for name, outcome in attempt.status.outcomes.items():
        entry = outcome.entry
        if isinstance(entry, StepCompleted) and name not in handlers and (handler := given.get(bytes(entry.stored))):
            return Release(name, handler)
    return None


def _inputs_of(call: object) -> set[bytes]:
    """Return the stored form of each value that a step or a child is given."""
    inputs: list[Any] = [call]
    stored = set()
    for value in inputs:
        inputs += islice(_contents_of(value), INPUTS_MAX - len(inputs))
        with suppress(Exception):  # no step has returned a value that cannot be stored
            require_size(value, INLINE_BYTES_MAX)  # of a larger result, the journal has only a reference
            stored.add(values.encode(value))
    return stored - NO_RESOURCES


def _contents_of(value: Any) -> Iterable[Any]:
    """Return what a callable or a collection carries, so that it does not matter how a value is passed."""
    match value:
        case partial():
            return (value.func, *value.args, *value.keywords.values())
        case MethodType():
            return (value.__self__,)
        case FunctionType():
            with suppress(ValueError):  # a variable of the closure is not assigned yet
                return [cell.cell_contents for cell in value.__closure__ or ()]
        case dict():
            return list(islice(value.values(), INPUTS_MAX))
        case list() | tuple():
            return value
    return ()
