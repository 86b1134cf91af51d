"""Encodes the whole state of a document, for the disk and for replicas that lack too many changes.

A snapshot is ``[version, actors, counts, closed, forgets, HLC, tree]``. Equal states have equal bytes, except for the
HLC. Actors stay in the clock for ever, so they are stored compactly:

    actors  the sorted names: the length of the prefix that each shares with the previous one, if any, and the rest
    counts  the clock, in that order
    closed  for each retired actor, the number of actors since the previous retired one, and by how much its count
            exceeds the end of its log, which is usually 0

``forgets`` is true once the document has seen a ``Barrier``. ``tree`` is the
top-level map, as a list of ``[key, type, content]``.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import groupby, islice
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from gossamer.crdt.core.actors import ActorTable, check_actor
from gossamer.crdt.core.array_parts import array_header, end_of, is_large, is_long
from gossamer.crdt.core.causal import Ranks, Thaw
from gossamer.crdt.core.clock import SEQ_MAX, VectorClock
from gossamer.crdt.core.errors import InvalidBytes
from gossamer.crdt.core.hlc import HLC_MAX
from gossamer.crdt.core.value import DEPTH_MAX, sorted_keys
from gossamer.crdt.engine.retirement import Root
from gossamer.crdt.types.map import Entries, MapStore

VERSION = 2
PART_OBJECTS = 16  # objects in one part of ``write_parts``, which is 4 MiB if all are registers of the largest size
STEP_OBJECTS = 512  # encoded in one step, in about 2 ms
STEP_BYTES = 1 << 20
SORTED_KEYS = 4096  # in one step

_encode = msgspec.msgpack.Encoder().encode


class _SnapshotFields(msgspec.Struct, array_like=True):
    version: Annotated[int, Meta(ge=VERSION, le=VERSION)]
    actors: list[int | str]
    counts: list[Annotated[int, Meta(ge=0, le=SEQ_MAX)]]
    closed: list[Annotated[int, Meta(ge=0, le=SEQ_MAX)]]
    forgets: bool
    hlc: Annotated[int, Meta(ge=0, le=HLC_MAX)]
    tree: msgspec.Raw


class _ShortSnapshotFields(_SnapshotFields, array_like=True):
    """The fields of a snapshot with few top-level keys. Splitting its tree into entries at once saves one pass."""

    tree: Entries  # type: ignore[assignment]


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot whose header was decoded. ``closed`` and ``forgets`` are those of ``Root``."""

    actors: list[str]
    counts: list[int]
    closed: dict[str, int]
    forgets: bool
    hlc: int
    tree: msgspec.Raw | Entries  # not decoded or checked yet

    def clock(self) -> VectorClock:
        return VectorClock(dict(zip(self.actors, self.counts, strict=True)))

    def beyond(self, clock: Mapping[str, int], closed: Mapping[str, int]) -> dict[str, tuple[int, int]]:
        """Return the operations for which a document with this ``clock`` and these ``closed`` logs must refuse it.

        For each such actor that is the first and the last operation beyond the end of its log.
        """
        counts = dict(zip(self.actors, self.counts, strict=True))
        refused = {}
        for actor, end in closed.items():
            count = counts.get(actor, 0)
            # It is no violation if the document has those operations too, or the snapshot has a higher end.
            if count > max(end, clock.get(actor, 0), self.closed.get(actor, 0)):
                refused[actor] = (end + 1, count)
        return refused

    def thaw(self, table: ActorTable, existing: Root | None = None) -> tuple[Root, list[int]]:
        """Return the tree and the clock, with the actor numbers of ``table``.

        What equals a part of ``existing`` is not checked again. On ``InvalidBytes``, ``table`` is unchanged.
        """
        known = len(table)
        root = Root(table)
        try:
            indices = [table.intern(actor) for actor in self.actors]
            root.thaw(self.tree, Thaw(indices, self.counts, existing), DEPTH_MAX)
        except BaseException as error:
            table.forget(known)
            if isinstance(error, msgspec.MsgspecError | RecursionError | UnicodeError | OverflowError):
                raise InvalidBytes(f"malformed snapshot: {error}") from None
            raise
        root.closed = {table.intern(actor): end for actor, end in self.closed.items()}
        root.forgets = self.forgets
        clock = [0] * len(table)
        for index, count in zip(indices, self.counts, strict=True):
            clock[index] = count
        return root, clock


def read(raw: bytes | memoryview) -> Snapshot:
    """Decode the header of a snapshot. Raises ``InvalidBytes``."""
    try:
        tree = end_of(raw, 1, 6)  # after the header of the array and its six other fields
        if is_large(raw) or is_long(bytes(raw[tree : tree + 5])):
            # Even skipping a large tree would block other threads, so decode the header alone.
            parts = _decode(bytes(raw[:tree]) + _NOTHING)
            parts.tree = msgspec.Raw(memoryview(raw)[tree:])
        else:
            parts = _decode_few(raw)
        actors = _read_names(parts.actors)
    except (msgspec.MsgspecError, RecursionError, ValueError) as error:
        raise InvalidBytes(f"malformed snapshot: {error}") from None
    counts = parts.counts
    flat = parts.closed
    if len(actors) != len(counts) or len(set(actors)) < len(actors) or len(flat) % 2:
        raise InvalidBytes("snapshot has a malformed vector clock")
    closed: dict[str, int] = {}
    rank = -1
    for at in range(0, len(flat), 2):
        skipped, excess = flat[at : at + 2]
        rank += skipped + 1
        if rank >= len(actors) or excess >= counts[rank]:
            raise InvalidBytes("malformed snapshot: it lists an unknown log as closed")
        closed[actors[rank]] = counts[rank] - excess
    return Snapshot(actors, counts, closed, parts.forgets, parts.hlc, parts.tree)


def _read_names(flat: list[int | str]) -> list[str]:
    names: list[str] = []
    name = ""
    shared = 0
    for field in flat:
        if isinstance(field, int):
            shared = field
        elif 0 <= shared <= len(name):
            # Check each at once. Forged names that extend each other would otherwise take quadratic memory.
            name = check_actor(name[:shared] + field)
            names.append(name)
            shared = 0
        else:
            raise InvalidBytes("malformed snapshot: shared prefix is longer than the previous name")
    return names


def _write_names(names: list[str]) -> list[int | str]:
    flat: list[int | str] = []
    last = ""
    for name in names:
        shared = next((at for at, (a, b) in enumerate(zip(last, name, strict=False)) if a != b), len(last))
        flat += (shared, name[shared:]) if shared else (name,)
        last = name
    return flat


def write(root: Root, table: ActorTable, clock: Sequence[int], hlc: int) -> bytes:
    return _encode(_fields(root, table, clock, hlc))


def write_parts(root: Root, table: ActorTable, clock: Sequence[int], hlc: int) -> Iterator[bytes]:
    """Yield the bytes of ``write``, a few objects at a time."""
    *header, tree = _fields(root, table, clock, hlc)
    yield _encode((*header, None)).removesuffix(_NOTHING)
    yield from _map_parts(tree)


def _map_parts(entries: list[tuple[str, str, Any]]) -> Iterator[bytes]:
    yield array_header(len(entries))
    for is_map, run in groupby(entries, _is_map):
        if is_map:
            for key, kind, below in run:
                yield _encode((key, kind, None)).removesuffix(_NOTHING)
                yield from _map_parts(below)
        else:
            while part := b"".join(map(_encode, islice(run, PART_OBJECTS))):
                yield part


def _is_map(entry: tuple[str, str, Any]) -> bool:
    _, kind, _ = entry
    return kind == MapStore.kind


def write_steps(root: Root, table: ActorTable, clock: Sequence[int], hlc: int, *, live: bool) -> Iterator[bytes]:
    """Yield the bytes of ``write``, with little work for each part. An object other than a map is never divided.

    ``live``: for a hash only. It leaves out the HLC and what removals have left behind.
    """
    names = _ranks(root, table, clock)
    header = _header(root, table, names, clock, 0 if live else hlc)
    parts = [_encode((*header, None)).removesuffix(_NOTHING)]
    size = 0
    for part in _map_steps(root, names, live):
        parts.append(part or b"")
        size += len(parts[-1])
        if part is None or len(parts) >= STEP_OBJECTS or size >= STEP_BYTES:
            yield b"".join(parts)
            parts = []
            size = 0
    yield b"".join(parts)


def _map_steps(store: MapStore, names: Ranks, live: bool) -> Iterator[bytes | None]:
    """Yield one part for each object. None ends a step."""
    keys: Iterable[str]
    paged = store.paged
    if paged is not None:
        keys = paged
        count = len(paged)
        if not live:
            for key in paged.notable_keys():  # only these can have objects of several types
                count += len(store.at(key)) - 1
                yield None
    else:
        unsorted = list(store.children)
        runs = []
        count = 0
        for at in range(0, len(unsorted), SORTED_KEYS):
            runs.append(sorted_keys(unsorted[at : at + SORTED_KEYS]))
            count += sum(len(store.at(key)) for key in runs[-1])
            if len(unsorted) > STEP_OBJECTS:
                yield None
        keys = merge(*runs, key=_encode)
    if not live:
        yield array_header(count)
    for key in keys:
        for child in store.at(key):
            if live and not child.is_live():
                yield b""
            elif isinstance(child, MapStore):
                yield _encode((key, child.kind, None)).removesuffix(_NOTHING)
                yield from _map_steps(child, names, live)
            else:
                yield _encode((key, child.kind, child.freeze(names, live=live)))
    if live:
        yield _NOTHING  # in place of the count, which includes removed objects


def _fields(root: Root, table: ActorTable, clock: Sequence[int], hlc: int) -> tuple[Any, ...]:
    names = _ranks(root, table, clock)
    return *_header(root, table, names, clock, hlc), root.freeze(names, live=False)


def _header(root: Root, table: ActorTable, names: Ranks, clock: Sequence[int], hlc: int) -> tuple[Any, ...]:
    counts = [clock[table.intern(name)] for name in names.names]
    closed: list[int] = []
    last = -1
    for rank, end in sorted((names.ranks[index], end) for index, end in root.closed.items()):
        closed += (rank - last - 1, counts[rank] - end)
        last = rank
    return VERSION, _write_names(names.names), counts, closed, root.forgets, hlc


def weights(root: MapStore, unpaged: MapStore, table: ActorTable, clock: Sequence[int]) -> dict[str, dict[str, Any]]:
    """Return the figures for each key in ``Document.stats``. The bytes are only those in ``unpaged``."""
    names = _ranks(unpaged, table, clock)
    found = {}
    for key in sorted_keys(root.children):
        stores = root.at(key)
        found[key] = {
            "type": " ".join(store.kind for store in stores),
            "elements": sum(store.size() for store in stores if store.is_live()),
            "removed": sum(store.removed_count() for store in stores),
            "bytes": sum(len(_encode((key, store.kind, store.freeze(names, live=False)))) for store in unpaged.at(key)),
        }
    return found


def _ranks(root: MapStore, table: ActorTable, clock: Sequence[int]) -> Ranks:
    """Rank the actors that a snapshot names: those that have written, and those that an object only mentions."""
    counted = {index: None for index, count in enumerate(clock) if count}
    counted.update(dict.fromkeys(root.mentions()))
    return Ranks(table, list(counted))


_NOTHING = _encode(None)  # stands in for the last item of an array, where that is encoded or decoded separately
_decode = msgspec.msgpack.Decoder(_SnapshotFields).decode
_decode_few = msgspec.msgpack.Decoder(_ShortSnapshotFields).decode
