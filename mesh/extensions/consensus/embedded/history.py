"""The recent changes of keys, for watches and for reads at an earlier revision."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from operator import attrgetter

from msgspec import Struct

from gossamer.mesh.extensions.consensus.base.backend import Event, StoredKey

CHANGE_BYTES = 512  # the approximate memory overhead of a change, beyond its key and values


class Change(Struct, frozen=True, array_like=True, gc=False):
    """An event, and the entry that it has replaced."""

    event: Event
    previous: StoredKey | None

    @property
    def size(self) -> int:
        """What it counts towards the limit, in bytes."""
        replaced = 0 if self.previous is None else len(self.previous.value)
        return CHANGE_BYTES + len(self.event.key) + len(self.event.value or b"") + replaced


class History:
    """Has every change with a revision above ``oldest``. Beyond ``bytes_max`` it forgets the oldest quarter."""

    def __init__(self, bytes_max: int, oldest: int = 0, changes: Iterable[Change] = ()) -> None:
        self.bytes_max = bytes_max
        self.oldest = oldest
        self.changes = [*changes]
        self._size = sum(each.size for each in self.changes)

    def append(self, change: Change) -> None:
        """Add a change of the newest revision."""
        self.changes.append(change)
        self._size += change.size
        if self._size > self.bytes_max:
            count = 0
            while self._size > self.bytes_max * 3 // 4:
                self._size -= self.changes[count].size
                count += 1
            self.oldest = self.changes[count - 1].event.revision
            del self.changes[:count]

    def after(self, revision: int) -> Iterator[Change]:
        """The changes above ``revision``, which is at least ``oldest``, in order."""
        first = bisect_right(self.changes, revision, key=attrgetter("event.revision"))
        return map(self.changes.__getitem__, range(first, len(self.changes)))
