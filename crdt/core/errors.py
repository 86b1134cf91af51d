"""The errors of documents and values. Each describes what has become of the state, and what the caller can do."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from gossamer.crdt.core.root_errors import MeshError, UsageError, ValueRefused

if TYPE_CHECKING:
    from gossamer.crdt.core.event import Event

PLACES_SHOWN = 8  # steps of a path in a message; ``path`` has all


class CrdtError(MeshError):
    """Base class of the errors of documents and values. The document is unchanged unless a subclass notes otherwise."""


class InvalidValue(CrdtError, ValueRefused):
    """A value, key or amount cannot be stored: it has the wrong type, is too long or too deep, is NaN, or exceeds 64
    bits.

    ``rule`` names the violated rule. ``path`` is the place in the given value, as keys and indices, outermost first.

    Internal: ``below``, ``detached``.
    """

    def __init__(self, rule: str) -> None:
        super().__init__(rule)
        self.rule = rule
        self.path: tuple[str | int, ...] = ()

    def below(self, step: str | int) -> None:
        """Put a key or index in front of ``path``, as the error passes through that container."""
        self.path = (step, *self.path)

    def detached(self, *above: str) -> InvalidValue:
        """A copy without a traceback, whose path begins with ``above``."""
        copy = InvalidValue(self.rule)
        copy.path = (*above, *self.path)
        return copy

    def __str__(self) -> str:
        steps = [f"[{step}]" if type(step) is int else f".{str(step)[:40]}" for step in self.path[:PLACES_SHOWN]]
        where = "".join(steps).removeprefix(".") + ("…" if len(self.path) > PLACES_SHOWN else "")
        return f"{where}: {self.rule}" if self.path else self.rule


class Duplicate(InvalidValue):
    """The records ``ids`` of ``table`` are equal in ``fields``, which the table was opened to keep ``unique``.

    A write that raises it has written nothing. Its ``ids`` begin with the stored records that have the value, and end
    with those that it would have given the value, at most 100 of each. ``duplicates()`` returns one for each group.
    """

    def __init__(self, rule: str, table: str, fields: Sequence[str], ids: Sequence[str]) -> None:
        super().__init__(rule)
        self.table = table
        self.fields = tuple(fields)
        self.ids = tuple(ids)


class TypeClash(CrdtError, UsageError, TypeError):
    """``path`` holds a value of the types ``found``, not ``wanted``. Delete it first, or use another key."""

    def __init__(self, path: tuple[str | int, ...], wanted: str, found: Sequence[str]) -> None:
        super().__init__(
            f"{'/'.join(map(str, path))} is a {' and a '.join(found)}, not a {wanted}: delete it or use another key"
        )
        self.path = path
        self.wanted = wanted
        self.found = tuple(found)


class ObjectRemoved(CrdtError, LookupError):
    """The object at ``path`` was removed from its list, and can no longer be written to. Insert a new one."""

    def __init__(self, path: tuple[str | int, ...]) -> None:
        super().__init__(f"the object at {'/'.join(map(str, path))} was removed; insert a new one")
        self.path = path


class BoundExceeded(CrdtError):
    """This actor holds only ``rights`` units of a bounded counter, and tried to spend ``wanted``.

    ``holders`` has the units of the other actors. Ask one of them to ``transfer`` some, or spend less.
    """

    def __init__(self, path: tuple[str | int, ...], wanted: int, rights: int, holders: Mapping[str, int]) -> None:
        rest = ", ".join(f"{actor} holds {held}" for actor, held in holders.items()) or "no other actor holds any"
        super().__init__(
            f"bounded counter {'/'.join(map(str, path))}: {wanted} requested, but this actor holds {rights}; {rest}"
        )
        self.path = path
        self.wanted = wanted
        self.rights = rights
        self.holders = dict(holders)


class ChangeTooLarge(CrdtError, UsageError):
    """A change of ``size`` bytes exceeds ``size_max``. It was undone. Split the transaction."""

    def __init__(self, size: int, size_max: int) -> None:
        super().__init__(f"change of {size} bytes exceeds the limit of {size_max}; split it into smaller writes")
        self.size = size
        self.size_max = size_max


class TransactionOpen(CrdtError, UsageError):
    """The call is not possible inside a transaction.

    Changes and snapshots cannot be exported or applied while one is open.
    """


class InvalidBytes(CrdtError):
    """The bytes are malformed: no correct replica writes them. Nothing was applied. Do not retry."""


class UnknownOperation(CrdtError):
    """``actor`` used an operation or type that this version does not know. Upgrade to apply the rest of its log.

    The operation is never skipped, because later ones may depend on it.
    """

    def __init__(self, actor: str, seq: int, kind: int | str) -> None:
        super().__init__(f"unknown operation {kind!r} from {actor or 'a peer'} (seq {seq}); upgrade gossamer")
        self.actor = actor
        self.seq = seq
        self.kind = kind


class CausalBufferFull(CrdtError):
    """Too many changes are waiting for changes that they depend on. Nothing of the batch was kept.

    Fetch the missing changes, then apply the batch again. ``missing`` has, by actor, the lowest sequence number that a
    change waits for and that was not in the batch. Earlier operations of that actor may be missing too.
    """

    def __init__(self, held: int, offered: int, missing: Mapping[str, int]) -> None:
        super().__init__(f"causal buffer is full ({held} changes waiting, {offered} new); missing: {dict(missing)}")
        self.held = held
        self.offered = offered
        self.missing = dict(missing)


class HistoryCut(CrdtError):
    """The requested changes were compacted, or the document keeps no history. Send a snapshot instead."""


class LogClosed(CrdtError):
    """Operations of a retired actor lie beyond the end of its log. They were rejected, and all others were applied.

    ``closed`` has the end of each such log. ``refused`` has the first and last rejected operation of each. ``events``
    describes what the rest of the batch changed.

    To continue, the retired writer loads another replica's snapshot under a new actor, and repeats the writes that it
    still needs.
    """

    def __init__(self, closed: Mapping[str, int], refused: Mapping[str, tuple[int, int]], do: str = "") -> None:
        if refused:
            logs = [f"{actor} at {closed[actor]} (rejected {low} to {high})" for actor, (low, high) in refused.items()]
        else:
            logs = [f"{actor} at {seq}" for actor, seq in closed.items()]
        super().__init__(f"the log of a retired actor is closed: {', '.join(logs)}{do}")
        self.closed = dict(closed)
        self.refused = dict(refused)
        self.events: list[Event] = []


class ActorReused(CrdtError):
    """Two different histories were written under the name ``actor``. One writer must ``renew`` with a new actor.

    ``events`` describes what the changes before the conflicting one changed.
    """

    def __init__(self, actor: str, seq: int) -> None:
        super().__init__(f"{actor} wrote two different changes with sequence number {seq}: call `renew()` on one copy")
        self.actor = actor
        self.seq = seq
        self.events: list[Event] = []
