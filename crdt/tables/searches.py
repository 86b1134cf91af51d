"""The three requests that a reader of a table makes, and their answers.

A node answers them from its mirror, a client in the node's directory from the mirror's file, and any other client asks
its member. A reader is a generator of requests (``Steps``), so the same code runs on all three.
"""

from collections.abc import Callable, Collection, Generator, Sequence
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec

from gossamer.crdt.tables.query import Query

Position: TypeAlias = tuple[bytes, int]  # the name of a table's change log, and the number of ids that were added to it

START: Position = (b"", 0)  # in no log


class Search(msgspec.Struct, frozen=True):
    """Answered with a ``Found``. ``query`` has the names and the values of the outline.

    ``summed``: the field of a sum. ``checked``: further fields, whose unfit cells make a record doubtful.
    ``is_partial``: the caller has conditions or an order of its own. ``without``: the ids that the caller decides
    itself. ``after``: only greater ids count. ``texts``: the fields without a type that hold only texts and None,
    except in those ids. ``known_at``: the position at which the caller has chosen those ids.
    """

    result: Literal["records", "ids", "count", "sum"]
    query: Query
    summed: str | None = None
    checked: Sequence[str] = ()
    is_partial: bool = False
    without: Collection[str] = ()
    after: str | None = None
    texts: Collection[str] = ()
    known_at: Position | None = None


class Found(msgspec.Struct):
    """The ``result`` for the records that SQLite can decide, and the rows of all others that may belong to it.

    A result of rows ends where the query does. It begins after ``skipped`` rows, which is the query's offset less the
    number of records that the caller may yet put before them.

    A member answers each request from another state. So it also leaves the ids that have ``changed`` since ``known_at``
    to the caller, with the ``rewritten`` rows of those that exist. ``changed`` is None if its log is too short.
    """

    result: Any
    doubtful: Any
    skipped: int = 0
    changed: Sequence[str] | None = ()
    rewritten: Any = ()


class Fetch(NamedTuple):
    """Answered with the rows of those of these records that exist."""

    ids: Sequence[str]


class Changes(NamedTuple):
    """Answered with the present position, and the ids that have changed ``since``, or None if that is unknown."""

    since: Position


Request: TypeAlias = Search | Fetch | Changes
type Steps[T] = Generator[Request, Any, T]


class NotCurrent(Exception):
    """The mirror lacks a write, a table or a column. Only the thread of its node can add that."""


def run_steps[T](steps: Steps[T], answer: Callable[[Request], Any]) -> T:
    try:
        request = next(steps)
        while True:
            request = steps.send(answer(request))
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
