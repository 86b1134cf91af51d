"""Tracks the blocks of one space on this disk: which are stored, which are still in use, and which are damaged.

A block is written before the first base that names it, and removed once no base, document or pin does. The record
``spare`` lists those that are on disk without being in the base, so that a start finds them without a search.

A block is a part of a large map, and is stored under its digest. A pin keeps the blocks of a base on disk while a
transfer or a thread still reads them, even if a newer base has replaced it. On a full volume, a block may be
stored as a delta against older blocks, which then stay too (``deltas.py``).

A join stores blocks as they arrive, long before a base names them. They are kept until ``kept_blocks.py`` releases
them. A second record lists them, so that they also outlast a restart.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Literal

from gossamer.crdt.core.block_deltas import Delta, decode_delta, encode_delta
from gossamer.crdt.core.blocks import DIGEST_BYTES, Block
from gossamer.crdt.engine.paging import Maps, blocks_in
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.base import records
from gossamer.transport.base import KeyRange, Put, Records, StorageFault

KEPT = b"kept"  # follows the stream in the key of the list of kept blocks, in the table ``spare``
# What a join keeps: the chunks of its snapshot, the blocks that it fetches, and those that it shares with the base.
type Kind = Literal["chunks", "blocks", "shared"]

_digest = attrgetter("digest")


class BlockDamaged(StorageFault):
    """A block of the base fails its checksum, or is missing."""


def digests_in(maps: Maps) -> set[bytes]:
    return set(map(_digest, blocks_in(maps)))


class StoredBlocks:
    """Reads blocks by digest, and returns the puts and deletes for them."""

    def __init__(self, stream: str, disk: Callable[[], Records], damaged: set[bytes]) -> None:
        self.maps: Maps = {}  # the blocks of the base
        # Called on the thread that finds the damage. ``Replica.activate`` sets it, since loading handles damage itself.
        self.on_damage: Callable[[], None] = lambda: None
        self._title, _ = read_stream(stream)
        self._key = records.stream_key(stream)
        self._disk = disk
        self._get: Callable[[str, bytes], bytes | None] = lambda table, key: disk().get(table, key)  # for ``read``
        self._damaged = damaged  # the keys of damaged blocks, shared by all spaces of the node
        self._stored: set[bytes] = set()
        self._maybe_stored: set[bytes] = set()  # spare blocks of the previous run, which may or may not be on disk
        self._pins: list[Maps] = []  # blocks that are kept for a reader
        self.unsaved: dict[bytes, bytes] = {}  # blocks that are in use, and still wait in the journal
        self.deltas: dict[bytes, Delta] = {}  # by the digests of their blocks, which count as stored
        self.kept: dict[Kind, set[bytes]] = {}  # for an unfinished join, whether they have arrived or not
        self.attempts = 0  # counts the calls of ``keep``
        self._measured: tuple[Maps, Counter[int]] = (self.maps, Counter())  # the last result of ``bytes_by_format``

    def bytes_by_format(self) -> Counter[int]:
        """Return the size of the base's blocks of each format. It is computed once for each base."""
        if self._measured[0] is not self.maps:
            sizes = Counter[int]()
            for block in blocks_in(self.maps):
                sizes[block.format] += block.size
            self._measured = self.maps, sizes
        return self._measured[1]

    def open(self, maps: Maps) -> None:
        """Start from the stored base, which has ``maps``. Raises ``StorageFault``."""
        self.maps = maps
        self._stored = digests_in(maps)
        kept = self._listed(self._key + KEPT)
        self._maybe_stored = (self._listed(self._key) | kept) - self._stored
        if kept:
            self.kept["blocks"] = kept
        found = self._disk().scan(records.DELTAS, self._key, records.after_prefix(self._key))
        self.deltas = {key[-DIGEST_BYTES:]: decode_delta(raw) for key, raw in found}

    def _listed(self, key: bytes) -> set[bytes]:
        raw = self._disk().get(records.SPARE, key) or b""
        return {raw[at : at + DIGEST_BYTES] for at in range(0, len(raw), DIGEST_BYTES)}

    def has(self, digest: bytes) -> bool:
        """Whether a block is stored, and not known to be damaged."""
        return digest in self._stored and not self.is_damaged(digest)

    def keep_unlisted(self) -> None:
        """Delete none of the stored blocks. Their base is unreadable, and ``spare`` may name blocks of it."""
        self._stored.clear()
        self._maybe_stored.clear()
        self.deltas.clear()

    def add_spare(self, digests: Iterable[bytes]) -> None:
        """Let ``remove_unused`` delete these blocks, which are on disk."""
        self._maybe_stored.update(set(digests) - self._stored)

    def read(self, digest: bytes) -> bytes:
        """Return a block. It may be called on any thread. Raises ``StorageFault``."""
        raw = self._find(digest)
        if raw is not None:
            return raw
        if digest not in self._stored:
            raise StorageFault(f"space {self._title!r} has changed too much while it was being read: read it again")
        self._damaged.add(self._key + digest)
        self.on_damage()
        raise BlockDamaged(
            f"some records of space {self._title!r} are damaged on this disk. The node fetches them from other "
            "members; if it has none, restore a backup"
        )

    def _find(self, digest: bytes) -> bytes | None:
        delta = self.deltas.get(digest)  # before the disk is read, since the loop may expand it meanwhile
        raw = self._find_whole(digest)
        if raw is not None or delta is None:
            return raw
        sources = {source.digest: raw for source in delta.sources if (raw := self._find_whole(source.digest))}
        if len(sources) < len(delta.sources):
            return self._find_whole(digest)  # a source is damaged, or was deleted by the expansion
        return delta.expand(sources.__getitem__)

    def _find_whole(self, digest: bytes) -> bytes | None:
        return self.unsaved.get(digest) or self._get(records.BLOCKS, self._key + digest)

    def detach(self, get: Callable[[str, bytes], bytes | None]) -> None:
        """Read with ``get``, because the node does not run here. A missing block is then no damage of the node."""
        self._get = get
        # A paged map refers to this object, and the garbage collector does not see into maps. So a reference back to
        # the replica would keep both for ever.
        disk = self._disk()
        self._disk = lambda: disk
        self._damaged = set()
        self.on_damage = lambda: None

    def scrub(self, maps: Maps) -> None:
        """Find all damaged blocks of ``maps``. It reads them all, so call it away from the loop."""
        self._damaged.update([self._key + block.digest for block in blocks_in(maps) if not self._find(block.digest)])

    def is_damaged(self, digest: bytes) -> bool:
        return self._key + digest in self._damaged

    def has_damage(self, maps: Maps) -> bool:
        return bool(self._damaged) and any(self.is_damaged(block.digest) for block in blocks_in(maps))

    def damaged_in(self, maps: Maps) -> Maps:
        return {path: [block for block in blocks if self.is_damaged(block.digest)] for path, blocks in maps.items()}

    def without_damaged(self, maps: Maps) -> Maps:
        kept = {path: [block for block in blocks if not self.is_damaged(block.digest)] for path, blocks in maps.items()}
        return {path: blocks for path, blocks in kept.items() if blocks}

    # -- a new base ----------------------------------------------------------------------------------------------------

    def lacking(self, maps: Maps) -> list[bytes]:
        """Return the digests of the blocks that a base with ``maps`` has to write."""
        digests = dict.fromkeys(block.digest for block in blocks_in(maps))
        return [digest for digest in digests if not self.has(digest)]

    def puts(self, digests: Iterable[bytes], blocks: Mapping[bytes, bytes]) -> Iterator[Put]:
        return ((records.BLOCKS, self._key + digest, blocks[digest]) for digest in digests)

    def delta_puts(self, deltas: Mapping[bytes, Delta]) -> list[Put]:
        return [(records.DELTAS, self._key + digest, encode_delta(delta)) for digest, delta in deltas.items()]

    def sizes_behind(self, blocks: Iterable[Block]) -> dict[bytes, int]:
        """Return the digests and sizes of the whole blocks from which ``blocks`` are read."""
        sizes = {}
        for block in blocks:
            delta = self.deltas.get(block.digest)
            for whole in (block,) if delta is None else delta.sources:
                sizes[whole.digest] = whole.size
        return sizes

    def on_saved(self, puts: Iterable[Put]) -> None:
        for table, key, raw in puts:
            if table == records.DELTAS:
                self.deltas[key[-DIGEST_BYTES:]] = decode_delta(raw)
            if table in (records.BLOCKS, records.DELTAS):
                self._stored.add(key[-DIGEST_BYTES:])
                self._maybe_stored.discard(key[-DIGEST_BYTES:])
                self._damaged.discard(key)

    def on_queued(self, puts: Sequence[Put]) -> None:
        """Keep the blocks among ``puts`` in memory until the base that names them is on disk."""
        self.unsaved.update((key[-DIGEST_BYTES:], raw) for table, key, raw in puts if table == records.BLOCKS)
        self.on_saved(puts)

    def spare_record(self, maps: Maps, coming: Iterable[bytes] = ()) -> list[Put]:
        """Return the record ``spare`` for a base with ``maps``, including the blocks ``coming`` of the next base."""
        spare = (self._stored | self._maybe_stored).union(coming) - digests_in(maps)
        # An empty list is written too, since the previous one names blocks that are in use now.
        return [(records.SPARE, self._key, b"".join(sorted(spare)))] if spare or maps else []

    # -- a join --------------------------------------------------------------------------------------------------------

    def keep(self, kind: Kind, digests: Iterable[bytes]) -> None:
        """Keep these blocks in place of those of an earlier attempt, so that at most one snapshot is kept."""
        self.kept[kind] = set(digests)
        self.attempts += 1

    def kept_record(self) -> Put:
        """Return the list of kept blocks. It includes those of earlier attempts that are not removed yet."""
        listed = self._stored.union(self._maybe_stored, *self.kept.values()) - digests_in(self.maps)
        return records.SPARE, self._key + KEPT, b"".join(sorted(listed))

    def kept_range(self) -> KeyRange:
        return records.SPARE, self._key + KEPT, self._key + KEPT + b"\0"

    def maybe_stored_among(self, digests: Iterable[bytes]) -> list[bytes]:
        return [digest for digest in digests if digest in self._maybe_stored]

    def search(self, digests: Iterable[bytes]) -> list[bytes]:
        """Return those of ``digests`` that are intact on disk. It reads them all, so call it away from the loop."""
        return [digest for digest in digests if self._find(digest) is not None]

    def on_found(self, digests: Sequence[bytes]) -> None:
        self._stored.update(digests)
        self._maybe_stored.difference_update(digests)

    # -- removal -------------------------------------------------------------------------------------------------------

    def pin(self, maps: Maps) -> None:
        """Keep the blocks of ``maps`` until ``unpin``."""
        self._pins.append(maps)

    def unpin(self, maps: Maps) -> None:
        index = [pin is maps for pin in self._pins].index(True)
        del self._pins[index]

    @property
    def has_pins(self) -> bool:
        return bool(self._pins)

    def outside_base(self) -> set[bytes]:
        """Return the digests of the blocks that may be on disk, although the base does not name them."""
        return (self._stored | self._maybe_stored) - digests_in(self.maps)

    def in_use(self, *others: Maps) -> set[bytes]:
        """Return the digests of the blocks that are pinned, kept for a join, or in ``others``."""
        # The maps usually share their lists, so each list is visited only once.
        lists = {id(blocks): blocks for maps in (*others, *self._pins) for blocks in maps.values()}
        return set(map(_digest, chain.from_iterable(lists.values()))).union(*self.kept.values())

    def remove_unused(self, document_maps: Maps, count_max: int) -> list[KeyRange]:
        """Forget up to ``count_max`` blocks that are not needed, and return the ranges that remove them."""
        if not self._stored and not self._maybe_stored and not self.deltas:
            return []
        in_use = self.in_use(self.maps, document_maps)
        delta_ranges = self._key_ranges(records.DELTAS, self.deltas.keys() - in_use)
        self._stored.difference_update(self.deltas.keys() - in_use)
        self.deltas = {digest: delta for digest, delta in self.deltas.items() if digest in in_use}
        unused = (self._stored | self._maybe_stored) - in_use - sources_of(self.deltas.values())
        removed = sorted(unused)[:count_max]
        self._forget(removed)
        return [*delta_ranges, *self._key_ranges(records.BLOCKS, removed)]

    def _forget(self, digests: Collection[bytes]) -> None:
        self._stored.difference_update(digests)
        self._maybe_stored.difference_update(digests)
        for digest in self.unsaved.keys() & digests:
            del self.unsaved[digest]
        self._damaged.difference_update([self._key + digest for digest in digests])

    def _key_ranges(self, table: str, digests: Iterable[bytes]) -> list[KeyRange]:
        keys = [self._key + digest for digest in sorted(digests)]
        return [(table, key, key + b"\0") for key in keys]

    # -- expansion -----------------------------------------------------------------------------------------------------

    def begin_expansion(self, digests: Collection[bytes], document_maps: Maps) -> list[KeyRange]:
        """Return the deletes for the commit that stores these deltas as blocks. Call ``end_expansion`` on success."""
        others = [self.deltas[digest] for digest in self.deltas.keys() - digests]
        unused = sources_of(self.deltas.values()) - sources_of(others) - self.in_use(self.maps, document_maps)
        self._stored -= unused
        self._maybe_stored |= unused
        return [*self._key_ranges(records.DELTAS, digests), *self._key_ranges(records.BLOCKS, unused)]

    def end_expansion(self, deletes: Iterable[KeyRange]) -> None:
        for table, key, _ in deletes:
            if table == records.DELTAS:
                self.deltas.pop(key[-DIGEST_BYTES:], None)
            else:
                self._forget([key[-DIGEST_BYTES:]])


def sources_of(deltas: Iterable[Delta]) -> set[bytes]:
    return {source.digest for delta in deltas for source in delta.sources}
