"""What happened in a run, recorded outside the nodes.

Entries of task functions (``run`` identifies one call of the function):

    start      the function begins                 attempt, epoch, exclusive, id
    call       it calls ``ctx`` for ``name``       seconds (of a sleep or a timeout), bounded (has a time limit)
    begin      the function of a step begins       once, cleanup, leaf, path, seconds
    finish     and ends                            token (None after an error)
    outcome    the call returns or raises          outcome, text
    interrupt  the call is cancelled
    unwind     a cancel of the whole function begins the clean-up that ends with ``name``
    emit       ``ctx.emit`` has accepted values    count
    exit       the function ends                   how ("return", "raise", "cancel"), errors, path
    restored   it resumes at a checkpoint          done
    submitted  ``ctx.submit`` has returned         id
    child      the function of a child begins      id
    child once its ``once`` runs                   id
    wrong      it has received a changed value     text

A *path* maps the operations before some point to the outcomes that the function saw there.

Entries of people: ``submit``, ``answer``, ``cancel``, ``pause``, ``resume`` and ``retry``, each with its ``reply``
("ok", or the class of the error), and ``read``. Entries of the cluster: ``fault``, ``healed``, ``gone``, ``backup``,
``log`` and ``stalled``. A ``broken`` entry is a violation that a driver has seen by itself.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any

from tests.mesh.extensions.tasks.promises.case import Job


@dataclass(frozen=True)
class Entry:
    """``task`` is the index of a job. ``process`` is the name of a node and the number of its start, as in "n1/2".
    Details can be read as attributes; a missing one is None."""

    at: float
    kind: str
    task: int | None
    process: str
    name: str
    details: dict[str, Any]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return self.details.get(name)

    @property
    def node(self) -> str:
        return self.process.partition("/")[0]

    def __str__(self) -> str:
        details = " ".join(f"{key}={value!r:.300}" for key, value in self.details.items() if value not in (None, ""))
        task = "" if self.task is None else f"task {self.task}"
        return f"{self.at:12.4f} {self.process:6} {task:7} {self.kind:9} {self.name:6} {details}"


class Ledger:
    """Collects entries, and passes each one to its ``listeners``."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.entries: list[Entry] = []
        self.listeners: list[Callable[[Entry], None]] = []
        self.counts: Counter[tuple[str, int | None, str]] = Counter()  # by kind, task and name

    def note(self, kind: str, task: int | None = None, process: str = "", name: str = "", **details: Any) -> None:
        entry = Entry(self.clock(), kind, task, process, name, details)
        self.entries.append(entry)
        self.counts[kind, task, name] += 1
        for listener in self.listeners:
            listener(entry)


@dataclass
class Outage:
    """A fault as it took place. ``kind`` is the name of its class, or "Suspend" for time that was skipped."""

    kind: str
    nodes: tuple[str, ...]
    begin: float
    end: float = inf


@dataclass
class History:
    """All that the laws judge. ``keep``: how long the engine keeps finished tasks. ``latency``: the longest time from a
    decision of the keepers to the owner's action on it, if no fault intervenes."""

    jobs: tuple[Job, ...]
    entries: list[Entry]
    outages: list[Outage]
    nodes: int
    keep: float = inf
    max_concurrency: int | None = None
    latency: float = 1.0
    _by_task: dict[int | None, list[Entry]] = field(init=False, default_factory=lambda: defaultdict(list))

    def __post_init__(self) -> None:
        for each in self.entries:
            self._by_task[each.task].append(each)

    def of(self, task: int | None, *kinds: str) -> list[Entry]:
        """The entries of these kinds for one task, in order."""
        return [each for each in self._by_task[task] if each.kind in kinds]

    def all(self, *kinds: str) -> list[Entry]:
        return [each for each in self.entries if each.kind in kinds]

    def during(self, begin: float, end: float, *kinds: str) -> Iterator[Outage]:
        """The outages that overlap this time; only those of ``kinds``, if given."""
        for each in self.outages:
            if each.begin <= end and begin <= each.end and (not kinds or each.kind in kinds):
                yield each

    def had(self, *kinds: str) -> bool:
        """Whether there was an outage; one of ``kinds``, if given."""
        return any(self.during(-inf, inf, *kinds))
