"""Encodes and decodes the state of a document: ``[version, actors, counts, closed, forgets, HLC, tree]``. Equal states
have equal bytes, except for the HLC.

``actors`` are sorted names, each as how many characters it shares with the one before, if any, and the rest. ``closed``
are retired actors, each as how many others lie between it and the one before, and how many operations were counted
past the end of its log, mostly 0. So a past actor costs what its name does not share with its neighbour's, and 4 bytes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import merge
from itertools import groupby, islice
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from crdt.core.actors import ActorTable, check_actor
from crdt.core.array_parts import array_header, end_of, is_large, is_long
from crdt.core.causal import Ranks, Thaw
from crdt.core.clock import SEQ_MAX, VectorClock
from crdt.core.errors import InvalidBytes
from crdt.core.hlc import HLC_MAX
from crdt.core.value import DEPTH_MAX, sorted_keys
from crdt.engine.retirement import Root
from crdt.types.map import Entries, MapStore

VERSION = 2
PART_OBJECTS = 16  # 4 MiB of the largest registers
STEP_OBJECTS = 512  # encoded in one step, in about 2 ms
STEP_BYTES = 1 << 20
SORTED_KEYS = 4096  # in one step

_encode = msgspec.msgpack.Encoder().encode


class _Parts(msgspec.Struct, array_like=True):
    version: Annotated[int, Meta(ge=VERSION, le=VERSION)]
    actors: list[int | str]
    counts: list[Annotated[int, Meta(ge=0, le=SEQ_MAX)]]
    closed: list[Annotated[int, Meta(ge=0, le=SEQ_MAX)]]
    forgets: bool
    hlc: Annotated[int, Meta(ge=0, le=HLC_MAX)]
    tree: msgspec.Raw


class _PartsOfFew(_Parts, array_like=True):
    """The same, with the entries of a short tree: what is in there may be long, and is gone through once less."""

    tree: Entries  # type: ignore[assignment]


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A document's whole state under its clock. ``closed``: where the logs of retired actors end. ``forgets``: whether
    a mark was seen (``retirement``)."""

    actors: list[str]
    counts: list[int]
    closed: dict[str, int]
    forgets: bool
    hlc: int
    tree: msgspec.Raw | Entries  # not looked into yet

    def clock(self) -> VectorClock:
        """The clock it was taken at."""
        return VectorClock(dict(zip(self.actors, self.counts, strict=True)))

    def beyond(self, clock: Mapping[str, int], closed: Mapping[str, int]) -> dict[str, tuple[int, int]]:
        """What it has of closed logs beyond their ends, by actor the first and last operation; but for what a document
        of this ``clock`` has taken in already."""
        counts = dict(zip(self.actors, self.counts, strict=True))
        return {
            actor: (end + 1, count)
            for actor, end in closed.items()
            if (count := counts.get(actor, 0)) > max(end, clock.get(actor, 0), self.closed.get(actor, 0))
        }

    def thaw(self, table: ActorTable, here: Root | None = None) -> tuple[Root, list[int]]:
        """The tree and its clock by actor number, in the numbers of ``table``. What is ``here`` is not checked again.
        Raises ``InvalidBytes``; then ``table`` is as it was."""
        known = len(table)
        root = Root(table)
        try:
            indices = [table.intern(actor) for actor in self.actors]
            root.thaw(self.tree, Thaw(indices, self.counts, here), DEPTH_MAX)
        except BaseException as wrong:
            table.forget(known)
            if isinstance(wrong, msgspec.MsgspecError | RecursionError | UnicodeError | OverflowError):
                raise InvalidBytes(f"bytes that are no snapshot: {wrong}") from None
            raise
        root.closed = {table.intern(actor): end for actor, end in self.closed.items()}
        root.forgets = self.forgets
        clock = [0] * len(table)
        for index, count in zip(indices, self.counts, strict=True):
            clock[index] = count
        return root, clock


def read(raw: bytes | memoryview) -> Snapshot:
    """The outside of a snapshot. Raises ``InvalidBytes``."""
    try:
        tree = end_of(raw, 1, 6)  # after the header of the array and its six other fields
        if is_large(raw) or is_long(bytes(raw[tree : tree + 5])):  # then it is not gone through here
            parts = _decode(bytes(raw[:tree]) + _NOTHING)
            parts.tree = msgspec.Raw(memoryview(raw)[tree:])
        else:
            parts = _decode_few(raw)
        actors = _read_names(parts.actors)
    except (msgspec.MsgspecError, RecursionError, ValueError) as wrong:
        raise InvalidBytes(f"bytes that are no snapshot: {wrong}") from None
    counts, flat = parts.counts, parts.closed
    if len(actors) != len(counts) or len(set(actors)) < len(actors) or len(flat) % 2:
        raise InvalidBytes("a snapshot whose clock is in disorder")
    closed: dict[str, int] = {}
    place = -1
    for at in range(0, len(flat), 2):
        place += flat[at] + 1
        if place >= len(actors) or flat[at + 1] >= counts[place]:
            raise InvalidBytes("a closed log that is not there")
        closed[actors[place]] = counts[place] - flat[at + 1]
    return Snapshot(actors, counts, closed, parts.forgets, parts.hlc, parts.tree)


def _read_names(flat: list[int | str]) -> list[str]:
    names: list[str] = []
    name, shared = "", 0
    for each in flat:
        if type(each) is int:
            shared = each
        elif 0 <= shared <= len(name):
            name = check_actor(name[:shared] + each)  # type: ignore[operator]  # at once: each may be longer than the last
            names.append(name)
            shared = 0
        else:
            raise InvalidBytes("a name that shares more than there is")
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
    """The snapshot of a document."""
    return _encode(_fields(root, table, clock, hlc))


def write_parts(root: Root, table: ActorTable, clock: Sequence[int], hlc: int) -> Iterator[bytes]:
    """The same bytes, a few objects at a time."""
    *outside, tree = _fields(root, table, clock, hlc)
    yield _encode((*outside, None)).removesuffix(_NOTHING)
    yield from _map_parts(tree)


def _map_parts(entries: list[tuple[str, str, Any]]) -> Iterator[bytes]:
    yield array_header(len(entries))
    for is_map, run in groupby(entries, lambda entry: entry[1] == MapStore.kind):
        if is_map:
            for key, kind, below in run:
                yield _encode((key, kind, None)).removesuffix(_NOTHING)
                yield from _map_parts(below)
        else:
            while part := b"".join(map(_encode, islice(run, PART_OBJECTS))):
                yield part


def write_steps(root: Root, table: ActorTable, clock: Sequence[int], hlc: int, *, live: bool) -> Iterator[bytes]:
    """The same bytes, with little work between two parts. Only maps are divided: any other object is one step.

    ``live``: for a hash only. It leaves out the HLC and what removals have left behind.
    """
    names = _names(root, table, clock)
    parts = [_encode((*_outside(root, table, names, clock, 0 if live else hlc), None)).removesuffix(_NOTHING)]
    size = 0
    for part in _map_steps(root, names, live):
        parts.append(part or b"")
        size += len(parts[-1])
        if part is None or len(parts) >= STEP_OBJECTS or size >= STEP_BYTES:
            yield b"".join(parts)
            parts, size = [], 0
    yield b"".join(parts)


def _map_steps(store: MapStore, names: Ranks, live: bool) -> Iterator[bytes | None]:
    """One part for each object. ``None`` ends a step."""
    keys: Iterable[str]
    if (paged := store.paged) is not None:
        keys, count = paged, len(paged)
        for key in () if live else paged.notable_keys():  # only these can have objects of several types
            count += len(store.at(key)) - 1
            yield None
    else:
        unsorted, runs, count = list(store.children), [], 0
        for at in range(0, len(unsorted), SORTED_KEYS):
            runs.append(sorted_keys(unsorted[at : at + SORTED_KEYS]))
            count += sum(len(store.at(key)) for key in runs[-1])
            if len(unsorted) > STEP_OBJECTS:
                yield None
        keys = merge(*runs, key=_encode)
    if not live:
        yield array_header(count)
    for key in keys:
        for each in store.at(key):
            if live and not each.is_live():
                yield b""
            elif isinstance(each, MapStore):
                yield _encode((key, each.kind, None)).removesuffix(_NOTHING)
                yield from _map_steps(each, names, live)
            else:
                yield _encode((key, each.kind, each.freeze(names, live=live)))
    if live:
        yield _NOTHING  # in place of the count, which includes removed objects


def _fields(root: Root, table: ActorTable, clock: Sequence[int], hlc: int) -> tuple[Any, ...]:
    names = _names(root, table, clock)
    return *_outside(root, table, names, clock, hlc), root.freeze(names, live=False)


def _outside(root: Root, table: ActorTable, names: Ranks, clock: Sequence[int], hlc: int) -> tuple[Any, ...]:
    counts = [clock[table.intern(name)] for name in names.names]
    closed: list[int] = []
    last = -1
    for place, end in sorted((names.ranks[index], end) for index, end in root.closed.items()):
        closed += (place - last - 1, counts[place] - end)
        last = place
    return VERSION, _write_names(names.names), counts, closed, root.forgets, hlc


def weights(root: MapStore, trunk: MapStore, table: ActorTable, clock: Sequence[int]) -> dict[str, dict[str, Any]]:
    """By key: types under it, elements that show, removed ones that are kept, and bytes in a snapshot of ``trunk``."""
    names = _names(trunk, table, clock)
    found = {}
    for key in sorted_keys(root.children):
        stores = root.at(key)
        found[key] = {
            "type": " ".join(store.kind for store in stores),
            "elements": sum(store.size() for store in stores if store.is_live()),
            "removed": sum(store.removed_count() for store in stores),
            "bytes": sum(len(_encode((key, store.kind, store.freeze(names, live=False)))) for store in trunk.at(key)),
        }
    return found


def _names(root: MapStore, table: ActorTable, clock: Sequence[int]) -> Ranks:
    counted = {index: None for index, count in enumerate(clock) if count}
    counted.update(dict.fromkeys(root.mentions()))
    return Ranks(table, list(counted))


_NOTHING = _encode(None)
_decode = msgspec.msgpack.Decoder(_Parts).decode
_decode_few = msgspec.msgpack.Decoder(_PartsOfFew).decode
