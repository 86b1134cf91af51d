"""An index keeps its rows when the program adds an index or a field, and answers as one that was built anew."""

import asyncio
import enum
import shutil
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from random import Random
from typing import Literal

import msgspec
import pydantic
import pytest

from gossamer import InvalidValue, Range
from gossamer.crdt import Document
from gossamer.crdt.mirror.index import mirror_of
from tests.mesh.state.test_large_tables import SEEDS, Sale, node_in, read_ids, settled, some_sales, state_of
from tests.mesh.state.test_sql_properties import copy_at_rest

__all__ = ["read_ids"]

pytestmark = pytest.mark.usefixtures("small_blocks")

VALUES = {int: [0, 1, 5], str: ["a", "b", "ä"]}
FIELDS = {"till": str, "cents": int, "units": int, "note": str, "shop": str, "tax": int}


class Versions:
    """A program whose model changes between its runs. ``stored`` has the fields that each record really stores."""

    def __init__(self, rng):
        self.rng = rng
        self.fields = {"till": (str, "a"), "cents": (int, 0)}  # the type and the default of each
        self.stored = {}

    def next_model(self):
        rng = self.rng
        name = rng.choice([*FIELDS])
        if rng.random() < 0.15 and name not in ("till", "cents"):
            self.fields.pop(name, None)
        elif name not in self.fields or rng.random() < 0.3:
            kind = FIELDS[name] if rng.random() < 0.8 else rng.choice([int, str])
            self.fields[name] = kind, rng.choice(VALUES[kind])
        if rng.random() < 0.3:
            self.fields = dict(rng.sample([*self.fields.items()], len(self.fields)))
        return make_dataclass(rng.choice(["Sale", "Sale", "Order"]), [(name, *it) for name, it in self.fields.items()])

    def write(self, node, table, model):
        rng = self.rng
        new = {id for id in map(str, rng.sample(range(200), rng.choice([1, 30]))) if id not in self.stored}
        for id in sorted(new):
            self.stored[id] = {name: rng.choice(VALUES[kind]) for name, (kind, _) in self.fields.items()}
        table.update({id: model(**self.stored[id]) for id in sorted(new)})
        for id in rng.sample(sorted(self.stored), min(len(self.stored), 2)):  # as another version on a peer does
            name = rng.choice([*FIELDS])
            self.stored[id][name] = node.map("sales").map(id)[name] = rng.choice(VALUES[rng.choice([int, str])])
        if rng.random() < 0.5:
            id = rng.choice(sorted(self.stored))
            del table[id], self.stored[id]

    def expected(self):
        """The fields of each record, with None for those that do not fit."""
        records = {}
        for id, stored in sorted(self.stored.items()):
            values = {name: stored.get(name, default) for name, (_, default) in self.fields.items()}
            records[id] = {name: it if type(it) is self.fields[name][0] else None for name, it in values.items()}
        return records

    async def check(self, node, table):
        expected = self.expected()
        fitting = {id: record for id, record in expected.items() if None not in record.values()}
        assert [*table] == [*expected]
        assert table.invalid().keys() == expected.keys() - fitting.keys()
        for name in self.rng.sample([*self.fields], 2):
            value = self.rng.choice(VALUES[self.fields[name][0]])
            present = [it[name] for it in expected.values() if it[name] is not None]
            assert [*table.select({name: value})] == [id for id, it in fitting.items() if it[name] == value]
            assert table.count({name: Range(value, None)}) == sum(it >= value for it in present)
            assert [*table.select(order=name, limit=7)] == sorted(fitting, key=lambda id: fitting[id][name])[:7]
        if self.rng.random() < 0.3:
            rows = await node.sql("SELECT * FROM sales ORDER BY _id")
            assert rows == [{"_id": id, **record} for id, record in expected.items()]


@pytest.mark.parametrize("seed", SEEDS)
async def test_queries_follow_new_fields_and_indexes_through_stops_and_kills(tmp_path, seed):
    rng = Random(seed)
    versions = Versions(rng)
    data = tmp_path / "data"
    killed = tmp_path / "killed"
    for _ in range(8):
        model = versions.next_model()
        async with node_in(data) as node:
            for _ in range(3):
                indexed = rng.sample([*versions.fields], rng.choice([0, 0, 1, 2]))
                table = node.table("sales", model, index=indexed, strict=False)
                index = state_of(node.space()).doc.stale.indexes["sales"]
                for _ in range(rng.choice([0, 2, 12])):  # so that writes and the stop meet unfinished work
                    index.step(state_of(node.space()).doc)
                versions.write(node, table, model)
                if rng.random() < 0.5:
                    await versions.check(node, table)
                if rng.random() < 0.5:
                    await settled(node)
                await asyncio.sleep(0)
                if rng.random() < 0.15 and (data / "indexes").exists() and not killed.exists():
                    copy_at_rest(node.space(), data / "indexes", killed)
        if killed.exists():  # the index is older than the records
            shutil.rmtree(data / "indexes")
            killed.rename(data / "indexes")


@pytest.mark.parametrize("name", ["Sale", "Renamed"])
async def test_a_new_field_and_a_new_index_read_few_records_again(tmp_path, read_ids, name):
    async with node_in(tmp_path) as node:
        node.table("sales", Sale, index="till").update(some_sales(range(700)))
        node.map("sales").map("s7")["channel"] = 1
        await settled(node)
        await node.sql("SELECT * FROM sales")
    model = make_dataclass(name, [("channel", str, "shop")], bases=(Sale,))
    model.__module__ = Sale.__module__
    read_ids.clear()
    async with node_in(tmp_path) as node:
        sales = node.table("sales", model, index=("till", "cents"), strict=False)
        assert sales.count({"cents": 0}) == 100
        rows = await node.sql("SELECT channel, count(*) AS n FROM sales GROUP BY 1")
        assert rows == [{"channel": None, "n": 1}, {"channel": "shop", "n": 699}]
        assert mirror_of(state_of(node.space()).doc).is_in_file
    assert len(read_ids) <= 32  # those that are in no block


@pytest.mark.parametrize("is_stored", [True, False])
async def test_rows_outlast_a_restart_and_hold_no_value_of_a_factory(tmp_path, read_ids, is_stored):
    rate = 7
    model = make_dataclass("Taxed", [("tax", int, field(default_factory=lambda: rate))], bases=(Sale,))
    async with node_in(tmp_path) as node:
        sales = node.table("sales", model, index="tax")
        sales.update({f"s{number}": model("a", number) for number in range(700)})
        if not is_stored:
            node.table("sales", Sale)["older"] = Sale("a", 1)
        await settled(node)
        assert sales.count({"tax": 7}) == len(sales)
    rate = 9
    read_ids.clear()
    async with node_in(tmp_path) as node:
        assert [*node.table("sales", model, index="tax").select({"tax": 9})] == ([] if is_stored else ["older"])
    assert len(read_ids) < 100


async def test_a_model_begins_with_the_rows_of_one_that_is_in_use(tmp_path, read_ids):
    async with node_in(tmp_path) as node:
        sales = node.table("sales", Sale, index="till")
        sales.update(some_sales(range(700)))
        await settled(node)
        sales["s1"] = Sale("z", 1)
        assert sales.count({"till": "z"}) == 1
        sales["s2"] = Sale("z", 1)
        read_ids.clear()
        later = node.table("sales", make_dataclass("Later", [("tax", int, 0)], bases=(Sale,)), index="till")
        assert [*later.select({"till": "z"})] == [*sales.select({"till": "z"})] == ["s1", "s2"]
    assert len(read_ids) < 100


async def test_a_load_is_not_read_back_unless_a_record_has_changed_since(tmp_path, read_ids):
    async with node_in(tmp_path) as node:
        sales = node.table("sales", Sale, index="cents")
        sales.update(some_sales(range(300)))
        sales["s5"] = Sale("a", 99)
        del sales["s6"]
        assert [*sales.select({"cents": 99})] == ["s5"]
        assert len(sales) == 299
    assert "s5" in read_ids and len(read_ids) < 30


class Colour(enum.Enum):
    RED = "red"


class Strict(msgspec.Struct):
    size: int


class Lax(pydantic.BaseModel):
    size: int


@dataclass
class Checked:
    size: int

    def __post_init__(self):
        assert self.size


def one_in_size(record, name):
    return 1 if name == "size" else object.__getattribute__(record, name)


def dataclass_of(*fields, **namespace):
    return make_dataclass("Item", fields, namespace=namespace)


@pytest.mark.parametrize(
    ("former", "later"),
    [
        (dataclass_of(("size", int, 0)), dataclass_of(("size", int, 1))),
        (dataclass_of(("size", int)), dataclass_of(("size", int | None))),
        (dataclass_of(("size", int)), dataclass_of(("size", int), ("weight", int))),
        (dataclass_of(("size", int), ("weight", int, 0)), dataclass_of(("size", int))),
        (dataclass_of(("size", Literal["red"])), dataclass_of(("size", Colour))),
        (dataclass_of(("size", int, 1)), dataclass_of(("size", int, field(default_factory=int)))),
        (dataclass_of(("size", int)), dataclass_of(("size", int), __getattribute__=one_in_size)),
        (Strict, Lax),
        (dataclass_of(("size", int)), Checked),
    ],
)
def test_models_that_read_a_field_differently_each_get_their_own_values(former, later):
    doc = Document("a")
    for number, size in enumerate([0, 1, 2, "1", "red", None]):
        doc.map("items").map(str(number))["size"] = size
    doc.map("items").map("lacking")["weight"] = 1
    for model in (former, later, former):
        items = doc.table("items", model, index="size", strict=False)
        sizes = {}
        for id in items:
            with suppress(InvalidValue):
                sizes[id] = items[id].size
        assert items.invalid().keys() == items.keys() - sizes.keys()
        for size in sizes.values():
            assert [*items.where(size=size)] == [id for id in sizes if sizes[id] == size]


def test_a_document_in_memory_keeps_its_rows_for_a_new_index(read_ids):
    doc = Document("a")
    doc.table("sales", Sale).update(some_sales(range(70)))
    assert doc.table("sales", Sale).count({"cents": 1}) == 10
    read_ids.clear()
    assert doc.table("sales", Sale, index="cents").count({"cents": 1}) == 10
    assert not read_ids
