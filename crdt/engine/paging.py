"""Splits a document into its large maps, which are paged in blocks, and the unpaged rest. Also joins such states.

Large maps are paged at two kinds of places: under a top-level key, and as a section of a table's metadata. All else is
the unpaged part, an ordinary snapshot that has the clock and is read whole. So the paged maps of two states never
contain one another, and an operation finds its entry by the first steps of its path.

A paged map keeps its entries in blocks that are read on demand (``core.paged``, ``core.blocks``). So it need not fit
into memory, and saving it rewrites only the blocks that have changed.

A map is paged once it has many entries. Tables are also paged by their bytes: the heaviest ones, until the others fit a
common limit. Other maps are not, since one entry may be a long text or list, which each read would have to decode.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, pairwise
from typing import NamedTuple, TypeAlias

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.blocks import (
    Block,
    BlockEntry,
    Read,
    Write,
    entries_in,
    position_of,
    rewrite,
    side_by_side,
    unshared,
)
from gossamer.crdt.core.errors import InvalidBytes, InvalidValue
from gossamer.crdt.core.marks import DEFAULT_MARKS, RECORDS, TABLE_MARKS
from gossamer.crdt.core.paged import Layer, Paged, Pager, blocks_of, in_steps
from gossamer.crdt.core.rows import actors_in
from gossamer.crdt.core.slots import Slots
from gossamer.crdt.core.value import DEPTH_MAX, check_key
from gossamer.crdt.engine import snapshot as snapshots
from gossamer.crdt.engine.differences import weight_of
from gossamer.crdt.engine.entries import EntryChecker, EntryEncoder
from gossamer.crdt.engine.retirement import Root
from gossamer.crdt.engine.tree import find
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.map import MapStore

PAGED_MIN = 1024  # a map with this many entries is paged; a smaller one is read whole in about 10 ms
TABLES_WEIGHT_MAX = 16_384  # total ``weight_of`` unpaged tables: 1,000 small records, or 1 MiB of large ones
TABLE_ELEMENT_BYTES = 64  # for that weight. They are written whole, which must be possible on a small, full volume
LARGE_BYTES = 4 << 20  # blocks below this total size are read whole in about 20 ms, if the entries are few
MARKS_SCALE = 4  # marks are about this much smaller than records, so a block holds this many times more of them
RELEASED_ENTRIES = 4096  # freed in one step, in a few milliseconds

MapPath: TypeAlias = tuple[str, ...]
Maps: TypeAlias = Mapping[MapPath, Sequence[Block]]


def pageable_maps(root: MapStore) -> Iterator[tuple[MapPath, MapStore]]:
    """Yield the maps that are paged once they are large, with their paths."""
    for key, slot in root.children.items():
        store = root.child(key, MapStore) if type(slot) is MapStore or type(slot) is dict else None
        if store is None or key == DEFAULT_MARKS:
            continue
        if not key.startswith(TABLE_MARKS):
            yield (key,), store
            continue
        for section in store.children:
            inner = store.child(section, MapStore)
            if inner is not None:
                yield (key, section), inner


def scale_of(path: MapPath) -> int:
    """The ``scale`` of ``rewrite`` for the map at ``path``."""
    return 1 if len(path) == 1 else MARKS_SCALE


def is_large(store: MapStore) -> bool:
    """Whether reading all of this map would hold the event loop."""
    if len(store.children) >= PAGED_MIN:
        return True
    return sum([block.size for block in blocks_of(store.children)]) >= LARGE_BYTES


def maps_to_page(root: MapStore) -> dict[MapPath, MapStore]:
    """Return the maps that the next checkpoint has in blocks. The result depends on what is paged, and on the state."""
    maps = dict(pageable_maps(root))
    chosen = {
        _table_of(path) for path, store in maps.items() if store.paged is not None or len(store.children) >= PAGED_MIN
    }
    weights: Counter[str] = Counter()  # of the other tables, each with its marks
    for path, store in maps.items():
        key = _table_of(path)
        if key not in chosen and TABLE_MARKS + key in root.children:
            weights[key] += weight_of(store, TABLES_WEIGHT_MAX, TABLE_ELEMENT_BYTES)
    chosen.update(_heaviest(weights))
    return {path: store for path, store in maps.items() if _table_of(path) in chosen}


def _table_of(path: MapPath) -> str:
    """The top-level key whose records or marks are at ``path``."""
    return path[0].removeprefix(TABLE_MARKS)


def _heaviest(weights: Mapping[str, int]) -> Iterator[str]:
    """Yield the tables that exceed the common limit, after the lighter ones have taken their share."""
    total = 0
    for key in sorted(weights, key=lambda key: (weights[key], key)):
        total += weights[key]
        if total > TABLES_WEIGHT_MAX:
            yield key


def has_large_maps(doc: DocumentWriter) -> bool:
    """Whether the next checkpoint has blocks."""
    return bool(maps_to_page(doc._root))


def has_maps_to_convert(doc: DocumentWriter) -> bool:
    """Whether the next checkpoint pages a map that is in memory now."""
    return any(store.paged is None for store in maps_to_page(doc._root).values())


def maps_in(doc: DocumentWriter) -> Maps:
    """The blocks that ``doc`` reads from."""
    stores = pageable_maps(doc._root) if doc.has_paged_maps else ()
    return {path: store.paged.blocks for path, store in stores if store.paged is not None}


def blocks_in(maps: Maps) -> Iterator[Block]:
    return chain.from_iterable(maps.values())


def tables_in(maps: Maps) -> list[list[Block]]:
    """Return the blocks of each table, with those of its marks. Any other map counts as a table too."""
    tables: dict[str, list[Block]] = {}
    for path, blocks in maps.items():
        tables.setdefault(_table_of(path), []).extend(blocks)
    return list(tables.values())


def attach(doc: DocumentWriter, maps: Maps) -> None:
    """Add the paged maps to a document that was loaded from their unpaged part."""
    for path, blocks in maps.items():
        store = doc.holders(path)[-1].open(path[-1], MapStore)
        store.children = Paged(doc.pager, blocks, {})
        doc.has_paged_maps = True


def becomes_large(doc: DocumentWriter, key: str, added: int) -> bool:
    """Whether a table is paged, or will be with ``added`` further records."""
    table = doc._root.child(key, MapStore)
    if table is None:
        return added >= PAGED_MIN
    return table.paged is not None or len(table.children) + added >= PAGED_MIN


def paged_map(doc: DocumentWriter, path: MapPath) -> Paged:
    """Return the entries of a pageable map, which is created and paged if necessary."""
    return _page(doc, doc.holders(path)[-1].open(path[-1], MapStore))


def page_if_large(doc: DocumentWriter, key: str, added: int) -> None:
    """Page a table that ``added`` records will make large, so that they and the next ones become rows at once."""
    table = doc._root.child(key, MapStore)
    if table is None or table.paged is not None or not becomes_large(doc, key, added):
        return
    for store in (table, find(doc._root, (TABLE_MARKS + key, RECORDS), MapStore)):
        if store is not None:
            _page(doc, store)


def _page(doc: DocumentWriter, store: MapStore) -> Paged:
    paged = store.paged
    if paged is None:
        paged = Paged(doc.pager, [], store.children)  # type: ignore[arg-type]
        store.children = paged  # type: ignore[assignment]
        doc.has_paged_maps = True
    return paged


def _freeze(doc: DocumentWriter) -> dict[MapPath, Paged]:
    """Page the large maps, and freeze what was written to them."""
    doc._require_committed()
    doc._fill_events()
    found = {}
    for path, store in maps_to_page(doc._root).items():
        paged = _page(doc, store)
        paged.freeze()
        found[path] = paged
    return found


def unpaged_part(root: Root, paths: Sequence[MapPath]) -> Root:
    """Return ``root`` without the maps at ``paths``. All other objects are shared, and not copied."""
    unpaged = Root(root.names, dict(root.children), root.closed, root.forgets)
    for key in {path[0] for path in paths if len(path) > 1}:
        marks = root.child(key, MapStore)
        _put_map(unpaged, key, MapStore(root.names, dict(marks.children)))
    for path in paths:
        _take_map(unpaged, path)
    return unpaged


def _put_map(holder: MapStore, key: str, store: MapStore | None) -> None:
    """Replace or remove the map under ``key``, without changing its slot, which may be shared."""
    stores = {other.kind: other for other in holder.at(key) if type(other) is not MapStore}
    if store is not None:
        stores[store.kind] = store
    if len(stores) > 1:
        holder.children[key] = stores
    elif stores:
        holder.children[key] = next(iter(stores.values()))
    else:
        del holder.children[key]


def _take_map(root: MapStore, path: MapPath) -> MapStore | None:
    """Remove the map at ``path``, and return it."""
    store: MapStore | None = find(root, path, MapStore)
    if store is not None:
        holder = find(root, path[:-1], MapStore)
        _put_map(holder, path[-1], None)
        if holder is not root and not holder.children:
            _put_map(root, path[0], None)
    return store


class _Frozen(NamedTuple):
    blocks: Sequence[Block]
    entries: Layer


class Checkpoint:
    """The state of a document at one moment. The document may change while a thread encodes it.

    Taking it costs the encoding of the unpaged part, and nothing for the paged maps. ``unpaged`` is None if it has more
    than ``weight_max`` elements: the caller must then build that state by replaying the logs.
    """

    def __init__(self, doc: DocumentWriter, weight_max: int | None = None) -> None:
        self._names = doc.actors
        self._maps = {path: _Frozen(paged.blocks, paged.frozen) for path, paged in _freeze(doc).items()}
        unpaged = unpaged_part(doc._root, list(self._maps))
        self.unpaged: bytes | None = None
        if weight_max is None or weight_of(unpaged, weight_max) <= weight_max:
            # Each entry names its own actors, so those that only a paged map mentions are not needed here.
            self.unpaged = snapshots.write(unpaged, doc.actors, doc._clock, doc.hlc.now)

    def encode_maps(self, read: Read, write: Write) -> dict[MapPath, Sequence[Block]]:
        """Return the blocks of the paged maps. Only those with changed entries are read and written."""
        encoder = EntryEncoder(self._names)
        maps: dict[MapPath, Sequence[Block]] = {}
        for path, (blocks, entries) in sorted(self._maps.items()):
            changes = encoder.encode_all(entries, in_steps(list(entries), position_of))
            rewritten = rewrite(blocks, changes, read, write, scale_of(path))
            if rewritten:
                maps[path] = rewritten
        return maps

    def rebase(self, doc: DocumentWriter, maps: Maps) -> None:
        """Let ``doc`` read from ``maps``, which have the state of this checkpoint, and drop the entries in them."""
        doc._require_committed()
        for path, frozen in self._maps.items():
            store = find(doc._root, path, MapStore)
            paged = None if store is None else store.paged
            if paged is None or paged.blocks is not frozen.blocks:
                continue  # it was deleted since, so what is there now has no part in these blocks
            if path in maps:
                paged.rebase(maps[path], frozen.entries)
            else:  # a replay has found it small enough for the unpaged part
                store.children = dict(paged)

    def release(self, doc: DocumentWriter) -> Iterator[None]:
        """After ``rebase``: free the objects that ``doc`` has dropped, a few in each step."""
        layers = [store.paged.frozen for _, store in pageable_maps(doc._root) if store.paged is not None]
        in_use = set(map(id, layers))
        for _, entries in self._maps.values():
            while entries and id(entries) not in in_use:
                for _ in range(min(len(entries), RELEASED_ENTRIES)):
                    entries.popitem()
                yield


def frozen_copy(doc: DocumentWriter, copy: DocumentWriter) -> None:
    """Give ``copy``, a new document of the same actor, the state of ``doc``.

    They share their blocks. Another thread may read the copy while ``doc`` changes.
    """
    _freeze(doc)
    copy.actors.forget(0)
    for name in doc.actors.names:
        copy.actors.intern(name)
    copy.index = doc.index
    copy._clock[:] = doc._clock
    copy.hlc.now = doc.hlc.now
    copy.pager.read = doc.pager.read
    copy.pager.cache.resident = doc.pager.cache.resident
    copy.has_paged_maps = doc.has_paged_maps
    copy._root = doc._root.copy()
    copy._root.closed = dict(doc._root.closed)
    copy._root.forgets = doc._root.forgets
    for _, store in pageable_maps(copy._root):
        if store.paged is not None:
            store.paged.pager = copy.pager


# -- the states of peers -----------------------------------------------------------------------------------------------


def check_map_path(path: MapPath) -> None:
    """Raise ``InvalidBytes`` unless a map at ``path`` can be paged."""
    try:
        for key in path:
            check_key(key)
    except InvalidValue as error:
        raise InvalidBytes(str(error)) from None
    length = 2 if path and path[0].startswith(TABLE_MARKS) else 1
    if len(path) != length or path[0] == DEFAULT_MARKS:
        raise InvalidBytes("malformed snapshot: blocks are not allowed at this path")


def check_maps(unpaged: DocumentWriter, maps: Maps) -> None:
    """Raise ``InvalidBytes`` unless these can be the paged maps of ``unpaged``. No block is read."""
    for path, blocks in maps.items():
        check_map_path(path)
        if find(unpaged._root, path, MapStore) is not None:
            raise InvalidBytes("malformed snapshot: blocks are not allowed at this path")
        if not blocks or any(earlier.last >= later.first for earlier, later in pairwise(blocks)):
            raise InvalidBytes("malformed snapshot: blocks are missing or out of order")


def check_blocks(maps: Maps, clock: Mapping[str, int], read: Read) -> None:
    """Raise ``InvalidBytes`` or ``UnknownOperation`` unless a state with this ``clock`` may have these blocks."""
    checker = EntryChecker(clock)
    for path, blocks in maps.items():
        for block in blocks:
            checker.check_block(block, read(block.digest), DEPTH_MAX - len(path))


class PagedState(NamedTuple):
    """One of two states that are joined: a document that was loaded from its unpaged part, and its paged maps."""

    unpaged: DocumentWriter
    maps: Maps

    @property
    def clock(self) -> dict[str, int]:
        return dict(zip(self.unpaged.actors.names, self.unpaged._clock, strict=True))

    def take_entries(self, path: MapPath, other: PagedState, read: Read) -> Iterator[BlockEntry]:
        """Return the entries at ``path``, except in blocks that ``other`` has too. An unpaged map is removed."""
        if path in self.maps:
            return entries_in(unshared(self.maps[path], other.maps.get(path, ())), read)
        store = _take_map(self.unpaged._root, path)
        children = {} if store is None else store.children
        encoder = EntryEncoder(self.unpaged.actors)
        return (encoder.encode(key, children[key]) for key in in_steps(list(children), position_of))


def join_maps(ours: PagedState, theirs: PagedState, read: Read, write: Write) -> dict[MapPath, Sequence[Block]]:
    """Join the maps that are paged on either side. The caller joins what is left in the unpaged parts.

    An entry that both sides have is its own join, so the blocks that they share are not read.
    """
    maps: dict[MapPath, Sequence[Block]] = {}
    for path in sorted({*ours.maps, *theirs.maps}):
        # The result is the blocks of one side, with the changes that the other side causes.
        kept = theirs if path in theirs.maps else ours
        added = ours if kept is theirs else theirs
        pairs = side_by_side(kept.take_entries(path, added, read), added.take_entries(path, kept, read))
        join = _EntryJoin(kept.clock, added.clock)
        blocks = rewrite(kept.maps[path], join.changes(pairs), read, write, scale_of(path))
        if blocks:
            maps[path] = blocks
    return maps


class _EntryJoin:
    """Joins the entries of two states with these clocks."""

    def __init__(self, kept: dict[str, int], added: dict[str, int]) -> None:
        # ``kept`` is the clock of the side whose blocks the result begins with, and ``added`` that of the other side.
        self._adds_nothing = all(count <= kept.get(actor, 0) for actor, count in added.items())
        self._added = added
        names = ActorTable()
        for actor in (*kept, *added):
            names.intern(actor)
        self._kept_clock = [kept.get(actor, 0) for actor in names.names]
        self._added_clock = [added.get(actor, 0) for actor in names.names]
        self._pager = Pager(names, self._kept_clock)
        self._encoder = EntryEncoder(names)

    def changes(self, pairs: Iterator[tuple[BlockEntry, BlockEntry]]) -> Iterator[BlockEntry]:
        """Yield the entries that the join changes on the side that is kept."""
        if self._adds_nothing:
            return  # the usual case of a member that returns, for which no block is read
        for kept, added in pairs:
            if kept == added or (not added.body and self._is_unseen(kept)):
                continue
            joined = self._join(kept, added)
            if joined != kept:
                yield joined

    def _is_unseen(self, entry: BlockEntry) -> bool:
        """Whether the other side has seen nothing of its actors, and so cannot have removed any of it."""
        return not any(map(self._added.get, actors_in(entry.body)))

    def _join(self, kept: BlockEntry, added: BlockEntry) -> BlockEntry:
        joined = self._decode(kept)
        joined.join(self._decode(added), self._kept_clock, self._added_clock)
        return self._encoder.encode(kept.key, joined.children.get(""))

    def _decode(self, entry: BlockEntry) -> Slots:
        """Return a container with the entry's objects under the key ""."""
        return Slots(self._pager.names, {"": self._pager.decode(entry.body)} if entry.body else {})
