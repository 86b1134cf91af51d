"""The digest of a document. After a change only the keys it touched are hashed again."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from crdt.core.actors import ActorTable
from crdt.core.array_parts import array_header
from crdt.core.causal import Ranks
from crdt.core.value import sorted_keys
from crdt.engine.change import Change
from crdt.types.map import MapStore

OPERATIONS_MAX = 1000  # taken in since it was last asked for: whoever does not ask again shall not pay for it

_encode = msgspec.msgpack.Encoder().encode


class Digest:
    """Of clock and live state: the same changes seen, the same digest, in whatever order they came.

    Kept is what lives under each top-level key as bytes, about a tenth of the state itself. Paged maps
    are read again each time.
    Cost: O(state under the keys that were touched), and a hash over all.
    """

    __slots__ = ("_actors", "_mentions", "_pieces", "_since", "_text")

    def __init__(self) -> None:
        self._pieces: dict[str, list[bytes]] = {}  # by key: each live object there
        self._mentions: dict[str, set[int]] = {}  # by key: actors named there beyond those of dots
        self._actors: list[str] = []  # those the pieces were made with
        self._text = ""
        self._since = 0

    def after(self, changes: Iterable[Change]) -> Digest | None:
        """What is left of it after these, taken in or written; ``None``: nothing that is worth keeping."""
        self._text = ""
        for change in changes:
            self._since += len(change.ops)
            for op in change.ops:
                key = op.path if type(op.path) is str else op.path[0]
                self._pieces.pop(key, None)  # type: ignore[arg-type]
                self._mentions.pop(key, None)  # type: ignore[arg-type]
        return None if self._since > OPERATIONS_MAX else self

    def of(self, root: MapStore, table: ActorTable, clock: Sequence[int]) -> str:
        """32 hex digits."""
        if not self._text:
            self._text, self._since = self._make(root, table, clock), 0
        return self._text

    def _make(self, root: MapStore, table: ActorTable, clock: Sequence[int]) -> str:
        pieces, mentions = self._pieces, self._mentions
        for key in root.children.keys() - mentions.keys():
            mentions[key] = {index for store in root.at(key) for index in store.mentions()}
        names = Ranks(table, list({index for index, count in enumerate(clock) if count}.union(*mentions.values())))
        if names.names != self._actors:  # a piece names an actor by its place among them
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
            for part in _parts_at(root, key, names) if key in paged else pieces[key]:
                digest.update(part)
        return digest.hexdigest()


def _pieces_at(store: MapStore, key: str, names: Ranks) -> list[bytes]:
    return [_encode((key, each.kind, each.freeze(names, live=True))) for each in store.at(key) if each.is_live()]


def _has_paged_map(store: object) -> bool:
    """Whether it is a paged map, or the marks of a table with one."""
    if not isinstance(store, MapStore):
        return False
    sections = () if store.paged is not None else store.stores()
    return store.paged is not None or any(type(inner) is MapStore and inner.paged is not None for inner in sections)


def _parts_at(store: MapStore, key: str, names: Ranks) -> Iterator[bytes]:
    """The bytes of ``_pieces_at``, with one entry of a paged map at a time."""
    for each in store.at(key):
        if not each.is_live():
            continue
        if not isinstance(each, MapStore) or not _has_paged_map(each):
            yield _encode((key, each.kind, each.freeze(names, live=True)))
            continue
        live_keys = each.live_keys if each.paged is None else each.paged.live_keys
        # Only a notable entry can have objects of several types.
        count = sum(1 for _ in live_keys()) + sum(len(each.live(inner)[1:]) for inner in each.notable_keys())
        yield _opening(key, each.kind) + array_header(count)
        for inner in live_keys():
            yield from _parts_at(each, inner, names) if each.paged is None else _pieces_at(each, inner, names)


def _opening(first: object, second: object) -> bytes:
    """An array of three items, without its last."""
    return _encode((first, second, None))[:-1]
