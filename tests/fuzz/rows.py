"""Rows, blocks and creations: refused, or equal to the ordinary objects and writes that they stand for."""

from __future__ import annotations

import functools
import zlib
from dataclasses import dataclass, field
from typing import Annotated, Any
from unittest import mock

import msgspec

from gossamer.crdt import Change, Counter, CrdtError, Document, Text
from gossamer.crdt.core.blocks import LIVE, NOTABLE, Block, converted, entries_in, position_of
from gossamer.crdt.core.marks import RECORDS, TABLE_MARKS
from gossamer.crdt.core.value import pack
from gossamer.crdt.engine import paging, transaction
from gossamer.crdt.engine.entries import EntryEncoder
from gossamer.crdt.engine.new_entries import created_in
from gossamer.crdt.engine.paging import Checkpoint, MapPath
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.reading import ABSENT, StoredRecord, ids_in
from gossamer.mesh.state.replica.joining.chunks import digest_of
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from tests.laws import require_sound

TABLE = ("t",)
MARKS = (TABLE_MARKS + "t", RECORDS)
NOW_MS = 1_800_000_000_000

_encode = msgspec.msgpack.encode
_decode_inflated = msgspec.msgpack.Decoder(tuple[list[str], bytes, list[bytes], int]).decode
_decode_stored = msgspec.msgpack.Decoder(tuple[list[str], bytes]).decode


@dataclass
class Sale:
    till: str
    price: float | None = None
    tags: list[str] = field(default_factory=list)
    extra: Any = None


def _sales(first: int, count: int) -> dict[str, Sale]:
    extras = (None, b"\0", {"b": [1], "a": 2.0}, -(1 << 40))
    return {str(n): Sale("xé"[n % 2], n / 2, ["a", "b"][: n % 3], extras[n % 4]) for n in range(first, first + count)}


@dataclass
class Basket:
    best: Sale
    sales: list[Sale]
    tags: set[str]
    visits: Annotated[int, Counter]
    note: Annotated[str, Text]


def _baskets(first: int, count: int, sales_count: int) -> dict[str, Basket]:
    sales = [*_sales(1, sales_count).values()]
    return {str(n): Basket(Sale("x", tags=["a"]), sales, {"a", "b"}, n, "né") for n in range(first, first + count)}


def _writer(actor: str, log: list[Change]) -> Document:
    doc = Document(actor, lambda: NOW_MS + len(log), log.append)
    doc.may_pack = True
    return doc


@functools.cache
def reached() -> tuple[Snapshot, tuple[bytes, ...]]:
    """A table in blocks, with edits by a second writer, a conflict and a tombstone; and the creations that follow."""
    log: list[Change] = []
    ann = _writer("ann", log)
    bob = _writer("bob", log)
    ann.table("t", Sale).update(_sales(0, 8))
    ann.table("t", Basket).update(_baskets(8, 2, 2))
    bob.apply(list(log))
    for doc, id in ((ann, "1"), (bob, "1"), (bob, "2")):
        with doc.table("t", Sale).edit(id) as sale:
            sale.till = doc.actor
    del ann.table("t", Sale)["3"]
    ann.apply([change for change in log if change.actor == "bob"])

    copy = Document.load(ann.snapshot(), actor="copy")
    blocks: dict[bytes, bytes] = {}
    paged_min = paging.PAGED_MIN
    paging.PAGED_MIN = 1
    try:
        checkpoint = Checkpoint(copy)
    finally:
        paging.PAGED_MIN = paged_min
    maps = checkpoint.encode_maps(blocks.__getitem__, blocks.__setitem__)
    assert checkpoint.unpaged is not None and maps.keys() >= {TABLE, MARKS}

    written = len(log)
    # Items are named by sequence numbers, which stay right only in the first of these changes.
    for first, count, sales_count in ((40, 2, 2), (42, 1, 0)):
        ann.table("t", Basket).update(_baskets(first, count, sales_count))
    for first, count in ((10, 1), (11, 3), (20, 6)):
        ann.table("t", Sale).update(_sales(first, count))
    ann.table("other", Sale).update(_sales(0, 2))
    with mock.patch.object(transaction, "PARTS_OPS_MIN", 0), ann.transaction():
        sales = ann.table("t", Sale)
        sales.update(_sales(30, 3))
        del sales["31"], sales["2"]
        sales.update(_sales(32, 2))
        ann.table("other", Sale).update(_sales(2, 2))
    assert all(map(_creates, log[written:]))
    # Each is given the first free sequence number, so that it applies without the others.
    seq = log[written].seq
    later = [_encode((1, "ann", seq, change.hlc, msgspec.Raw(change.item()))) for change in log[written:]]
    return Snapshot("main", {}, checkpoint.unpaged, maps=maps, blocks=blocks), tuple(later)


def _creates(change: Change) -> bool:
    """Whether a replica may store its records without building their objects."""
    return change.is_packed or created_in(change.ops) is not None


def _document(replaced: dict[MapPath, tuple[Block, bytes]]) -> Document:
    """The state that was ``reached``, with one block in place of each of these maps."""
    snapshot, _ = reached()
    maps = {**snapshot.maps, **{path: [described] for path, (described, _) in replaced.items()}}
    blocks = {**snapshot.blocks, **{described.digest: raw for described, raw in replaced.values()}}
    return Snapshot("main", {}, snapshot.state, maps=maps, blocks=blocks).document("observer", clock_ms=lambda: NOW_MS)


def _records(doc: Document) -> dict[str, bytes]:
    """The records, which the quick way and the general way must read alike."""
    ids = list(ids_in(doc, "t"))
    general = [StoredRecord(doc, "t", id).value for id in ids]
    quick = plain_records(doc, "t", ids)
    found = [
        {id: pack(plain) for id, plain in zip(ids, plains, strict=True) if plain is not ABSENT}
        for plains in (general, quick)
    ]
    assert found[0] == found[1]
    return found[0]


def _require_same(doc: Document, twin: Document) -> None:
    assert doc.digest() == twin.digest()
    assert pack(doc.value) == pack(twin.value)
    assert _records(doc) == _records(twin)


def _check(path: MapPath, described: Block, raw: bytes) -> None:
    paging.check_blocks({path: [described]}, dict(_document({}).clock), lambda digest: raw)


def _require_usable(path: MapPath, described: Block, raw: bytes) -> None:
    """A block that passes its check can be read, and be passed on in either format."""
    try:
        _check(path, described, raw)
    except CrdtError:
        return
    doc = _document({path: (described, raw)})
    objects = Document.load(doc.snapshot(), actor="objects")
    require_sound(objects)
    _require_same(doc, objects)
    for format in (5, 6):
        other = converted(raw, format)
        _check(path, *other)
        _require_same(_document({path: other}), objects)


def block(raw: bytes) -> None:
    """A block of records or marks. Compression would hide its structure from a fuzzer, so it may also be inflated."""
    format = 6
    try:
        keys, flags, bodies, format = _decode_inflated(raw)
        raw = _encode((keys, flags, zlib.compress(_encode(bodies)), format))
    except msgspec.MsgspecError, ValueError, RecursionError:
        try:
            keys, flags = _decode_stored(_encode(msgspec.msgpack.decode(raw, type=list[msgspec.Raw])[:2]))
        except msgspec.MsgspecError, ValueError, RecursionError:
            keys, flags = [], b""
    first, last = (position_of(keys[0]), position_of(keys[-1])) if keys else (b"", b"")
    live = sum(flag & LIVE for flag in flags)
    is_notable = any(flag & NOTABLE for flag in flags)
    described = Block(first, last, len(keys), live, is_notable, len(raw), digest_of(raw), 5 if format == 5 else 6)
    for path in (TABLE, MARKS):
        _require_usable(path, described, raw)


def row(raw: bytes) -> None:
    """The body of a flat record between two honest ones, and that of a nested record."""
    honest = rows()[0]
    block(_encode((["0", "1", "2", "8"], bytes([LIVE] * 4), [honest, raw, honest, raw], 6)))


def creations(raw: bytes) -> None:
    """A change that creates records: the same as its operations one by one, whether the table is in blocks or not."""
    try:
        change = Change.decode(raw)
    except CrdtError:
        return
    assert Change.decode(change.encode()) == change
    if not _creates(change):
        return
    item = (change.what.deps, change.what.step, [*change.ops], change.names)
    spelled_out = Change.decode(_encode((1, change.actor, change.seq, change.hlc, item)))
    assert spelled_out.count == change.count
    paged = _document({})
    unpaged = Document.load(paged.snapshot(), actor="unpaged")
    twin = Document.load(paged.snapshot(), actor="twin")
    refusals = set()
    for doc, given in ((paged, change), (unpaged, change), (twin, spelled_out)):
        try:
            doc.apply([given], events=False)
            refusals.add(None)
        except CrdtError as error:
            refusals.add(type(error))
    assert len(refusals) == 1
    require_sound(twin)
    _require_same(paged, twin)
    _require_same(unpaged, twin)
    blocks = dict(reached()[0].blocks)
    maps = Checkpoint(paged).encode_maps(blocks.__getitem__, blocks.__setitem__)
    paging.check_blocks(maps, dict(paged.clock), blocks.__getitem__)
    encoder = EntryEncoder(paged.actors)
    for entry in entries_in(paging.blocks_in(maps), blocks.__getitem__):
        assert entry == encoder.encode(entry.key, paged.pager.decode(entry.body))


def blocks() -> list[bytes]:
    """Those that were ``reached``, as they are stored, and inflated in both formats."""
    stored = list(reached()[0].blocks.values())
    inflated = []
    for raw in stored:
        for format in (5, 6):
            keys, flags, compressed, *_ = msgspec.msgpack.decode(converted(raw, format)[1])
            inflated.append(_encode((keys, flags, msgspec.Raw(zlib.decompress(compressed)), format)))
    return stored + inflated


@functools.cache
def rows() -> list[bytes]:
    """The bodies of the records. The first is a row."""
    snapshot, _ = reached()
    return [entry.body for entry in entries_in(snapshot.maps[TABLE], snapshot.blocks.__getitem__)]
