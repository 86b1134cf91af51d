"""Stores the entries of a large map in blocks that are read on demand, with recent writes in memory above them.

An entry is looked up in three layers, as in a log-structured merge tree:

    written  objects that operations change in place. ``pin`` puts an entry here before an operation touches it.
             A record that was only created or deleted stays encoded, as it would be in a block
    frozen   what was written before the last checkpoint. A thread encodes it meanwhile, so it is only ever copied
    blocks   the last stored checkpoint

Blocks are sorted by position, which is the MessagePack of a key. So shorter keys come first.

An object that ``get`` returns from a lower layer is a temporary copy. It stays the same object while it is among the
few that were read last, which is long enough for a handle to find it, write to it and look at it again.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, MutableMapping, Sequence
from heapq import merge
from itertools import chain, filterfalse, groupby, pairwise
from typing import Any

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.blocks import (
    LIVE,
    NOTABLE,
    NULL,
    Block,
    BlockCache,
    Read,
    entries_in,
    flag_of_value,
    index_at,
    position_of,
    side_by_side,
    unshared,
)
from gossamer.crdt.core.causal import STORES, Thaw
from gossamer.crdt.core.clock import SEQ_MAX
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.rows import PACKED_NONE, decode_general, decode_row, is_row, single_write
from gossamer.crdt.core.slots import Slot, Slots, copy_slot, stores_in
from gossamer.crdt.core.value import DEPTH_MAX, KEY_BYTES_MAX

OWN_CACHE_BYTES = 4 << 20  # the cache of a temporary document, as for one log compaction or export
RECENT_MAX = 16  # the most temporary copies that one map keeps
FEW_KEYS = 8  # up to this many keys of one block are looked up one by one
SORTED_KEYS = 4096  # the most keys that one call sorts, since it blocks all other threads
END = b"\xff"  # a position after all keys

type Layer = dict[str, Slot | bytes | None]  # bytes: a body that is not notable. None: the key was deleted

_UNKNOWN: Any = object()  # a layer has no entry for the key, so the next layer decides


def no_blocks(digest: bytes) -> bytes:
    """The ``Read`` of a state that has no paged maps."""
    raise KeyError(digest)


class Pager:
    """Reads the blocks of one document, and makes objects of their entries."""

    def __init__(self, names: ActorTable, clock: list[int], read: Read = no_blocks) -> None:
        self.names = names
        self.read = read
        self.cache = BlockCache(OWN_CACHE_BYTES)  # a node gives its live documents one that they share
        self._clock = clock

    def block(self, block: Block) -> bytes:
        """Return the bytes of a block, without adding it to the cache."""
        return self.cache.resident.get(block.digest) or self.read(block.digest)

    def decode(self, body: bytes, depth: int = DEPTH_MAX, counts: Callable[[str], int] | None = None) -> Slot:
        """Return the objects of an entry. Raises ``InvalidBytes``, ``UnknownOperation`` and msgspec's errors.

        To check an entry from a peer, pass the ``depth`` to which it may nest, and ``counts``, which returns the count
        of an actor in the clock of the peer's snapshot.
        """
        holder = Slots(self.names)
        if is_row(body):
            row = decode_row(body)
            holder.open("", STORES["map"]).thaw_row(row, self._thaw(row.actors, counts), depth - 1)
        else:
            actors, objects = decode_general(body)
            if not objects:
                raise InvalidBytes("malformed block: entry contains no object")
            thaw = self._thaw(actors, counts)
            for kind, content in objects:
                holder.enter("", kind, content, thaw, depth)
        return holder.children[""]

    def _thaw(self, actors: Sequence[str], counts: Callable[[str], int] | None) -> Thaw:
        indices = [*map(self.names.intern, actors)]
        if len(self._clock) < len(self.names):  # a bounded counter can name an actor that has not written
            self._clock += [0] * (len(self.names) - len(self._clock))
        return Thaw(indices, [SEQ_MAX] * len(actors) if counts is None else [*map(counts, actors)])


class Paged(MutableMapping[str, Slot]):
    """Takes the place of the dict of children in a large map. Reading raises what ``Pager.read`` raises.

    Its iterators tolerate writes and a ``rebase`` between two keys. They may then miss a key that was added, or return
    one that was deleted.
    """

    __slots__ = ("_count", "_live", "_near", "_recent", "blocks", "frozen", "pager", "written")

    def __init__(self, pager: Pager, blocks: Sequence[Block], written: Layer) -> None:
        """At most one of ``blocks`` and ``written`` has entries."""
        self.pager = pager
        self.blocks = blocks
        self.frozen: Layer = {}
        self.written = written
        self._recent: dict[str, Slot | None] = {}  # the temporary copies, with the most recently read one last
        self._near = 0  # the index of the block of the last look-up, where the next one often is
        self._count = len(written) + sum([block.count for block in blocks])
        self._live = sum([block.live for block in blocks])  # visible entries, in the blocks alone

    # -- entries -------------------------------------------------------------------------------------------------------

    def get(self, key: Any, default: Any = None) -> Any:
        slot = self.written.get(key, _UNKNOWN)
        if slot is _UNKNOWN or slot.__class__ is bytes:
            slot = self._recent.pop(key, _UNKNOWN)
            if slot is _UNKNOWN:
                slot = self._load(key)
                if len(self._recent) >= RECENT_MAX:
                    self._recent = dict([*self._recent.items()][RECENT_MAX // 2 :])
            self._recent[key] = slot
        return default if slot is None else slot

    def _load(self, key: str) -> Slot | None:
        """Return new objects for an entry that is not pinned."""
        slot = self.written.get(key, self.frozen.get(key, _UNKNOWN))
        if slot is _UNKNOWN:
            slot = self._body(key)
        if slot is None:
            return None
        return self.pager.decode(slot) if isinstance(slot, bytes) else copy_slot(slot)

    def _body(self, key: str) -> bytes | None:
        blocks = self.blocks
        if not blocks or not isinstance(key, str):
            return None
        try:
            position = position_of(key)
        except TypeError, ValueError:  # no map has such a key
            return None
        block = blocks[self._near % len(blocks)]
        if not block.first <= position <= block.last:
            self._near = near = index_at(blocks, position)
            block = blocks[near]
            if not block.first <= position <= block.last:
                return None
        return self.pager.cache.body(block, self.pager.read, key)

    def pin(self, key: str) -> None:
        """Keep the objects under ``key`` in memory, since an operation is about to change them."""
        if self.written.get(key, b"").__class__ is bytes:
            slot = self._recent.pop(key, _UNKNOWN)
            self.written[key] = self._load(key) if slot is _UNKNOWN else slot

    def pin_encoded(self, key: str) -> None:
        """Like ``pin``, for an entry that is about to be deleted. A row or a register stays encoded."""
        if key not in self.written:
            body = self.encoded(key)
            if body is not None and (is_row(body) or single_write(body) is not None):
                self.written[key] = body
            else:
                self.pin(key)

    def __getitem__(self, key: str) -> Slot:
        slot: Slot | None = self.get(key)
        if slot is None:
            raise KeyError(key)
        return slot

    def __contains__(self, key: object) -> bool:
        return self.get(key) is not None

    def __setitem__(self, key: str, slot: Slot) -> None:
        self.pin(key)
        if self.written[key] is None:
            self._count += 1
        self.written[key] = slot

    def __delitem__(self, key: str) -> None:
        self.pin(key)
        if self.written[key] is None:
            raise KeyError(key)
        self._count -= 1
        self.written[key] = None

    def __len__(self) -> int:
        return self._count

    # -- encoded entries -----------------------------------------------------------------------------------------------

    def encoded(self, key: str) -> bytes | None:
        """Return the body of an entry, or None if it is absent or has become objects. Then use ``get``."""
        slot = self.written.get(key, self.frozen.get(key, _UNKNOWN))
        if slot is _UNKNOWN:
            return self._body(key)
        return slot if isinstance(slot, bytes) else None

    def all_encoded(self, keys: Sequence[str]) -> list[bytes | None]:
        """Like ``encoded`` for each of these valid keys, but it opens each block once."""
        for layer in (self.written, self.frozen):
            slots: list[Any] = [*map(layer.get, keys)] if layer else []
            if {*map(type, slots)} == {bytes}:
                return slots  # all are new, as during a load
            if not layer.keys().isdisjoint(keys):
                break
        changed = self._changed_among(keys)
        cache = self.pager.cache
        found: dict[str, bytes | None] = {}
        for block, inside in self._by_block([key for key in keys if key not in changed] if changed else keys):
            if len(inside) > FEW_KEYS:
                found.update(cache.bodies(block, self.pager.read))
            else:
                found.update({key: cache.body(block, self.pager.read, key) for key in inside})
        found.update({key: slot if isinstance(slot, bytes) else None for key, slot in changed.items()})
        return [*map(found.get, keys)]

    def present(self, keys: Sequence[str]) -> set[str]:
        """Return those of these valid keys that have an entry."""
        if len(keys) == 1:  # the usual write
            slot = self.written.get(keys[0], self.frozen.get(keys[0], _UNKNOWN))
            is_present = slot is not None if slot is not _UNKNOWN else self._body(keys[0]) is not None
            return set(keys) if is_present else set()
        changed = self._changed_among(keys)
        found = {key for key, slot in changed.items() if slot is not None}
        for block, inside in self._by_block([key for key in keys if key not in changed] if changed else keys):
            found.update(self.pager.cache.present(block, self.pager.read, inside))
        return found

    def flagged(self, keys: Sequence[str], flag: int) -> set[str]:
        """Return those of these valid keys that have ``flag``, with their neighbours. Scattered ones may be missing."""
        changed = {*filter(self.written.__contains__, keys), *filter(self.frozen.__contains__, keys)}
        found: set[str] = set()
        for block, inside in self._by_block([*filterfalse(changed.__contains__, keys)]):
            if len(inside) > FEW_KEYS:
                found.update(self.pager.cache.keys(block, self.pager.read, flag))
        return found - changed if changed else found

    def add_encoded(self, keys: Sequence[str], bodies: Sequence[bytes]) -> None:
        """Add entries under keys that have none."""
        self.written.update(zip(keys, bodies, strict=True))
        self._count += len(keys)
        self._recent = {}

    def replace_written(self, key: str, entry: Slot | bytes | None) -> None:
        """Set or delete the entry under a key that is in ``written``, or in no layer at all."""
        self._count += (entry is not None) - (self.written.get(key) is not None)
        self.written[key] = entry
        self._recent.pop(key, None)

    def replace_encoded(self, key: str, body: bytes | None) -> None:
        """Replace or delete an entry that exists, without reading it."""
        self.written[key] = body
        self._count -= body is None
        self._recent.pop(key, None)

    def _changed_among(self, keys: Sequence[str]) -> Layer:
        layers = (layer for layer in (self.frozen, self.written) if layer)
        return {key: layer[key] for layer in layers for key in filter(layer.__contains__, keys)}

    def _by_block(self, keys: Sequence[str]) -> Iterator[tuple[Block, list[str]]]:
        """Yield each block with those of ``keys`` that it may have."""
        blocks = self.blocks
        ordered = sorted(keys, key=position_of) if blocks else []
        start = 0
        while start < len(ordered) and (position := position_of(ordered[start])) <= blocks[-1].last:
            block = blocks[index_at(blocks, position)]
            end = start + 1
            if block.first <= position <= block.last:
                if end < len(ordered) and position_of(ordered[end]) <= block.last:  # scattered keys need no search
                    end = bisect_right(ordered, block.last, end, key=position_of)
                yield block, ordered[start:end]
            start = end

    # -- keys ----------------------------------------------------------------------------------------------------------

    def __iter__(self) -> Iterator[str]:
        """Yield the keys in the order of their positions."""
        return self._merged(self.stored_keys(), in_steps(self.changed_keys(), position_of), position_of)

    def keys_in_order(self, skips_null: bool = False, only_live: bool = False) -> Iterator[str]:
        """Yield the keys sorted as strings. Blocks sort by length first, so this merges one run for each length.

        ``skips_null`` leaves out the registers whose one write is None, and ``only_live`` the keys that show nothing.
        """
        longest = min(len(self.blocks[-1].last), KEY_BYTES_MAX) if self.blocks else -1
        starts = [position_of("\0" * length) for length in range(longest + 2)]
        runs = [self.stored_keys(start, end, LIVE * only_live, NULL * skips_null) for start, end in pairwise(starts)]
        keys = self._merged(merge(*runs), in_steps(self.changed_keys()))
        if only_live:
            keys = (key for key in keys if _may_show(self.written.get(key, self.frozen.get(key))))
        if not skips_null:
            return keys
        return (key for key in keys if not is_null_slot(self.written.get(key, self.frozen.get(key))))

    def live_keys(self) -> Iterator[str]:
        """Yield the keys with a visible value, in the order of their positions."""
        keys = self._merged(self.stored_keys(flag=LIVE), in_steps(self.changed_keys(), position_of), position_of)
        return (key for key in keys if not self._is_changed(key) or self._shows(key))

    def notable_keys(self) -> Iterator[str]:
        """Yield the keys that may have a tombstone, a conflict or a bounded counter, in the order of positions."""
        # Entries that are still encoded are new records or single writes, which are never notable.
        layers = (self.written, self.frozen)
        changed = [key for layer in layers for key, slot in layer.items() if not isinstance(slot, bytes)]
        return self._merged(self.stored_keys(flag=NOTABLE), in_steps(changed, position_of), position_of)

    def has_live_key(self) -> bool:
        if self._live > len(self.written) + len(self.frozen):
            return True  # even if each changed key has deleted a stored one
        # Programs tend to delete their oldest keys, so a search from the newest one ends sooner.
        if any(map(self._shows, chain(reversed(self.written), reversed(self.frozen)))):
            return True
        return not all(map(self._is_changed, self.stored_keys(flag=LIVE)))

    def changed_keys(self) -> list[str]:
        """The keys for which the blocks are out of date. Some may appear twice."""
        return [*self.written, *self.frozen]

    def stored_keys(self, start: bytes = b"", end: bytes = END, flag: int = 0, without: int = 0) -> Iterator[str]:
        """Yield the stored keys with ``flag`` and ``without`` another, from position ``start`` to before ``end``."""
        while True:
            block = self._block_from(start, flag)  # by position, since the blocks may be replaced between two keys
            if block is None or block.first >= end:
                return
            keys = self.pager.cache.keys(block, self.pager.read, flag, without)
            if block.first < start or block.last >= end:
                keys = [key for key in keys if start <= position_of(key) < end]
            yield from keys
            start = block.last + b"\0"

    def _block_from(self, start: bytes, flag: int) -> Block | None:
        blocks = self.blocks
        for index in range(index_at(blocks, start), len(blocks)):
            block = blocks[index]
            has_flag = block.live if flag == LIVE else block.is_notable
            if block.last >= start and (has_flag or not flag):
                return block
        return None

    def _merged(self, stored: Iterable[str], changed: Iterable[str], order: Any = None) -> Iterator[str]:
        """Merge two sorted streams of keys, without duplicates and without the keys that were deleted."""
        for key, _ in groupby(merge(stored, changed, key=order)):
            if self.written.get(key, self.frozen.get(key, _UNKNOWN)) is not None:
                yield key

    def _is_changed(self, key: str) -> bool:
        return key in self.written or key in self.frozen

    def _shows(self, key: str) -> bool:
        return any(store.is_live() for store in stores_in(self.get(key)))

    # -- checkpoints ---------------------------------------------------------------------------------------------------

    def freeze(self) -> None:
        """Move the written entries to ``frozen``. That becomes a new dict, since a thread may be reading the old."""
        if self.written:
            self.frozen = self.frozen | self.written if self.frozen else self.written
            self.written = {}
            self._recent = {}

    def rebase(self, blocks: Sequence[Block], frozen: Layer) -> None:
        """Replace the blocks with new ones, which include the entries of ``frozen``."""
        self.blocks = blocks
        self._live = sum([block.live for block in blocks])
        if self.frozen is frozen:  # otherwise a later checkpoint has added entries that these blocks lack
            self.frozen = {}

    def copy(self) -> Paged:
        copy = Paged(self.pager, (), {})
        copy.blocks = self.blocks
        copy.frozen = self.frozen
        copy.written = {
            key: slot if slot is None or isinstance(slot, bytes) else copy_slot(slot)
            for key, slot in self.written.items()
        }
        copy._count = self._count
        copy._live = self._live
        return copy


def in_steps(keys: list[str], order: Any = None) -> Iterator[str]:
    """Sort ``keys`` in many short calls, so that other threads can run in between."""
    runs = [sorted(keys[at : at + SORTED_KEYS], key=order) for at in range(0, len(keys), SORTED_KEYS)]
    ends = [key for run in runs for key in (run[0], run[-1])]
    return chain(*runs) if ends == sorted(ends, key=order) else merge(*runs, key=order)


def _may_show(slot: Any) -> bool:
    """Whether an entry may have a visible value, given what the layers in memory have of it."""
    return slot is None or isinstance(slot, bytes) or any(store.is_live() for store in stores_in(slot))


def is_null_slot(slot: Any) -> bool:
    """Whether an entry in memory would have the flag ``NULL`` in a block."""
    if isinstance(slot, bytes):
        return flag_of_value(slot) == NULL
    is_register = type(slot) is STORES["register"]
    return is_register and [raw for _, _, raw in slot.writes] == [PACKED_NONE]


def blocks_of(children: object) -> Sequence[Block]:
    """The blocks of a map, given its children."""
    return children.blocks if type(children) is Paged else ()


def keys_in_memory(children: Any) -> list[str]:
    """The keys of a map for which it has no blocks, or only outdated ones."""
    return children.changed_keys() if type(children) is Paged else list(children)


def differing_keys(old: Any, new: Any) -> Iterator[str | None]:
    """The keys that may differ between the children of two maps, some of them twice. None marks a step of the work.

    It compares both as they are at this call, so their blocks must stay readable.
    """
    in_memory = chain(keys_in_memory(old), keys_in_memory(new))
    streams = [
        entries_in(unshared(ours.blocks, blocks_of(theirs)), ours.pager.read) if type(ours) is Paged else iter(())
        for ours, theirs in ((old, new), (new, old))
    ]
    return chain(in_memory, (None if before == now else now.key for before, now in side_by_side(*streams)))
