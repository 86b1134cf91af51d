"""Remembers members with a disk that have left the quorum, so that a backup does not silently omit their data."""

from collections.abc import Callable, Collection, Iterator, Mapping

from gossamer.mesh.state.base import records
from gossamer.transport.base import KeyRange, Put, Records
from gossamer.transport.identity import NodeId

FORMER_MAX = 4096  # guess: more than anyone retires by hand
NON_KEEPER = b"non-keeper"  # precedes the node in the key of that hint


class FormerDisks:
    """Members that have stopped cleanly. No write waits for them, but they have their data."""

    def __init__(self, is_retired: Callable[[NodeId], bool]) -> None:
        self._is_retired = is_retired
        self._names: dict[NodeId, str] = {}
        self._non_keepers: set[NodeId] = set()  # those of them that had ``keeper=False``

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._names)

    def load(self, storage: Records) -> None:
        """Read the stored names. Raises ``StorageFault``."""
        self._names = {NodeId(key): name.decode(errors="replace") for key, name in storage.scan(records.FORMER, b"")}
        hints = storage.scan(records.HINTS, NON_KEEPER, records.after_prefix(NON_KEEPER))
        self._non_keepers = {NodeId(key.removeprefix(NON_KEEPER)) for key, _ in hints} & self._names.keys()

    def may_keep(self, node: NodeId) -> bool:
        """False for a former member that is known to have had ``keeper=False``. Stored data may lack the note."""
        return node not in self._non_keepers

    def names(self) -> dict[NodeId, str]:
        """Return the names of the former members that are not retired."""
        return {node: name for node, name in self._names.items() if not self._is_retired(node)}

    def name_of(self, node: NodeId) -> str | None:
        """Return the name of ``node``, if it is a former member."""
        return self._names.get(node)

    def update(
        self, former: Mapping[NodeId, str], non_keepers: Collection[NodeId], current: Collection[NodeId]
    ) -> tuple[list[Put], list[KeyRange]]:
        """Add ``former``, and remove those that are ``current`` again or retired. Returns what to commit."""
        deletes: list[KeyRange] = []
        for node in [*self._names]:
            if node in current or self._is_retired(node):
                del self._names[node]
                deletes.append((records.FORMER, bytes(node), bytes(node) + b"\0"))
                if node in self._non_keepers:
                    self._non_keepers.remove(node)
                    deletes.append((records.HINTS, NON_KEEPER + node, NON_KEEPER + node + b"\0"))
        puts: list[Put] = []
        for node, name in former.items():
            if node not in self._names and not self._is_retired(node) and len(self._names) < FORMER_MAX:
                self._names[node] = name
                puts.append((records.FORMER, bytes(node), name.encode()))
                if node in non_keepers:
                    self._non_keepers.add(node)
                    puts.append((records.HINTS, NON_KEEPER + node, b""))
        return puts, deletes
