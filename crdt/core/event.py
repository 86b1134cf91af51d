"""The event that watchers receive for a change: a path and its new value. ``engine.events`` computes it."""

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias

Value: TypeAlias = Any  # importing it from ``value`` would form a cycle through ``errors``

# A collection up to this size is copied into its event at once, in about 20 us. A larger one is copied only if the
# value is read. Otherwise filling a watched set would take quadratic time.
EAGER_ELEMENTS_MAX = 256


class Event:
    """A change of a value: the place ``path`` under ``key`` now has ``value``, or was removed if ``present`` is false.

    ``path`` consists of keys and current list indices. ``type`` is the name of the value's type, or "delete" for a
    removal. ``origin`` is the actor that made the change, or "" if it came from a snapshot. ``local`` is true if that
    actor is this document's own. ``skipped`` counts that actor's earlier changes of this place that were applied in
    the same call, and so have no event.

    The value of a collection with more than 256 elements is computed when you first read it. It may therefore be newer
    than the event, but never older.

    Internal: ``seqs``.
    """

    __slots__ = ("_later", "_value", "key", "local", "origin", "path", "present", "seqs", "type")

    def __init__(
        self,
        key: str,
        path: tuple[str | int, ...],
        type: str,
        value: Value,
        origin: str,
        local: bool,
        present: bool = True,
        later: Callable[[], Value] | None = None,
    ) -> None:
        self.key = key
        self.path = path
        self.type = type
        self.origin = origin
        self.local = local
        self.present = present
        self._value = value
        self._later = later  # computes the value of a large collection when it is first read
        # The sequence numbers of the changes that this event reports. It may stay empty if there is only one.
        self.seqs: Sequence[int] = ()

    @property
    def value(self) -> Value:
        """The new value, or None if it was removed."""
        if self._later is not None:
            self._value = self._later()
            self._later = None
        return self._value

    @property
    def skipped(self) -> int:
        """How many earlier changes of this place it passes over."""
        return max(0, len(self.seqs) - 1)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Event) and self._fields() == other._fields()

    __hash__ = None  # type: ignore[assignment]  # values are plain and may change

    def __repr__(self) -> str:
        path = "/".join(map(str, (self.key, *self.path)))
        value = "…" if self._later is not None else repr(self._value)
        return f"Event({path!r}, {self.type!r}, {value}, origin={self.origin!r}, local={self.local})"

    def _fields(self) -> tuple[Value, ...]:
        return self.key, self.path, self.type, self.value, self.origin, self.local, self.present
