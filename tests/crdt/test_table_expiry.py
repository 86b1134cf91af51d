"""``expire`` on documents: what it removes, what it leaves, and what it costs."""

import json
from copy import deepcopy
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from itertools import count
from random import Random
from typing import Annotated

import pytest

from gossamer import InvalidValue
from gossamer.crdt import Counter, Document
from gossamer.crdt.core.marks import TABLE_MARKS
from gossamer.crdt.engine.paging import Checkpoint
from gossamer.crdt.export.records import read_record
from tests import inside
from tests.crdt.models import FIELDS, LIBRARIES, model_with, send, sync

SEEDS = [*range(8), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(8, 400))]
IDS = ["", "a", "aa", "ab", "b", "b" * 40, "c", "ca", "d", "é", "\uffff", "😀"]  # blocks sort these differently
NOON = datetime(2027, 1, 4, 12, tzinfo=UTC)
MARK = "mark"


@dataclass
class Reading:
    low: int = 0
    high: int = 0


class Disk(dict):
    """Holds the blocks of documents, and counts the reads."""

    reads = 0

    def read(self, digest):
        self.reads += 1
        return self[digest]

    def compact(self, doc):
        doc.pager.read = self.read
        checkpoint = Checkpoint(doc)
        checkpoint.rebase(doc, checkpoint.encode_maps(self.read, self.__setitem__))
        list(checkpoint.release(doc))


class Oracle:
    """What one replica knows: numbered writes, and which of them were replaced or removed."""

    def __init__(self):
        self.writes = {}
        self.removed = set()

    def live(self):
        return [(number, *self.writes[number]) for number in sorted(self.writes.keys() - self.removed)]

    def remove(self, id, field=None):
        self.removed |= {number for number, at, name, _ in self.live() if at == id and field in (None, name)}

    def write(self, number, id, **fields):
        for field, value in fields.items():
            self.remove(id, field)
            self.writes[number, field] = (id, field, value)

    def learn(self, other):
        self.writes |= other.writes
        self.removed |= other.removed

    def records(self):
        records = {}
        for id in IDS:
            writes = [(field, value) for _, at, field, value in self.live() if at == id]
            marks = {value for field, value in writes if field == MARK}
            fields = {field: value for field, value in writes if field != MARK}
            if "created" in marks:
                records[id] = Reading(**fields)
        return records


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", SEEDS)
def test_replicas_equal_an_oracle_through_concurrent_edits_and_late_records(seed):
    rng, disk, clock = Random(seed), Disk(), count(1 << 41)
    replicas = [(Document(actor, clock.__next__), Oracle()) for actor in "xyz"]
    for number in range(1, 120):
        doc, oracle = rng.choice(replicas)
        table = doc.table("t", Reading, index="low")
        id = rng.choice(IDS)
        match rng.choice(["write"] * 5 + ["delete", "expire", "send", "send", "send", "compact"]):
            case "write" if id in table:
                field = rng.choice(["low", "high"])
                with table.edit(id) as reading:
                    setattr(reading, field, number)
                oracle.write(number, id, **{field: number})
            case "write":
                table[id] = Reading(number, number)
                oracle.remove(id)
                oracle.write(number, id, low=number, high=number, mark="created")
            case "delete" if id in table:
                del table[id]
                oracle.remove(id)
                oracle.write(number, id, mark="deleted")
            case "expire":
                assert table.expire(before=id) == sum(other < id for other in oracle.records())
                for earlier in IDS[: IDS.index(id)]:
                    oracle.remove(earlier)
            case "send":
                source, known = rng.choice(replicas)
                send(source, doc)
                oracle.learn(known)
            case "compact":
                disk.compact(doc)
        assert dict(table.items()) == oracle.records()
        assert len(table) == len(oracle.records())
        assert [other for other in IDS if other in table] == list(table) == list(oracle.records())
        assert table.count({"low": 0}) == 0  # the default, which only a partial record would show
    docs = [doc for doc, _ in replicas]
    sync(*docs)
    docs[0].table("t", Reading).expire(before=IDS[-1] + "z")
    sync(*docs)
    assert not any(inside.root(doc).children for doc in docs)


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", SEEDS)
def test_concurrent_edits_of_any_type_stay_hidden_until_the_next_call_removes_them(seed):
    rng, disk = Random(seed), Disk()
    names = tuple(rng.sample(list(FIELDS), 3))
    model = model_with(rng.choice(LIBRARIES), names)
    docs = [Document(actor) for actor in "xy"]
    trimmed, edited = (doc.table("t", model) for doc in docs)
    trimmed.update({id: model() for id in "abcdefgh"})
    sync(*docs)
    for number, id in enumerate("abcdeefgh", 1):
        name = rng.choice(names)
        with edited.edit(id) as record:
            setattr(record, name, deepcopy(rng.choice(FIELDS[name].edits)(getattr(record, name), number)))
    del edited["a"], trimmed["b"]
    edited["c-late"] = model()
    kept = {id: edited[id] for id in "fgh"}
    assert trimmed.expire(before="f") == 4
    sync(*docs)
    for doc, table in zip(docs, (trimmed, edited), strict=True):
        assert (dict(table.items()), table.invalid()) == ({"c-late": model(), **kept}, {})
        assert list(json.loads(doc.export())["tables"]["t"]) == ["c-late", *kept]

    if seed % 2:
        disk.compact(docs[0])
    trimmed.expire(before="f")
    sync(*docs)
    for doc, table in zip(docs, (trimmed, edited), strict=True):
        assert (dict(table.items()), table.invalid()) == (kept, {})
        assert set(doc.get("t") or ()) <= set(kept)
        sections = inside.root(doc).children[TABLE_MARKS + "t"].children.values()
        assert {id for section in sections for id in section.children} == set(kept)
    clock = docs[0].clock
    assert (trimmed.expire(before="f"), docs[0].clock) == (0, clock)


def shared_record():
    docs = Document("x"), Document("y")
    docs[0].table("t", Reading)["a"] = Reading(1, 2)
    sync(*docs)
    return docs


def assign_a_field(doc):
    doc.table("t", Reading)["a"] = Reading(1, 3)


def store_a_new_default(doc):
    later = make_dataclass("Later", [("unit", str, "C")], bases=(Reading,))
    doc.table("t", later)["a"] = later(1, 2)


def restore_an_edit(doc):
    other, _ = shared_record()
    assign_a_field(other)
    doc.restore(other.export())


@pytest.mark.parametrize("write", [assign_a_field, store_a_new_default, restore_an_edit])
def test_a_concurrent_write_stays_hidden_and_the_id_can_be_used_again(write):
    docs = trimmed, edited = shared_record()
    trimmed.table("t", Reading).expire(before="b")
    write(edited)
    sync(*docs)
    assert trimmed.get("t")
    assert [dict(doc.table("t", Reading)) for doc in docs] == [{}, {}]
    edited.table("t", Reading)["a"] = Reading(0, 3)
    sync(*docs)
    assert [dict(doc.table("t", Reading)) for doc in docs] == [{"a": Reading(0, 3)}] * 2


def test_a_plain_map_can_write_records_below_the_limit():
    docs = trimmed, edited = shared_record()
    table = trimmed.table("t", Reading)
    table.expire(before="z")
    assign_a_field(edited)
    sync(*docs)
    del trimmed.map("t")["a"]  # a plain map shows the remnants, as after ``del``
    trimmed.map("t")["a"] = {"low": 5, "high": 6}
    trimmed.map("t").map("b")["low"] = 5
    assert dict(table) == {"a": Reading(5, 6), "b": Reading(5)}
    table.update({id: Reading(7, 8) for id in "ab"})
    assert dict(table) == {id: Reading(7, 8) for id in "ab"}


@pytest.mark.parametrize("has_expired", [False, True])
def test_an_edit_does_not_hide_a_record_that_a_plain_map_has_replaced(has_expired):
    docs = replaced, edited = shared_record()
    if has_expired:
        replaced.table("t", Reading).expire(before="b")
    else:
        del replaced.map("t")["a"]
    replaced.map("t")["a"] = {"low": 5, "high": 6}
    replaced.table("t", Reading)["a"] = Reading(7, 6)
    assign_a_field(edited)
    sync(*docs)
    assert [doc.table("t", Reading)["a"].low for doc in docs] == [7, 7]


def test_a_time_applies_only_to_the_ids_of_add():
    now_ms = int(NOON.timestamp() * 1000)
    times = iter([now_ms - 1] * 2 + [now_ms] * 2 + [now_ms + 1] * 100)
    table = Document("x", times.__next__).table("t", Reading)
    early, on_time, late = (table.add(Reading(number)) for number in range(3))
    others = ["0", "0" * 19, "0" * 19 + "1", early + "0", "z"]
    table.update(dict.fromkeys(others, Reading()))
    assert table.expire(before=datetime.min.replace(tzinfo=UTC)) == 0
    assert table.expire(before=NOON.astimezone(timezone(timedelta(hours=-5))) + timedelta(microseconds=999)) == 1
    assert set(table) == {on_time, late, *others}
    assert table.expire(before=datetime.max.replace(tzinfo=UTC)) == 2
    assert set(table) == set(others)


@pytest.mark.parametrize("before", [datetime(2027, 1, 4), date(2027, 1, 4), 1e9, None, timedelta(1), "x" * 600])
def test_a_limit_that_is_no_id_and_no_instant_is_refused(before):
    table = Document("x").table("t", Reading)
    table.add(Reading())
    with pytest.raises(InvalidValue, match=r"time zone|at most 512"):
        table.expire(before=before)
    assert len(table) == 1


def test_a_date_in_a_text_deletes_no_record_of_add():
    readings = Document("a", lambda: int(NOON.timestamp() * 1000)).table("readings", Reading)
    id = readings.add(Reading())
    with pytest.raises(InvalidValue, match="pass a datetime"):
        readings.expire(before="2020-01-01")
    assert list(readings) == [id]


def test_an_expired_default_stays_deleted_when_a_later_version_adds_a_field():
    old, new = Document("x"), Document("y")
    table = old.table("t", Reading)
    table.defaults({"a": Reading(1), "b": Reading(2)})
    del table["b"]
    assert table.expire(before="c") == 1
    sync(old, new)
    later = make_dataclass("Later", [("unit", str, "C")], bases=(Reading,))
    new.table("t", later).defaults({"a": later(), "b": later()})
    sync(old, new)
    assert dict(table) == {}
    assert list(json.loads(old.export())["tables"]["t"]) == ["a", "b"]
    clock = old.clock
    assert (table.expire(before="c"), old.clock) == (0, clock)


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("is_paged", [False, True])
@pytest.mark.parametrize("kept_ids_max", [2, 100])
def test_an_export_reads_no_tombstone_but_that_of_a_default(is_paged, kept_ids_max, monkeypatch):
    doc, editor = Document("x"), Document("y")
    table = doc.table("t", Reading)
    table.defaults({"default": Reading()})
    table.update({str(id): Reading(id) for id in range(40)})
    sync(doc, editor)
    editor.table("t", Reading)["7"] = Reading(7, 1)
    table.clear()
    table["kept"] = Reading()
    sync(doc, editor)
    if is_paged:
        Disk().compact(doc)
    read = set()
    monkeypatch.setattr("gossamer.crdt.export.capture.KEPT_IDS_MAX", kept_ids_max)
    monkeypatch.setattr(
        "gossamer.crdt.export.capture.read_record", lambda *place: read.add(place[-1]) or read_record(*place)
    )
    exported = json.loads(doc.export())
    assert read == {"7", "default", "kept"}
    assert exported["values"] == {"t": {"7": {"high": 1}, "kept": {"high": 0, "low": 0}}}
    states = {id: marks["state"] for id, marks in exported["tables"]["t"].items()}
    assert states == {"7": "deleted", "default": "deleted", "kept": "created"}


def test_records_share_a_change_unless_that_would_exceed_a_frame():
    model = make_dataclass("Votes", [("votes", dict[str, Annotated[int, Counter]])])
    author, changes = Document("x"), []
    author.table("large", model).update({id: model({f"{key:0500}": 1 for key in range(400)}) for id in "abcdef"})
    author.table("small", Reading).update({str(id): Reading() for id in range(200)})
    doc = Document("y", on_change=changes.append)
    send(author, doc)
    assert (doc.table("small", Reading).expire(before="z"), len(changes)) == (200, 1)
    assert (doc.table("large", model).expire(before="z"), len(changes)) == (6, 3)
    assert doc.export() == Document("z").export()


def test_a_transaction_that_fails_keeps_the_records():
    doc = Document("x")
    table = doc.table("t", Reading, index="low")
    table.update({id: Reading(1) for id in "abc"})
    with pytest.raises(ZeroDivisionError), doc.transaction():
        assert (table.expire(before="c"), table.count({"low": 1})) == (2, 1)
        raise ZeroDivisionError
    assert table.count({"low": 1}) == 3


@pytest.mark.usefixtures("small_blocks")
def test_it_reads_only_the_blocks_of_what_it_removes():
    def reads(size):
        doc, disk = Document("x"), Disk()
        table = doc.table("t", Reading)
        table.update({f"{id:04}": Reading(id) for id in range(size)})
        disk.compact(doc)
        disk.reads = 0
        assert table.expire(before="0010") == 10
        return disk.reads

    assert 0 < reads(600) == reads(60)
