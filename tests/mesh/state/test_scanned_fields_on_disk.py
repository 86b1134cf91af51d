"""The fields that queries have stored in the mirror, through restarts, changes of the model, kills and damage."""

import shutil
import sqlite3
from contextlib import closing
from dataclasses import make_dataclass
from random import Random

import pytest

from gossamer import Node
from gossamer.crdt.tables.index import mirror_of
from gossamer.mesh.core.scrub import ScrubExtension
from tests.crdt import queries
from tests.mesh.state.test_large_tables import (
    SEEDS,
    Sale,
    mirrored_tables,
    node_in,
    require_queries,
    settled,
    some_sales,
    state_of,
)
from tests.mesh.state.test_sql_properties import copy_at_rest

pytestmark = pytest.mark.usefixtures("small_blocks", "scanned_fields")

SALES = some_sales(range(40))


def stored_fields(node):
    (index,) = mirror_of(state_of(node.space()).doc).indexes.values()
    return index.table.summary.scanned


async def fill(data):
    async with node_in(data) as node:
        node.table("sales", Sale).update(SALES)
        await settled(node)
        require_queries(node.table("sales", Sale), SALES)


@pytest.mark.parametrize("seed", SEEDS)
async def test_queries_follow_edits_restarts_and_changes_of_the_model(tmp_path, seed):
    rng = Random(seed)
    stored = {}
    for _ in range(6):
        default = rng.choice(["cash", "cash", "card"])
        model = make_dataclass("Sale", [("paid", str, default)], bases=(queries.Sale,))
        async with node_in(tmp_path) as node:
            sales = node.table("sales", model, index=rng.sample(queries.ORDERED, rng.choice([0, 0, 1])))
            for _ in range(3):
                for id in map(str, rng.sample(range(30), 6)):
                    stored[id] = queries.some_fields(rng)
                    sales[id] = model(**stored[id])
                    if rng.random() < 0.5:
                        del stored[id]["paid"]
                        node.map("sales").map(id).pop("paid", None)
                    else:
                        node.map("sales").map(id)["paid"] = stored[id]["paid"]
                del sales[id], stored[id]
                if rng.random() < 0.5:
                    await settled(node)
                records = {id: model(**fields) for id, fields in stored.items()}
                assert sales.count({"paid": "cash"}) == sum(sale.paid == "cash" for sale in records.values())
                for _ in range(8):
                    query = queries.Query.drawn(rng)
                    assert query.answered(sales) == query.expected(records), query
            assert stored_fields(node)


async def test_a_restart_keeps_the_stored_fields(tmp_path):
    await fill(tmp_path)
    async with node_in(tmp_path) as node:
        node.table("sales", Sale)
        await ScrubExtension.of(node).check(accepts=False)
        assert list(stored_fields(node)) == ["till", "cents"]


async def test_a_stored_field_forgets_an_edit_that_a_kill_has_lost(tmp_path):
    data = tmp_path / "data"
    model = make_dataclass("Sale", [("cents", int)])
    async with node_in(data) as node:
        for key in ("sales", "other"):
            node.table(key, model).update({id: model(1) for id in SALES})
        await settled(node)
    killed = shutil.copytree(data, tmp_path / "killed", ignore=shutil.ignore_patterns("indexes"))
    async with Node("shop", data=data, listen="127.0.0.1:0", discovery=False) as node:
        sales = node.table("sales", model)
        node.table("other", model)
        assert len(sales) == 40
        await settled(node)
        await node.sql("SELECT * FROM other")
        sales["s7"] = model(100)
        assert sales.sum("cents") == 139
        await node.sql("SELECT * FROM other")  # commits the mirror
        copy_at_rest(node.space(), data / "indexes", killed / "indexes")
    async with node_in(killed) as node:
        assert node.table("sales", model).sum("cents") == 40


@pytest.mark.parametrize("damage", ["c3 = 64", "c2 = 'a'", "a3 = 64", "d3 = 't'", "d3 = NULL"])
async def test_the_check_corrects_a_stored_field(tmp_path, damage):
    await fill(tmp_path)
    (file,) = tmp_path.glob("indexes/*/mirror.db")
    with closing(sqlite3.connect(file)) as database, database:
        (name,) = mirrored_tables(database)
        database.execute(f"UPDATE {name} SET {damage} WHERE id = 's5'")
    async with node_in(tmp_path) as node:
        sales = node.table("sales", Sale)
        await ScrubExtension.of(node).check(accepts=False)
        require_queries(sales, SALES)
        assert stored_fields(node) == {"till": {"t": 40}, "cents": {"n": 40}}
