"""A case as plain data: the mesh, its tasks, what people do to them, and the faults."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Literal

from tests.mesh.extensions.tasks.promises.program import Data, Program, data

HOUR, DAY = 3600.0, 86_400.0


@data
class Timed(Data):
    """Begins ``after`` seconds after the task functions have made ``mark`` entries in the ledger, or have become idle.
    So it can hit the millisecond between a call and its effect."""

    mark: int = 0
    after: float = 0.0


@data
class Cancel(Timed):
    """On the node ``via``; 0 is the owner of the task."""

    via: int = 0


@data
class Pause(Timed):
    """Pause on the node ``via``, and resume after ``seconds``."""

    via: int = 0
    seconds: float = 1.0


@data
class Resubmit(Timed):
    """Submit the task again under its key, on the node ``via``."""

    via: int = 0


@data
class Job(Data):
    """A task, submitted after ``at`` seconds on the node ``via``, or by a ``client`` that starts, submits and stops.
    ``argument`` and ``result`` are kinds of values. ``keyed``: how many nodes submit it at once under one key; 0: it
    has none. ``retry``: it is sent again, once, if it fails."""

    program: Program
    at: float = 0.0
    via: int = 0
    client: Literal["disk", "memory"] | None = None
    argument: str = "small"
    result: str = "small"
    exclusive: bool = False
    actions: tuple[Cancel | Pause | Resubmit, ...] = ()
    keyed: int = 0
    retry: bool = False


@data
class Fault(Timed):
    """Hits ``nodes`` for ``seconds``. They are counted from the node that last ran a task function, which is 0."""

    nodes: tuple[int, ...] = (0,)
    seconds: float = 1.0


@data
class Cut(Fault):
    """The nodes are cut off from the others. ``then`` is timed from the heal, when writes that waited are under way."""

    then: Fault | None = None


@data
class Freeze(Fault):
    """SIGSTOP, then SIGCONT."""


@data
class Kill(Fault):
    """``kill -9``, then a restart. ``for_good``: no restart, if the mesh can afford to lose the node."""

    for_good: bool = False


@data
class CrashLoop(Kill):
    """Three kills, each of the node that has just started a task function."""


@data
class PowerCut(Fault):
    """The other nodes notice only silence. ``disk``: what becomes of writes in flight."""

    disk: Literal["lost", "kept", "torn"] = "lost"


@data
class Stop(Fault):
    """Orderly stops at once, then a restart. ``for_good``: no restart, unless another fault hindered the hand-over."""

    for_good: bool = False


@data
class Restore(Fault):
    """A backup of one node is made, and restored after ``seconds``; only if all keepers can be reached both times."""


@data
class FullDisk(Fault):
    """Every write to disk fails."""


@data
class WrongClock(Fault):
    """The wall clock is ahead ``by`` seconds."""

    by: float = DAY


@data
class Case(Data):
    """``seed`` is that of the simulated world. ``keep`` and ``max_concurrency`` are options of the task function."""

    jobs: tuple[Job, ...]
    nodes: int = 3
    faults: tuple[Fault, ...] = ()
    keep: float = 30 * DAY
    max_concurrency: int | None = None
    seed: int = 0


def smaller(value: Any) -> list[Any]:
    """Variants of a case, or of a part of it, that lack one item or have one more field at its default."""
    if isinstance(value, tuple):
        parts = [(value[:at], each, value[at + 1 :]) for at, each in enumerate(value)]
        shorter = [before + after for before, _, after in parts]
        return shorter + [(*before, less, *after) for before, each, after in parts for less in smaller(each)]
    if not isinstance(value, Data):
        return []
    found = []
    for name, each in vars(value).items():
        default = getattr(type(value), name, each)
        options = smaller(each) if each == default or name == "catch" else [default, *smaller(each)]
        found += [replace(value, **{name: less}) for less in options]
    return found
