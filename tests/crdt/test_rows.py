"""Rows and packed creations equal the same writes made one by one. Those of peers are checked."""

from dataclasses import dataclass, field
from random import Random
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Change, Document, InvalidBytes, InvalidValue, Range
from gossamer.crdt.core import blocks, rows
from gossamer.crdt.core.blocks import BlockEntry, converted, entries_in, rewrite
from gossamer.crdt.core.errors import CrdtError
from gossamer.crdt.engine import paging
from gossamer.crdt.engine.paging import Checkpoint
from gossamer.crdt.tables.reading import ids_in
from gossamer.crdt.tables.row_deletes import delete_rows
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.transport.spool import Spool

pytestmark = pytest.mark.usefixtures("small_blocks")

SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 200))]
START_MS = 1_800_000_000_000


@dataclass
class Sale:
    till: str
    at: int
    price: float | None


class TaggedSale(pydantic.BaseModel):
    till: str
    tags: list[str]
    at: int
    price: float | None
    codes: list[int] | None


class LooseSale(msgspec.Struct):
    till: str
    at: int
    price: float | None
    extra: Any


@dataclass
class Anything:
    first: Any
    items: list[Any] | None = None
    last: Any = None
    more: list[Any] = field(default_factory=list)


def random_sale(rng, model):
    values = {
        "till": rng.choice("xé"),
        "at": rng.randrange(9),
        "price": rng.choice([None, 1.5]),
        "tags": rng.choice([[], ["a"], ["b", "a"]]),
        "codes": rng.choice([None, [], [1, 2]]),
        "extra": rng.choice([None, b"\0", [], {"b": [1], "a": 2.0}]),
    }
    return model(**{name: values[name] for name in model.__annotations__})


def spelled_out(change):
    """The change as 0.5 would encode it."""
    item = (change.what.deps, change.what.step, [*change.ops], change.names)
    return Change.decode(msgspec.msgpack.encode((1, change.actor, change.seq, change.hlc, item)))


def packing_document(name, log, disk):
    doc = Document(name, lambda: START_MS + len(log), log.append, keep_history=False)
    doc.may_pack = True
    doc.pager.read = disk.__getitem__
    return doc


def in_blocks(doc, disk):
    snapshot = Snapshot("main", {}, b"").with_state_of(doc, Spool)
    disk.update(snapshot.blocks)
    return snapshot


def compact(doc, disk):
    checkpoint = Checkpoint(doc)
    checkpoint.rebase(doc, checkpoint.encode_maps(disk.__getitem__, disk.__setitem__))


def history(seed):
    """Three replicas with rows, each beside a twin that gets the same operations spelled out, and has only objects."""
    rng, disk, log, pending = Random(seed), {}, [], {}
    model = [Sale, TaggedSale, LooseSale][seed % 3]
    docs = [packing_document(name, log, disk) for name in "abc"]
    twins = {doc: Document(f"twin of {doc.actor}") for doc in docs}
    for _ in range(90):
        doc = rng.choice(docs)
        table = doc.table("t", model, index="at")
        ids = list(table)
        written = len(log)
        act = rng.randrange(9)
        if act < 2:
            first = rng.randrange(120)
            table.update({str(n): random_sale(rng, model) for n in range(first, first + rng.randint(1, 12))})
        elif act == 2 and ids:
            with table.edit(rng.choice(ids[:8])) as sale:
                sale.at += 1
                if model is TaggedSale and rng.random() < 0.5:
                    sale.tags = rng.choice([[], [*sale.tags, "z"]])
                    sale.codes = rng.choice([None, [], [3]])
        elif act == 3 and ids:
            del table[rng.choice(ids[:8])]
        elif act == 4 and ids:
            with pytest.raises(ZeroDivisionError), doc.transaction():
                del table[rng.choice(ids)]
                _ = 1 / 0
        elif act == 5 and ids:
            delete_rows(doc, "t", ids[rng.randrange(len(ids)) :][:5], leaves_marks=rng.random() < 0.5)
        elif act == 6:
            changes = log[: rng.randint(0, len(log))]
            events = doc.apply([Change.decode(change.encode()) for change in changes])
            # Applying may write. The twin gets that write at once, or it would make the same one under its own name.
            assert events == twins[doc].apply(map(spelled_out, changes + log[written:]))
        elif doc in pending:
            checkpoint = pending.pop(doc)
            checkpoint.rebase(doc, checkpoint.encode_maps(disk.__getitem__, disk.__setitem__))
            list(checkpoint.release(doc))
        else:
            pending[doc] = Checkpoint(doc)
        twins[doc].apply(map(spelled_out, log[written:]))
        assert doc.digest() == twins[doc].digest()
    assert any(change.is_packed for change in log)
    return docs, model, log, disk


def stored(doc, model):
    table = doc.table("t", model, index="at", strict=False)
    return doc.digest(), doc.value, doc.conflicts(), list(table.items()), [*map(table.changed, table)], table.invalid()


@pytest.mark.parametrize("seed", SEEDS)
def test_rows_equal_single_writes(seed):
    docs, model, log, disk = history(seed)
    plain = Document("plain")
    plain.apply(map(spelled_out, log))
    first, second, third = [in_blocks(doc, disk) for doc in docs]
    joined = first.joined(second, Spool, disk.__getitem__).joined(third, Spool, disk.__getitem__)
    joined = joined.document("joined", disk.__getitem__)
    assert stored(joined, model) == stored(plain, model)
    for doc in 2 * docs:  # the first round may write: two replicas have made a list of the same value
        doc.apply([Change.decode(change.encode()) for change in log])
    for doc in (plain, joined):
        doc.apply(map(spelled_out, log))
    expected = in_blocks(Document.load(plain.snapshot(), "copy"), disk).maps
    paging.check_blocks(expected, plain.clock, disk.__getitem__)
    for doc in (*docs, joined):
        assert in_blocks(doc, disk).maps == expected
        assert stored(doc, model) == stored(plain, model)
        table = doc.table("t", model, index="at", strict=False)
        fitting = table.keys() - table.invalid().keys()
        wanted = {id: table[id] for id in fitting if 2 <= table[id].at < 6 and table[id].till == "x"}
        assert table.select({"at": Range(2, 6), "till": "x"}) == wanted


SCALARS = (
    st.none() | st.booleans() | st.integers(-(1 << 63), 1 << 63) | st.floats(allow_nan=False) | st.text(max_size=3)
)
VALUES = st.recursive(
    SCALARS, lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from("ba"), inner), max_leaves=3
)
LISTS = st.lists(VALUES, max_size=2)


@given(st.lists(st.builds(Anything, VALUES, st.none() | LISTS, VALUES, LISTS), min_size=1, max_size=6))
def test_records_are_created_by_the_operations_of_the_general_way(records):
    packed, single, general = [], [], []
    by_id = {str(number): record for number, record in enumerate(records)}
    packing_document("ann", packed, {}).table("t", Anything).update(by_id)
    Document("ann", on_change=single.append).table("t", Anything).update(by_id)
    doc = Document("ann", on_change=general.append)
    doc.check_op = lambda op: None  # so it writes each operation by itself
    for id, record in by_id.items():
        with doc.transaction():
            doc.table("t", Anything)[id] = record
    assert [change.encode() for change in single] == [change.encode() for change in general]
    (change,) = packed
    assert list(Change.decode(change.encode()).ops) == list(change.ops) == [op for it in general for op in it.ops]
    assert change.count == sum(it.count for it in general)


def test_a_load_replaces_a_record_that_a_callback_has_written_meanwhile():
    def on_change(change):
        if change.seq == 1:
            doc.table("t", LooseSale)["2"] = LooseSale("callback", 0, None, "stays")

    doc = Document("ann", on_change=on_change)
    doc.table("t", Sale).update({id: Sale("load", 1, None) for id in "123"})
    assert doc.table("t", LooseSale)["2"] == LooseSale("load", 1, None, "stays")


def test_a_load_is_split_by_bytes_and_keeps_its_order():
    log = []
    doc = packing_document("ann", log, {})
    records = {f"{n:03}": Sale("x" * (70_000 if n == 50 else 5000), n, None) for n in range(100)}
    records["an id that is too long for a row" * 8] = Sale("x", 0, None)
    doc.table("t", Sale).update(records)
    assert list(dict.fromkeys(op.path[1] for change in log for op in change.ops if op.path[0] == "t")) == list(records)
    assert 8 <= len(log) < 20 and max(change.size for change in log) < 80_000
    other = Document("ben")
    other.apply([Change.decode(change.encode()) for change in log])
    assert dict(other.table("t", Sale)) == records


@pytest.mark.parametrize("wrong", [Sale("\ud800", 1, None), Sale("x", 1 << 64, None), Sale("x", 1, float("nan"))])
def test_one_invalid_record_stops_a_load_before_its_first_write(wrong):
    log = []
    records = {str(n): Sale("x", n, None) for n in range(600)} | {"last": wrong}
    with pytest.raises(InvalidValue, match="last"):
        packing_document("ann", log, {}).table("t", Sale).update(records)
    assert not log


def test_a_scan_decodes_no_tombstone(monkeypatch):
    disk = {}
    doc = packing_document("ann", [], disk)
    table = doc.table("t", Sale)
    table.update({f"{n:03}": Sale("x", n, None) for n in range(100)})
    for n in range(97):
        del table[f"{n:03}"]
        if n == 60:
            compact(doc, disk)
    monkeypatch.setattr("gossamer.crdt.core.blocks.zlib", None)
    assert list(ids_in(doc, "t")) == ["097", "098", "099"]


@pytest.mark.parametrize("seed", SEEDS)
def test_blocks_of_format_5_read_and_convert_like_rows(seed):
    (doc, *_), model, _, disk = history(seed)
    new = in_blocks(doc, disk)
    old_maps = {}
    for path, found in new.maps.items():
        pairs = [converted(disk[block.digest], 5) for block in found]
        disk.update({block.digest: raw for block, raw in pairs})
        old_maps[path] = [block for block, _ in pairs]
        assert [converted(raw, 6)[0] for _, raw in pairs] == list(found)
    paging.check_blocks(old_maps, doc.clock, disk.__getitem__)
    old = Snapshot("main", {}, new.state, maps=old_maps)
    assert stored(old.document("old", disk.__getitem__), model) == stored(doc, model)
    assert stored(old.joined(new, Spool, disk.__getitem__).document("both", disk.__getitem__), model) == stored(
        doc, model
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_damaged_rows_and_creations_are_refused_or_harmless(seed):
    rng = Random(seed)
    (doc, *_), model, log, disk = history(seed)
    honest = in_blocks(doc, disk)
    packed = [change.encode() for change in log if change.is_packed]
    outcomes = set()

    def damaged(raw):
        at = rng.randrange(len(raw))
        return raw[:at] + bytes([rng.choice([rng.randrange(256), rng.randrange(4)])]) + raw[at + 1 :]

    for _ in range(60):
        try:
            change = Change.decode(damaged(rng.choice(packed)))
        except CrdtError:
            outcomes.add("refused change")
        else:
            assert list(spelled_out(change).ops) == list(change.ops)
        path = rng.choice(sorted(honest.maps))
        entry = rng.choice(list(entries_in(honest.maps[path], disk.__getitem__)))
        entries = [BlockEntry(entry.position, entry.key, entry.flags, damaged(entry.body))]
        maps = {**honest.maps, path: rewrite(honest.maps[path], entries, disk.__getitem__, disk.__setitem__)}
        try:
            paging.check_blocks(maps, doc.clock, disk.__getitem__)
        except CrdtError:
            outcomes.add("refused row")
            continue
        outcomes.add("accepted row")
        accepted = Snapshot("main", {}, honest.state, maps=maps).document("observer", disk.__getitem__)
        assert stored(accepted, model) == stored(Document.load(accepted.snapshot(), "observer"), model)
    assert len(outcomes) == 3


@pytest.mark.parametrize("write", [lambda record: record.update(till="y"), lambda record: record.set("till").add("y")])
def test_a_forged_row_cannot_hide_its_conflict(write):
    ann, bob = Document("ann"), Document("bob")
    ann.table("t", Sale).update({str(id): Sale("x", id, None) for id in range(40)})
    write(bob.map("t").map("7"))
    ann.apply(bob.changes_since(ann.clock))
    assert ann.conflicts()
    disk = {}
    maps = dict(in_blocks(ann, disk).maps)
    paging.check_blocks(maps, ann.clock, disk.__getitem__)
    entry = next(entry for entry in entries_in(maps["t",], disk.__getitem__) if entry.key == "7")
    forged = BlockEntry(entry.position, entry.key, entry.flags & ~blocks.NOTABLE, entry.body)
    maps["t",] = rewrite(maps["t",], [forged], disk.__getitem__, disk.__setitem__)
    with pytest.raises(InvalidBytes, match="invalid flags"):
        paging.check_blocks(maps, ann.clock, disk.__getitem__)


NAN = float("nan")
EXT = msgspec.msgpack.Ext(1, b"")


@pytest.mark.parametrize(
    "op",
    [
        (109, "t", ["a"], b"", ["1"], [[NAN]]),
        (109, "t", ["a"], b"", ["1"], [[EXT]]),
        (109, "t", ["a"], b"", ["1"], [[{1: 2}]]),
        (109, "t", ["a"], b"", ["1"], [["x" * 300_000]]),
        (109, "t", ["a"], b"", ["1"], [[1, 2]]),
        (109, "t", ["a"], b"", ["1", "1"], [[1], [2]]),
        (109, "t", ["a"], b"", ["1", "2"], [[1]]),
        (109, "t", ["a"], b"", [], []),
        (109, "t", ["a", "a"], b"", ["1"], [[1, 2]]),
        (109, "t", ["a"], b"\0", ["1"], [[[1]]]),
        (109, "t", ["a", "b"], b"\2", ["1"], [[1, [1]]]),
        (109, "$gossamer/t", ["a"], b"", ["1"], [[1]]),
        (109, "t" * 510, ["a"], b"", ["1"], [[1]]),
    ],
)
def test_malformed_creations_are_refused(op):
    with pytest.raises(InvalidBytes):
        Change.decode(msgspec.msgpack.encode((1, "ann", 1, START_MS, (0, 1, [op]))))


@pytest.mark.parametrize(
    ("flags", "row"),
    [
        (blocks.LIVE, (["ann"], {"a": NAN}, 1, 9, b"\0", b"")),
        (blocks.LIVE, (["ann"], {"a": EXT}, 1, 9, b"\0", b"")),
        (blocks.LIVE, (["ann"], {"a": 1}, 1, 1, b"\0", b"")),  # a weak write
        (blocks.LIVE, (["ann"], {"a": 1}, 1, 9, b"\5", b"")),  # beyond the clock
        (blocks.LIVE, (["ben"], {"a": 1}, 1, 9, b"\0", b"")),
        (blocks.LIVE, (["ann"], {"a": 1}, 1, 9, b"\0\1", b"")),
        (blocks.LIVE, (["ann"], {"a": 1}, 0, 0, [(1, 1, 9)], b"")),
        (blocks.LIVE, (["ann"], {"a": 1}, 1, 9, b"\0", b"\0")),
        (blocks.LIVE, (["ann"], {"a": []}, 1, 9, b"\0", b"\0")),
        (blocks.LIVE, (["ann"], {"a": 1}, 1, 9, b"\0", b"\1")),
        (blocks.LIVE, (["ann"], {"a" * 600: 1}, 1, 9, b"\0", b"")),
        (blocks.LIVE, (["ann"], {}, 1, 9, b"", b"")),
        (blocks.LIVE, (["ann"], {"b": 1, "a": 2}, 1, 9, b"\0\1", b"")),
        (0, (["ann"], {"a": 1}, 1, 9, b"\0", b"")),
        (blocks.LIVE | blocks.NULL, (["ann"], {"a": None}, 1, 9, b"\0", b"")),
        (blocks.LIVE | blocks.EMPTY, (["ann"], {"a": []}, 1, 9, b"\0", b"")),
    ],
)
def test_malformed_rows_are_refused(flags, row):
    def check(flags, row):
        disk = {}
        body = msgspec.msgpack.encode(row)
        assert rows.is_row(body)
        found = rewrite([], [BlockEntry(blocks.position_of("1"), "1", flags, body)], disk.__getitem__, disk.__setitem__)
        paging.check_blocks({("t",): found}, {"ann": 5}, disk.__getitem__)

    check(blocks.LIVE, (["ann"], {"a": 1}, 1, 9, b"\0", b""))
    with pytest.raises(InvalidBytes):
        check(flags, row)
