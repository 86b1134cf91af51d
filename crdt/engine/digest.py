"""Hashes the clock and the live state of a document, so that replicas can be compared cheaply.

Encoding costs far more than hashing. So the bytes of each top-level key are cached, which takes about a tenth of the
state's memory, and only the changed keys are encoded again. Paged maps are read each time.
"""

import hashlib
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.array_parts import array_header
from gossamer.crdt.core.causal import Ranks
from gossamer.crdt.core.value import sorted_keys
from gossamer.crdt.engine.change import Change
from gossamer.crdt.types.map import MapStore

# Invalidating the cache slows each change. So it is dropped after this many operations without a call of ``of``.
OPERATIONS_MAX = 1000

_encode = msgspec.msgpack.Encoder().encode


class Digest:
    """The digest of one document, and the cache from which it is computed."""

    __slots__ = ("_actors", "_mentions", "_operations", "_pieces", "_text")

    def __init__(self) -> None:
        self._pieces: dict[str, list[bytes]] = {}  # by key, the encoded live objects
        self._mentions: dict[str, set[int]] = {}  # by key, the result of ``Store.mentions``
        self._actors: list[str] = []  # by the ranks in those pieces
        self._text = ""  # the digest; empty if it is out of date
        self._operations = 0  # since it was computed

    def after(self, changes: Iterable[Change]) -> Digest | None:
        """Invalidate the keys that ``changes`` touch. Returns this object, or None if it is not worth keeping."""
        self._text = ""
        for change in changes:
            self._operations += len(change.ops)
            for op in change.ops:
                key = op.path if type(op.path) is str else op.path[0]
                self._pieces.pop(key, None)  # type: ignore[arg-type]
                self._mentions.pop(key, None)  # type: ignore[arg-type]
        return None if self._operations > OPERATIONS_MAX else self

    def of(self, root: MapStore, table: ActorTable, clock: Sequence[int]) -> str:
        """Return the digest as 32 hex digits."""
        if not self._text:
            self._text = self._compute(root, table, clock)
            self._operations = 0
        return self._text

    def _compute(self, root: MapStore, table: ActorTable, clock: Sequence[int]) -> str:
        pieces = self._pieces
        mentions = self._mentions
        for key in root.children.keys() - mentions.keys():
            mentions[key] = {index for store in root.at(key) for index in store.mentions()}
        writers = {index for index, count in enumerate(clock) if count}
        names = Ranks(table, list(writers.union(*mentions.values())))
        if names.names != self._actors:  # the ranks in all pieces may have shifted
            self._actors = names.names
            pieces.clear()
        paged = {key for key in root.children.keys() - pieces.keys() if _has_paged_map(root.child(key, MapStore))}
        for key in root.children.keys() - pieces.keys() - paged:
            pieces[key] = _pieces_at(root, key, names)
        counted = [(table.names[index], clock[index]) for index in names.ranks if clock[index]]
        count = sum(map(len, pieces.values())) + sum(len(root.live(key)) for key in paged)
        digest = hashlib.blake2b(digest_size=16)
        digest.update(_opening(counted, names.names) + array_header(count))
        for key in sorted_keys(root.children):
            parts = _parts_at(root, key, names) if key in paged else pieces[key]
            for part in parts:
                digest.update(part)
        return digest.hexdigest()


def _pieces_at(store: MapStore, key: str, names: Ranks) -> list[bytes]:
    return [_encode((key, child.kind, child.freeze(names, live=True))) for child in store.at(key) if child.is_live()]


def _has_paged_map(store: object) -> bool:
    """Whether it is a paged map, or the marks of a table with one."""
    if not isinstance(store, MapStore):
        return False
    if store.paged is not None:
        return True
    return any(type(section) is MapStore and section.paged is not None for section in store.stores())


def _parts_at(store: MapStore, key: str, names: Ranks) -> Iterator[bytes]:
    """Yield the bytes of ``_pieces_at``, with one entry of a paged map at a time."""
    for child in store.at(key):
        if not child.is_live():
            continue
        if not isinstance(child, MapStore) or not _has_paged_map(child):
            yield _encode((key, child.kind, child.freeze(names, live=True)))
            continue
        live_keys = child.live_keys if child.paged is None else child.paged.live_keys
        # Only a notable entry can have objects of several types.
        count = sum(1 for _ in live_keys()) + sum(len(child.live(inner)[1:]) for inner in child.notable_keys())
        yield _opening(key, child.kind) + array_header(count)
        for inner in live_keys():
            yield from _parts_at(child, inner, names) if child.paged is None else _pieces_at(child, inner, names)


def _opening(first: object, second: object) -> bytes:
    """Encode an array of three items, without its last."""
    return _encode((first, second, None))[:-1]
