"""Maps actor names to small integers. An actor is the writer of one log, and its name is too long to repeat.

In memory an actor is its index in the document's ``ActorTable``. In a change it is a reference into the change's names,
which ``Needs`` checks. In a snapshot it is a rank (see ``ranks``).
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from gossamer.crdt.core.clock import ACTORS_MAX
from gossamer.crdt.core.errors import CrdtError, InvalidBytes

ACTOR_BYTES_MAX = 256
GENESIS = "genesis-"  # the prefix of an actor that writes the initial value of a document


@lru_cache(4096)
def shared(name: str) -> str:
    """Return one object for equal names, which a dict then finds without comparing their characters.

    ``sys.intern`` would leak where Python never frees those strings, as without the GIL, and peers choose the names.
    """
    return name


class ActorTable:
    """Numbers the actors of one document in their order of arrival.

    The numbers differ between replicas, so **never break a tie by them**. Use the names.
    """

    __slots__ = ("indices", "names", "skipped", "unasked", "with_removed_rows")

    def __init__(self) -> None:
        self.names: list[str] = []  # by number
        self.indices: dict[str, int] = {}  # the number of each name
        # ``sequence.purge`` records actors in these two sets. Those in ``unasked`` have purged elements that were
        # visible here, so their purges need events.
        self.unasked: set[str] = set()
        # These have written a forged purge, which was not performed. The node reports them as misbehaving.
        self.skipped: set[str] = set()
        # Another actor has deleted a counter with a row of these, which only they may discard.
        self.with_removed_rows: set[int] = set()

    def __len__(self) -> int:
        return len(self.names)

    def intern(self, name: str) -> int:
        """Return the number of ``name``, which is added if necessary. Raises ``CrdtError`` past 2^20 actors."""
        index = self.indices.get(name)
        if index is None:
            index = len(self.names)
            if index >= ACTORS_MAX:
                raise CrdtError(f"too many actors: a document may have at most {ACTORS_MAX}")
            name = shared(name)
            self.indices[name] = index
            self.names.append(name)
        return index

    def find(self, name: str) -> int | None:
        """Return the number of ``name``, if it has one."""
        return self.indices.get(name)

    def forget(self, known: int) -> None:
        """Remove all but the first ``known`` actors. No state may refer to them."""
        for name in self.names[known:]:
            del self.indices[name]
        del self.names[known:]

    def ordered(self, indices: Iterable[int]) -> list[int]:
        """Sort actor numbers by name. The order of code points is also that of the names' bytes in UTF-8."""
        return sorted(indices, key=self.names.__getitem__)


def check_actor(name: object) -> str:
    """Return ``name`` if it is valid for an actor. Raises ``ValueError``."""
    if isinstance(name, str) and name.isascii() and 0 < len(name) <= ACTOR_BYTES_MAX:
        return name  # the usual name needs no encoding to be measured
    if not isinstance(name, str) or not name:
        raise ValueError(f"actor must be a non-empty str, got {name!r}")
    if len(name) > ACTOR_BYTES_MAX or len(name.encode()) > ACTOR_BYTES_MAX:  # UnicodeEncodeError is a ValueError
        raise ValueError(f"actor name must be at most {ACTOR_BYTES_MAX} bytes")
    return name


def is_genesis(actor: str) -> bool:
    """Whether this actor only writes the initial value of a document."""
    return actor.startswith(GENESIS)


class Needs:
    """Checks the references in a decoded change, and collects its dependencies.

    Each dot (operation id) that an operation names becomes a dependency, whatever the change declares. Otherwise a
    forged operation could be applied before that dot on some replicas and after it on others.
    """

    __slots__ = ("actors", "counts", "own")

    def __init__(self, own: str, actors: Sequence[str]) -> None:
        self.own = own  # the author of the change
        self.actors = actors  # by reference
        self.counts: dict[str, int] = {}  # by actor, the operations that must be applied first

    def seen(self, flat: Sequence[int]) -> None:
        """Add a dependency on each dot in ``flat``, in which references and sequence numbers alternate."""
        if len(flat) % 2:
            raise InvalidBytes("malformed change: incomplete (actor, counter) pair")
        for at in range(0, len(flat), 2):
            self.see(flat[at], flat[at + 1])

    def see(self, ref: Any, seq: Any) -> None:
        """Add a dependency on one dot of another actor. Raises ``InvalidBytes``."""
        if type(ref) is not int or type(seq) is not int or not 0 <= ref < len(self.actors) or not 0 < seq < 1 << 42:
            raise InvalidBytes("malformed change: dot refers to an actor that the change does not list")
        actor = self.actors[ref]
        if actor == self.own:
            raise InvalidBytes("malformed change: it must not list its own actor as a dependency")
        if seq > self.counts.get(actor, 0):
            self.counts[actor] = seq

    def named(self, ref: Any) -> str:
        """Return the actor of a reference, without depending on it. Raises ``InvalidBytes``."""
        if type(ref) is not int or not 0 <= ref < len(self.actors):
            raise InvalidBytes("malformed change: reference to an actor that the change does not list")
        return self.actors[ref]
