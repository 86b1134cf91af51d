"""The settings of a function that is declared with ``@agent.task``."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta, tzinfo
from pathlib import PurePath
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.crdt.typed.differences import differences
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.base.durations import to_seconds
from gossamer.mesh.extensions.agents.fingerprints import Fingerprint
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.agents.records import TITLE_CHARS_MAX, Capability

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.cron import Cron

RETRIES = 2  # attempts after the first one, by default


class BaseTaskContext:
    """Marks the parameter that receives the context of a task."""


@dataclass(frozen=True, slots=True)
class TaskFunction:
    """A function that runs as a task. ``limit`` caps concurrent runs on one node; ``offer`` is its directory entry.
    ``arguments`` are those of its scheduled runs, as plain values. ``code`` is the fingerprint of its code."""

    name: str
    call: Callable[..., Any]
    parameters: Parameters
    offer: Capability
    version: str | None
    timeout: float | None
    stalled: float | None
    retries: int
    limit: int | None
    cron: Cron | None
    quorum: bool
    exclusive: bool
    arguments: Any
    code: Fingerprint


def optional_seconds(what: str, given: float | timedelta | None) -> float | None:
    """Return a time limit of a task in seconds. Raises ``ValueError`` unless it is positive or None."""
    seconds = to_seconds(given)
    if seconds is not None and not (isinstance(seconds, int | float) and seconds > 0):
        raise ValueError(f"{what} must be a positive number of seconds, a timedelta or None, got {seconds!r}")
    return seconds


def parameters_of(name: str, function: Callable[..., Any]) -> Parameters:
    """Return the parameters of the task ``name``. Raises ``TypeError`` if ``function`` cannot be a task."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is a generator: a task must return its result; use `ctx.emit` to stream")
    parameters = Parameters(function, BaseTaskContext)
    if parameters.lacks_context:
        log.warning(
            "`ctx` of the task %r is an ordinary argument: annotate it as `TaskContext` to get the context", name
        )
    return parameters


def code_name(function: Callable[..., Any]) -> str:
    """Return the file and the name of ``function``, or "". Its module would be "__main__" in one process only."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return "" if code is None else f"{PurePath(code.co_filename).name}:{code.co_qualname}"[:TITLE_CHARS_MAX]


def schedule_of(name: str, cron: str, timezone: str | tzinfo) -> Cron:
    from gossamer.mesh.extensions.agents.cron import Cron
    from gossamer.mesh.extensions.agents.time_zones import zone_of

    return Cron(cron, zone_of(timezone), name)


def scheduled_arguments(name: str, parameters: Parameters, arguments: Any) -> Any:
    """A copy of ``arguments`` as a run receives them. Raises ``ValueError`` if the function would not take them all."""
    try:
        stored = msgspec.msgpack.decode(msgspec.msgpack.encode(plain(arguments)))
        for each in differences(stored, parameters.build(stored)):
            if each.dropped:
                raise ValueError(f"`{each.cls.__name__}` has no field `{each.dropped[0]}`")
    except (ValueError, TypeError, OverflowError, RecursionError) as wrong:
        remedy = "correct arguments="
        if arguments is None:
            remedy = "pass arguments={…}, give the parameter a default, or annotate it as TaskContext"
        raise ValueError(f"the scheduled task {name!r} could never run: {wrong}; {remedy}") from None
    return stored


def choose(functions: Sequence[TaskFunction], version: str | None, *, has_started: bool) -> TaskFunction | None:
    """The function that runs a task. One that has started stays with its version, also with none. A new one without a
    version gets the highest: "10" is above "9", and any is above none."""
    if version is not None or has_started:
        return next((each for each in functions if each.version == version), None)
    return functions[0] if len(functions) == 1 else max(functions, key=_order, default=None)


def _order(function: TaskFunction) -> list[tuple[int, str]]:
    parts = re.findall(r"[0-9]+|[^0-9]+", function.version or "")
    return [(int(each), "") if each.isascii() and each.isdecimal() else (-1, each) for each in parts]
