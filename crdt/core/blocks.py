"""Stores the entries of a large map in sorted, compressed blocks that are named by their hashes.

    block    [keys, flags, zlib(bodies), format], with one byte of flags and one body (``rows``) for each key

A body names its own actors, so its bytes depend on nothing around it, and a block is rewritten without decoding them.
The keys are not compressed, since most look-ups of a new key only need to learn that it is absent.

The hash of a key decides whether a block begins there. So replicas with the same entries have the same blocks, in
whatever steps they got there, and need to exchange only those that differ. Other boundaries are valid too.

Blocks of format 5 lack their number, rows and the flags ``OF_VALUE``. Their entries are converted as they are read.

Source  content-defined chunking, Muthitacharoen et al. 2001 (LBFS), applied to sorted keys as in Noms' prolly trees.
"""

import hashlib
import zlib
from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate, chain, compress, islice, pairwise
from operator import attrgetter, itemgetter, lt
from sys import getsizeof
from typing import Annotated, Literal, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.rows import PACKED_NONE, are_rows, as_general, as_row, single_values, single_write
from gossamer.crdt.core.value import pack

# The average number of entries in a block. An edit rewrites its whole block, which costs about 4 KB on disk and on a
# link, and 0.5 ms during log compaction.
BLOCK_ENTRIES = 64
BLOCK_BYTES = 128 << 10  # size of bodies; a block ends when it reaches this size
# Bodies with a larger total size are not compressed. So a reader can stop inflating at this size, which protects it
# from a decompression bomb.
COMPRESSED_BYTES_MAX = 4 << 20
DIGEST_BYTES = 16
CHANGES_TOGETHER = 1024  # changes that ``rewrite`` sorts in one call, which blocks all other threads
CACHED_MIN = 2  # blocks that a cache keeps even above its limit, enough for a record and its mark
ITEM_BYTES = 200  # what a block in a cache takes in memory besides its parts
SEPARATOR = "\ud800"  # between the keys in a cache. No key has it, since UTF-8 cannot encode a lone surrogate

LIVE = 1  # the flag of an entry that has a visible value
NOTABLE = 2  # it has a tombstone, a conflict or a bounded counter. Searches for those skip other entries
NULL = 4  # it is a register whose one write is None. So a scan skips tombstones without inflating them
EMPTY = 8  # the same with an empty list, as in the mark of a flat record. So a scan need not inflate the marks
OF_VALUE = NULL | EMPTY
_FLAGS_BY_VALUE = {PACKED_NONE: NULL, pack([]): EMPTY}

Format: TypeAlias = Literal[5, 6]
FORMAT: Format = 6

type Read = Callable[[bytes], bytes]  # returns the block with this digest
type Write = Callable[[bytes, bytes], None]  # receives the digest and the bytes of a new block
type _Entry = tuple[bytes, str, int, bytes]  # the fields of a ``BlockEntry``, which takes longer to make
_Count: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 32)]

position_of: Callable[[str], bytes] = msgspec.msgpack.Encoder().encode
"""The bytes by which a key is sorted in snapshots and blocks: shorter keys come first."""


class Block(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The metadata of a block, which is available without reading the block.

    ``first`` and ``last`` are the positions (``position_of``) of its first and last key. It has ``count`` entries, of
    which ``live`` have the flag ``LIVE``. ``is_notable`` is true if any has ``NOTABLE``. ``size`` is in bytes.
    Stored data of format 5 leaves ``format`` out.
    """

    first: bytes
    last: bytes
    count: _Count
    live: _Count
    is_notable: bool
    size: _Count
    digest: Annotated[bytes, Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
    format: Format = 5


class BlockEntry(NamedTuple):
    """The encoded objects under ``key``. An empty ``body`` stands for none."""

    position: bytes
    key: str
    flags: int = 0
    body: bytes = b""


class Contents(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """A block that was read, with its bodies still compressed."""

    keys: list[str]
    flags: bytes
    compressed: bytes
    format: Format = 5

    def entries(self) -> list[_Entry]:
        """Return the entries in the present format."""
        flags: Iterable[int] = self.flags
        bodies = _bodies_in(self.compressed)
        if self.format != FORMAT:
            flags = [flag & ~OF_VALUE | flag_of_value(body) for flag, body in zip(flags, bodies, strict=True)]
            bodies = [*map(as_row, bodies)]
        return [*zip(map(position_of, self.keys), self.keys, flags, bodies, strict=True)]


def flag_of_value(body: bytes) -> int:
    """Return ``NULL``, ``EMPTY`` or 0."""
    write = single_write(body) if body[-1:] in _FLAGS_BY_VALUE else None
    return 0 if write is None else _FLAGS_BY_VALUE.get(write.value, 0)


def flags_of_values(bodies: Sequence[bytes]) -> list[int]:
    """Like ``flag_of_value`` for each, but quicker if all are rows, or all are registers."""
    if are_rows(bodies):
        return [0] * len(bodies)
    return [_FLAGS_BY_VALUE.get(value or b"", 0) for value in single_values(bodies)]


def _bodies_in(compressed: bytes) -> list[bytes]:
    """Decompress and return the body of each key. Raises ``zlib.error`` and msgspec's errors."""
    return _decode_bodies(_inflated(compressed))


def _inflated(compressed: bytes) -> bytes:
    return zlib.decompressobj().decompress(compressed, max(COMPRESSED_BYTES_MAX, len(compressed)))


def index_at(blocks: Sequence[Block], position: bytes) -> int:
    """The index of the last block that begins at or before ``position``, or else 0."""
    return max(bisect_right(blocks, position, key=_first) - 1, 0)


def entries_in(blocks: Iterable[Block], read: Read) -> Iterator[BlockEntry]:
    for block in blocks:
        yield from decode_entries(read(block.digest))


def decode_entries(raw: bytes) -> list[BlockEntry]:
    return [*map(BlockEntry._make, _decode_contents(raw).entries())]


def encode_entries(entries: Sequence[_Entry], format: Format = FORMAT) -> bytes:
    _, keys, flags, bodies = zip(*entries, strict=True) if entries else ((), (), (), ())
    if format != FORMAT:
        flags = tuple(flag & ~OF_VALUE for flag in flags)
        bodies = tuple(map(as_general, bodies))
    packed = _encode(bodies)
    compressed = zlib.compress(packed, 1 if len(packed) <= COMPRESSED_BYTES_MAX else 0)
    return _encode((keys, bytes(flags), compressed, format) if format == FORMAT else (keys, bytes(flags), compressed))


def converted(raw: bytes, format: Format) -> tuple[Block, bytes]:
    """Return a checked block in this format, with its description."""
    entries = _decode_contents(raw).entries()
    return _encoded(entries, format)


def checked_contents(block: Block, raw: bytes) -> tuple[list[str], bytes, list[bytes]]:
    """Return the keys, flags and bodies of a peer's block as they are stored.

    Raises ``InvalidBytes`` unless ``raw`` is a block, and matches ``block``.
    """
    try:
        contents = _decode_contents(raw)
        bodies = _bodies_in(contents.compressed)
    except (msgspec.MsgspecError, zlib.error, ValueError) as error:
        raise InvalidBytes(f"malformed block: {error}") from None
    positions = [*map(position_of, contents.keys)]
    if not len(positions) == len(contents.flags) == len(bodies) > 0 or not all(map(lt, positions, positions[1:])):
        raise InvalidBytes("malformed block: keys are out of order")
    if _describe(positions[0], positions[-1], contents.flags, raw, contents.format) != block:
        raise InvalidBytes("malformed block: it is not the one that was announced")
    return contents.keys, contents.flags, bodies


def unshared(blocks: Iterable[Block], others: Iterable[Block]) -> list[Block]:
    """The ``blocks`` that are not among ``others``."""
    known = {block.digest for block in others}
    return [block for block in blocks if block.digest not in known]


def side_by_side(ours: Iterator[BlockEntry], theirs: Iterator[BlockEntry]) -> Iterator[tuple[BlockEntry, BlockEntry]]:
    """Pairs the entries of two sorted streams by key. A side that lacks the key has an entry without a body."""
    our = next(ours, None)
    their = next(theirs, None)
    while our is not None or their is not None:
        if our is not None and (their is None or our.position < their.position):
            yield our, BlockEntry(our.position, our.key)
            our = next(ours, None)
        elif their is not None and (our is None or their.position < our.position):
            yield BlockEntry(their.position, their.key), their
            their = next(theirs, None)
        else:
            assert our is not None and their is not None
            yield our, their
            our = next(ours, None)
            their = next(theirs, None)


def rewrite(
    blocks: Sequence[Block], changes: Iterable[_Entry], read: Read, write: Write, scale: int = 1
) -> list[Block]:
    """Return ``blocks`` with the sorted ``changes`` in place of their entries. Other blocks are not read.

    A map with small entries has ``scale`` times as many in a block.
    """
    builder = _BlockBuilder(read, write, BLOCK_ENTRIES * scale)
    done = 0  # the number of blocks that were kept or opened
    rest: list[_Entry] = []  # the entries of the open block that lie behind the changes so far
    for index, group in _grouped(blocks, iter(changes)):
        if index >= done:
            builder.extend(rest)
            builder.keep(blocks[done:index])
            done = index + 1
            rest = _decode_contents(read(blocks[index].digest)).entries() if blocks else []
        passed = bisect_right(rest, _position(group[-1]), key=_position)
        merged = group
        if passed:
            merged = sorted({_position(entry): entry for entry in chain(rest[:passed], group)}.values())
            del rest[:passed]
        builder.extend([*filter(_body, merged)])
    builder.extend(rest)
    builder.keep(blocks[done:])
    builder.end_block()
    return builder.blocks


def _grouped(blocks: Sequence[Block], changes: Iterator[_Entry]) -> Iterator[tuple[int, list[_Entry]]]:
    """Yield the changes in groups, each with the index of its block. A block may have several groups."""
    while some := list(islice(changes, CHANGES_TOGETHER)):
        start = 0
        while start < len(some):
            index = index_at(blocks, _position(some[start]))
            is_last = index + 1 >= len(blocks)
            end = len(some) if is_last else bisect_left(some, blocks[index + 1].first, start, key=_position)
            yield index, some[start:end]
            start = end


class _BlockBuilder:
    """Collects sorted entries, and splits them into ``blocks``."""

    def __init__(self, read: Read, write: Write, average_count: int) -> None:
        self._average_count = average_count
        self.blocks: list[Block] = []
        self._read = read
        self._write = write
        self._entries: list[_Entry] = []  # the entries of the current block
        self._size = 0  # total size of their bodies

    def keep(self, unchanged: Sequence[Block]) -> None:
        if unchanged:
            self.end_block()
            self.blocks += unchanged

    def extend(self, entries: list[_Entry]) -> None:
        hashes = map(zlib.crc32, map(_position, entries))
        starts = [at for at, hashed in enumerate(hashes) if not hashed % self._average_count]
        if entries and starts[:1] != [0] and not self._entries and self.blocks:
            # The key that began this block was deleted, so the block before it continues.
            self._entries = _decode_contents(self._read(self.blocks.pop().digest)).entries()
            self._size = _size_of_bodies(self._entries)
        self._continue(entries[: starts[0]] if starts else entries)
        for start, end in pairwise([*starts, len(entries)]):
            self.end_block()
            self._continue(entries[start:end])

    def _continue(self, entries: list[_Entry]) -> None:
        """Add entries among which no key begins a block."""
        size = _size_of_bodies(entries)
        if self._size + size <= BLOCK_BYTES:
            self._entries += entries
            self._size += size
            return
        for entry in entries:
            if self._size >= BLOCK_BYTES:
                self.end_block()
            self._entries.append(entry)
            self._size += len(_body(entry))

    def end_block(self) -> None:
        """End the current block, if it has entries."""
        if not self._entries:
            return
        block, raw = _encoded(self._entries, FORMAT)
        self._write(block.digest, raw)
        self.blocks.append(block)
        self._entries = []
        self._size = 0


def _size_of_bodies(entries: list[_Entry]) -> int:
    return sum(map(len, map(_body, entries)))


def _encoded(entries: list[_Entry], format: Format) -> tuple[Block, bytes]:
    raw = encode_entries(entries, format)
    return _describe(_position(entries[0]), _position(entries[-1]), bytes(map(_flags, entries)), raw, format), raw


def _describe(first: bytes, last: bytes, flags: bytes, raw: bytes, format: Format) -> Block:
    live = sum([flags.count(flag) for flag in set(flags) if flag & LIVE])
    is_notable = any(flag & NOTABLE for flag in set(flags))
    digest = hashlib.sha256(raw).digest()[:DIGEST_BYTES]
    return Block(first, last, len(flags), live, is_notable, len(raw), digest, format)


class _Cached(NamedTuple):
    """A block in a cache. Its keys are one string, and so are its bodies, which saves over a third of the memory."""

    keys: str  # with a ``SEPARATOR`` before and after each
    flags: bytes
    bodies: bytes  # compressed until the first is needed
    starts: Sequence[int] = ()  # from then on: where each body starts, and where the last one ends


class BlockCache:
    """Keeps about ``bytes_max`` of decoded blocks. Beyond that, the least recently used are dropped.

    A program may read a space from another thread, and there is no lock. So an item may be evicted between any two
    statements, which is why ``KeyError`` is tolerated.
    """

    def __init__(self, bytes_max: int = 0) -> None:
        self.size = 0
        self.resident: Mapping[bytes, bytes] = {}  # blocks by digest that are not read again, and never dropped
        self._bytes_max = bytes_max
        self._items: OrderedDict[bytes, _Cached] = OrderedDict()  # by digest

    def keys(self, block: Block, read: Read, flag: int = 0, without: int = 0) -> list[str]:
        """Return the keys of a block that have ``flag``, and lack the flag ``without``."""
        cached = self._get(block.digest, read)
        keys = cached.keys.split(SEPARATOR)[1:-1]
        if block.format != FORMAT:
            if flag & OF_VALUE:  # format 5 neither uses nor checks these flags
                return []
            without &= ~OF_VALUE
        wanted = {flags for flags in set(cached.flags) if flags & (flag | without) == flag}
        return keys if wanted.issuperset(cached.flags) else [*compress(keys, map(wanted.__contains__, cached.flags))]

    def present(self, block: Block, read: Read, keys: Iterable[str]) -> list[str]:
        """Return those of ``keys`` that the block has. It is not inflated."""
        stored = self._get(block.digest, read).keys
        return [key for key in keys if SEPARATOR + key + SEPARATOR in stored]

    def body(self, block: Block, read: Read, key: str) -> bytes | None:
        """Return the body of ``key``, or None if the block lacks it."""
        keys, flags, bodies, starts = self._get(block.digest, read)
        found = keys.find(SEPARATOR + key + SEPARATOR)
        if found < 0:
            return None
        if not starts:
            inflated = _bodies_in(bodies)
            bodies = b"".join(inflated)
            starts = array("I", accumulate(map(len, inflated), initial=0))
            self._put(block.digest, _Cached(keys, flags, bodies, starts))
        at = keys.count(SEPARATOR, 0, found)
        body = bodies[starts[at] : starts[at + 1]]
        return body if block.format == FORMAT else as_row(body)

    def bodies(self, block: Block, read: Read) -> Iterator[tuple[str, bytes]]:
        """Return each key of a block with its body. It stays compressed, so a scan takes little of the cache."""
        keys, _, bodies, starts = self._get(block.digest, read)
        each = [bodies[start:end] for start, end in pairwise(starts)] if starts else _bodies_in(bodies)
        return zip(keys.split(SEPARATOR)[1:-1], each if block.format == FORMAT else map(as_row, each), strict=True)

    def _get(self, digest: bytes, read: Read) -> _Cached:
        try:
            self._items.move_to_end(digest)
            return self._items[digest]
        except KeyError:
            pass
        contents = _decode_contents(self.resident.get(digest) or read(digest))
        cached = _Cached(SEPARATOR.join(["", *contents.keys, ""]), contents.flags, contents.compressed)
        self._put(digest, cached)
        return cached

    def _put(self, digest: bytes, cached: _Cached) -> None:
        replaced = self._items.pop(digest, None)
        if replaced is not None:
            self.size -= _size_of(replaced)
        if self._items.setdefault(digest, cached) is cached:
            self.size += _size_of(cached)
        with suppress(KeyError):
            while self.size > self._bytes_max and len(self._items) > CACHED_MIN:
                _, dropped = self._items.popitem(last=False)
                self.size -= _size_of(dropped)


def _size_of(cached: _Cached) -> int:
    return ITEM_BYTES + sum(map(getsizeof, cached))


_first = attrgetter("first")
_position: Callable[[_Entry], bytes] = itemgetter(0)
_flags: Callable[[_Entry], int] = itemgetter(2)
_body: Callable[[_Entry], bytes] = itemgetter(3)
_encode = msgspec.msgpack.Encoder().encode
_decode_contents = msgspec.msgpack.Decoder(Contents).decode
_decode_bodies = msgspec.msgpack.Decoder(list[bytes]).decode
