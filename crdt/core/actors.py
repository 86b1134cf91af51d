"""Numbers the actors of one document, so that short numbers stand for their names."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from crdt.core.clock import ACTORS_MAX
from crdt.core.errors import CrdtError, InvalidBytes

ACTOR_BYTES_MAX = 256
GENESIS = "genesis-"  # begins the name of who writes what a document begins with (``from_value``)


@lru_cache(4096)
def shared(name: str) -> str:
    """One object for equal names, which a dict then finds without comparing letters. Not ``sys.intern``: Python 3.12
    never frees those, and peers choose the names."""
    return name


class ActorTable:
    """Name to number and back. Numbers follow order of arrival, so they differ between replicas: **never order by
    them**; order by the name's bytes."""

    __slots__ = ("indices", "names", "skipped", "unasked")

    def __init__(self) -> None:
        self.names: list[str] = []
        self.indices: dict[str, int] = {}
        self.unasked: set[str] = set()  # actors that have purged elements which still showed
        self.skipped: set[str] = set()  # actors of which a forged purge was skipped

    def __len__(self) -> int:
        return len(self.names)

    def intern(self, name: str) -> int:
        """The number of ``name``, a new one at need. Raises ``CrdtError`` past 2^20 actors."""
        index = self.indices.get(name)
        if index is None:
            index = len(self.names)
            if index >= ACTORS_MAX:
                raise CrdtError(f"a document knows at most {ACTORS_MAX} actors")
            name = shared(name)
            self.indices[name] = index
            self.names.append(name)
        return index

    def find(self, name: str) -> int | None:
        """The number of ``name``, if it has one."""
        return self.indices.get(name)

    def forget(self, known: int) -> None:
        """Take back all numbers from ``known`` on: nothing refers to them."""
        for name in self.names[known:]:
            del self.indices[name]
        del self.names[known:]

    def ordered(self, indices: Iterable[int]) -> list[int]:
        """``indices`` in the order of their names' bytes, which is that of their code points: the same everywhere."""
        return sorted(indices, key=self.names.__getitem__)


def check_actor(name: object) -> str:
    """``name`` if it may be an actor. Raises ``ValueError``."""
    if isinstance(name, str) and name.isascii() and 0 < len(name) <= ACTOR_BYTES_MAX:
        return name  # nearly all of them
    if not isinstance(name, str) or not name:
        raise ValueError(f"an actor is a non-empty str, got {name!r}")
    if len(name) > ACTOR_BYTES_MAX or len(name.encode()) > ACTOR_BYTES_MAX:  # UnicodeEncodeError is a ValueError
        raise ValueError(f"an actor has at most {ACTOR_BYTES_MAX} bytes")
    return name


def is_genesis(actor: str) -> bool:
    """Whether this is the author of a beginning, who writes nothing else."""
    return actor.startswith(GENESIS)


class Needs:
    """References of one change while it is checked: whom it names, and the counts it must have seen of them."""

    __slots__ = ("actors", "counts", "own")

    def __init__(self, own: str, actors: Sequence[str]) -> None:
        self.own, self.actors = own, actors
        self.counts: dict[str, int] = {}

    def seen(self, flat: Sequence[int]) -> None:
        """Note dots given as reference, seq, reference, seq, …"""
        if len(flat) % 2:
            raise InvalidBytes("half a dot")
        for at in range(0, len(flat), 2):
            self.see(flat[at], flat[at + 1])

    def see(self, ref: Any, seq: Any) -> None:
        """Note one dot."""
        if type(ref) is not int or type(seq) is not int or not 0 <= ref < len(self.actors) or not 0 < seq < 1 << 42:
            raise InvalidBytes("a dot of an actor the change does not name")
        actor = self.actors[ref]
        if actor == self.own:
            raise InvalidBytes("an actor that names its own dots: they are always seen")
        if seq > self.counts.get(actor, 0):
            self.counts[actor] = seq

    def named(self, ref: Any) -> str:
        """The actor behind a reference."""
        if type(ref) is not int or not 0 <= ref < len(self.actors):
            raise InvalidBytes("an actor the change does not name")
        return self.actors[ref]
