"""Nested records that are created and read without objects equal those that are written field by field."""

from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass
from random import Random
from typing import Annotated, Any

import pytest

from gossamer import MeshError
from gossamer.crdt import Change, Counter, Document, InvalidValue, Text
from gossamer.crdt.core.marks import PARTS, RECORDS, TABLE_MARKS
from gossamer.crdt.engine import paging
from gossamer.crdt.engine.paging import Checkpoint
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.flat import plain_record, plain_records
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.reading import StoredRecord
from gossamer.crdt.types.map import MapStore
from gossamer.transport.spool import Spool
from tests.crdt.models import FIELDS, LIBRARIES, model_with
from tests.crdt.test_rows import START_MS, compact, in_blocks, packing_document

pytestmark = pytest.mark.usefixtures("small_blocks")

SEEDS = [*range(6), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(6, 300))]
LEAVES = {
    str: ["", "x", "é"],
    int: [0, 7, -(1 << 40)],
    Any: [None, b"\0", [], {"b": [1], "a": 2.0}],
    set[str]: [set(), {"bb", "c", "a"}],
    list[int]: [[], [2, 1, 2]],
    list[list[int]]: [[], [[], [1]]],
}
MARKED = {Annotated[int, Counter]: [0, 3, -(1 << 40)], Annotated[str, Text]: ["", "a tëxt"]}


def random_type(rng, depth, can_merge=True, is_in_item=False):
    """Return an annotation, and a function that makes a value of it."""
    choice = rng.choice(["leaf", "model", "optional", "dict", "list"]) if depth else "leaf"
    if choice == "model":
        return random_model(rng, depth - 1, can_merge, is_in_item)
    if choice == "leaf":
        annotation, values = rng.choice([*(LEAVES | MARKED if can_merge else LEAVES).items()])
        return annotation, lambda: deepcopy(rng.choice(values))
    inner_merges = can_merge and not is_in_item
    if choice == "dict":
        entry, make = random_type(rng, depth - 1, inner_merges, is_in_item)
        return dict[str, entry], lambda: {key: make() for key in rng.sample(["b", "aa", "é", ""], rng.randrange(3))}
    if choice == "optional":
        model, make = random_model(rng, depth - 1, inner_merges, is_in_item)
        return model | None, lambda: rng.choice([None, make()])
    if rng.random() < 0.2:
        return list[dict[str, int]], lambda: rng.choices([{}, {"b": 1, "aa": 2}], k=rng.randrange(3))
    item, make = random_model(rng, depth - 1, inner_merges, is_in_item=True)
    return list[item], lambda: [make() for _ in range(rng.randrange(3))]


def random_model(rng, depth, can_merge=True, is_in_item=False):
    names = rng.sample(["z", "name", "b", "aa", "items"], rng.randint(1, 4))
    types = {name: random_type(rng, depth, can_merge, is_in_item) for name in names}
    model = make_dataclass("Generated", [(name, annotation) for name, (annotation, _) in types.items()])
    return model, lambda: model(**{name: make() for name, (_, make) in types.items()})


def random_records(rng):
    """Return a model with parts, and a function that makes a record: of any structure, or with typed defaults."""
    if rng.random() < 0.7:
        model, make = random_model(rng, 3)
    else:
        names = tuple(rng.sample(sorted(FIELDS), 5))
        model = model_with(rng.choice(LIBRARIES), names)

        def make():
            edits = {name: rng.choice(FIELDS[name].edits) for name in rng.sample(names, 3)}
            return model(**{name: edit(FIELDS[name].default, rng.randrange(9)) for name, edit in edits.items()})

    return random_records(rng) if model_of(model).shape.is_flat else (model, make)


def received(changes):
    return [Change.decode(change.encode()) for change in changes]


@pytest.mark.parametrize("seed", SEEDS)
def test_nested_records_are_created_by_the_operations_of_the_general_way(seed):
    rng = Random(seed)
    for _ in range(8):
        model, make = random_records(rng)
        records = {str(number): make() for number in range(6)}
        batched, single, general = [], [], []
        packing_document("ann", batched, {}).table("t", model).update(records)
        Document("ann", on_change=single.append).table("t", model).update(records)
        doc = Document("ann", on_change=general.append)
        doc.check_op = lambda op: None  # which needs each operation to be written alone
        for id, record in records.items():
            doc.table("t", model)[id] = record
        assert [change.encode() for change in single] == [change.encode() for change in general]
        (change,) = received(batched)
        assert list(change.ops) == [op for it in general for op in it.ops]


def require_read_alike(doc, twin):
    """The quick readers return what the objects of the twin show, also in the same order."""
    ids = [str(number) for number in range(40)]
    expected = [repr(StoredRecord(twin, "t", id).value) for id in ids]
    assert [*map(repr, plain_records(doc, "t", ids))] == expected
    assert [repr(plain_record(doc, "t", id)) for id in ids] == expected


def history(seed):
    """Three replicas that keep new records encoded, each beside a twin that performs every operation on objects."""
    rng, disk, log, pending = Random(seed), {}, [], {}
    model, make = random_records(rng)
    docs = [packing_document(name, log, disk) for name in "abc"]
    twins = {doc: Document(f"twin of {doc.actor}") for doc in docs}
    for _ in range(60):
        doc = rng.choice(docs)
        table = doc.table("t", model, strict=False)
        twins[doc].table("t", model, strict=False)
        ids = sorted(table.keys() - table.invalid().keys())
        first = rng.randrange(32)
        records = {str(number): make() for number in range(first, first + rng.randint(1, 8))}
        written = len(log)
        act = rng.randrange(9)
        if act < 2:
            table.update(records)
        elif act == 2:
            with doc.transaction():
                table.update(records)
                table[str(first)] = make()
        elif act == 3:
            with pytest.raises(ZeroDivisionError), doc.transaction():
                table.update(records)
                table[str(first)] = make()
                _ = 1 / 0
        elif act == 4 and ids:
            table[rng.choice(ids)] = make()
        elif act == 5 and ids:
            del table[rng.choice(ids)]
        elif act < 8:
            changes = log[: rng.randint(0, len(log))]
            events = doc.apply(received(changes))
            twin_events = twins[doc].apply(received(changes + log[written:]))
            assert events == twin_events or log[written:]  # a repair of defaults is a remote write only to the twin
        elif doc in pending:
            checkpoint = pending.pop(doc)
            checkpoint.rebase(doc, checkpoint.encode_maps(disk.__getitem__, disk.__setitem__))
        else:
            pending[doc] = Checkpoint(doc)
        twins[doc].apply(received(log[written:]))
        assert doc.digest() == twins[doc].digest()
        require_read_alike(doc, twins[doc])
    return docs, model, log, disk


def refuse_writes():
    """The guard of an observer, which would otherwise repair concurrently expanded defaults under its own name."""
    raise MeshError("read-only")


@pytest.mark.parametrize("seed", SEEDS)
def test_encoded_records_merge_like_objects(seed):
    docs, model, log, disk = history(seed)
    plain = Document("plain")
    plain.guard = refuse_writes
    plain.apply(received(log))
    first, second, third = [in_blocks(doc, disk) for doc in docs]
    joined = first.joined(second, Spool, disk.__getitem__).joined(third, Spool, disk.__getitem__)
    joined = joined.document("joined", disk.__getitem__)
    joined.guard = refuse_writes
    assert joined.digest() == plain.digest()
    for doc in (*docs, *docs, plain, joined):  # the first round may write: two replicas have expanded one default
        doc.apply(received(log))
    expected = in_blocks(Document.load(plain.snapshot(), "copy"), disk).maps
    paging.check_blocks(expected, plain.clock, disk.__getitem__)
    plain.table("t", model, strict=False)
    for doc in (*docs, joined):
        doc.table("t", model, strict=False)
        assert in_blocks(doc, disk).maps == expected
        assert (doc.digest(), doc.conflicts()) == (plain.digest(), plain.conflicts())
        require_read_alike(doc, plain)


@dataclass
class Line:
    item: str
    notes: list[str] = field(default_factory=list)


@dataclass
class Order:
    remark: str = ""
    best: Line | None = None
    lines: list[Line] = field(default_factory=list)
    prices: dict[str, float] = field(default_factory=dict)
    tags: set[str] = field(default_factory=set)
    likes: Annotated[int, Counter] = 0
    story: Annotated[str, Text] = ""


def orders(count):
    line = Line("tea", ["hot"])
    return {
        f"{n:03}": Order("x" * 900, line, [line, Line("bun")], {"tea": 1.5}, {"a"}, n, "once") for n in range(count)
    }


def test_a_load_builds_no_object_on_its_writer_or_on_a_replica(monkeypatch):
    log, disk = [], {}
    writer = packing_document("ann", log, disk)
    replica = packing_document("ben", [], disk)
    records = orders(300)
    monkeypatch.setattr("gossamer.crdt.core.paged.Pager.decode", None)
    writer.table("t", Order).update(records)
    replica.apply(received(log))
    assert 2 <= len(log) < 10
    for doc in (writer, replica):
        for path in (("t",), (TABLE_MARKS + "t", RECORDS), (TABLE_MARKS + "t", PARTS)):
            assert [*map(type, doc.find(path, MapStore).paged.written.values())] == [bytes] * len(records)
        compact(doc, disk)
        assert dict(doc.table("t", Order).items()) == records


def test_no_valid_record_is_written_as_a_trial(monkeypatch):
    monkeypatch.setattr(Rows, "_scratch", None)
    records = orders(3) | {
        "long text": Order(remark="x" * 200_000, story="é" * 200_000),
        "long list": Order(best=Line("tea", ["x"] * 60_000)),
        "many entries": Order(prices={str(n): 1.0 for n in range(3000)}),
    }
    log = []
    packing_document("ann", log, {}).table("t", Order).update(records)
    other = Document("ben", lambda: START_MS)
    other.apply(received(log))
    assert dict(other.table("t", Order)) == records


@pytest.mark.parametrize(
    "wrong",
    [
        Order(best=Line("\ud800")),
        Order(story="\ud800"),
        Order(prices={"\ud800": 1.0}),
        Order(prices={"x" * 600: 1.0}),
        Order(prices={"tea": float("nan")}),
        Order(likes=1 << 63),
        Order(lines=[Line("x" * 300_000)]),
    ],
    ids=range(7),
)
def test_one_invalid_nested_record_stops_a_load_before_its_first_write(wrong):
    log = []
    with pytest.raises(InvalidValue, match="last"):
        packing_document("ann", log, {}).table("t", Order).update(orders(150) | {"last": wrong})
    assert not log
