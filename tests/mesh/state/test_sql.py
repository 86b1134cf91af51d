"""``sql`` and ``live`` on one node: values, refusals, limits, and what continues while a statement runs."""

import asyncio
import enum
import multiprocessing
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import count, islice
from pathlib import Path
from random import Random
from typing import Annotated, NamedTuple
from uuid import UUID

import pytest

from gossamer import Closed, InvalidValue, Node, NodeConfig, StateConfig, TransactionSpansAwait
from gossamer.crdt import Counter
from gossamer.crdt.mirror.index_models import MODELS_MAX
from gossamer.crdt.mirror.sql_tables import TableModel
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.outlined_model import outlined_model
from gossamer.sim import World
from tests import inside
from tests.mesh.cli.fake_node import eventually
from tests.mesh.state.test_large_tables import Sale, mirrored_tables, node_in, read_ids, sales_in, settled, some_sales

__all__ = ["read_ids"]

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) "
FOR_EVER = ENDLESS + "SELECT count(*) FROM n, sales WHERE i < cents - 100"
TOTAL = "SELECT count(*) AS n, sum(cents) AS cents FROM sales"


def total_of(sales):
    return [{"n": len(sales), "cents": sum(sale.cents for sale in sales.values())}]


def lone_node(data=None, **settings):
    config = NodeConfig(state=StateConfig(**settings))
    return Node("shop", data=data and str(data), listen="127.0.0.1:0", discovery=False, config=config)


@pytest.fixture
async def node():
    async with lone_node() as node:
        sales_in(node.space()).update(some_sales(range(10)))
        yield node


@pytest.fixture(params=["memory", "file"])
async def any_node(request, tmp_path, small_blocks):
    async with lone_node(tmp_path if request.param == "file" else None) as node:
        sales_in(node.space()).update(some_sales(range(10)))
        await node.space().ready()
        assert bool(list(tmp_path.glob("indexes/*/mirror.db"))) == (request.param == "file")
        yield node


async def begun(node, statement=FOR_EVER):
    """Return a task whose statement has its snapshot."""
    running = inside.running_statements(node.space())
    task = asyncio.create_task(node.sql(statement))
    await eventually(lambda: inside.running_statements(node.space()) > running)
    return task


# -- values ------------------------------------------------------------------------------------------------------------


class Colour(enum.Enum):
    RED = "red"


@dataclass
class Place:
    town: str
    floor: int


@dataclass
class Thing:
    at: datetime = datetime(2027, 1, 4, 1, 30, tzinfo=timezone(timedelta(hours=2)))
    local: datetime = datetime(2027, 1, 4, 1, 30, 0, 5)
    day: date = date(2027, 1, 4)
    hour: time = time(9, 30)
    took: timedelta = timedelta(minutes=1, milliseconds=500)
    price: Decimal = Decimal("4.20")
    colour: Colour = Colour.RED
    paid: bool = True
    token: UUID = UUID(int=1)  # noqa: RUF009
    raw: bytes = b"\xff"
    note: str | None = None
    units: Annotated[int, Counter] = 3
    tags: set[str] = field(default_factory=lambda: {"b", "a"})
    place: Place = field(default_factory=lambda: Place("Köln", 2))


THING = {
    "_id": "x", "at": "2027-01-03 23:30:00+00:00", "local": "2027-01-04 01:30:00.000005", "day": "2027-01-04",
    "hour": "09:30:00", "took": 60.5, "price": 4.2, "colour": "red", "paid": 1, "token": str(UUID(int=1)),
    "raw": b"\xff", "note": None, "units": 3, "tags": '["a","b"]', "place": '{"floor":2,"town":"Köln"}',
}  # fmt: skip


@pytest.mark.parametrize("index", [(), tuple(THING)[1:]], ids=["plain", "indexed"])
async def test_fields_and_parameters_convert_alike_and_come_back_in_a_class(node, index):
    node.table("things", Thing, index=index)["x"] = Thing()
    assert repr(await node.sql("SELECT * FROM things")) == repr([THING])
    assert await node.sql("SELECT * FROM things", returns=Thing) == [Thing()]
    for name, value in vars(Thing()).items():
        assert await node.sql(f"SELECT _id FROM things WHERE {name} IS ?", value) == [{"_id": "x"}], name
    parts = "SELECT date(at) AS day, json_extract(place, '$.town') AS town, value FROM things, json_each(tags)"
    assert await node.sql(parts) == [{"day": "2027-01-03", "town": "Köln", "value": tag} for tag in "ab"]


async def test_an_outline_shows_the_same_values_as_its_model(node):
    node.table("things", Thing)["x"] = Thing()
    result = await sql_by_outline(node, "SELECT * FROM things", Thing)
    assert [dict(zip(result.columns, row, strict=True)) for row in result.rows] == [THING]


async def sql_by_outline(node, statement, model, is_strict=True):
    outlined = outlined_model(outline_of(model_of(model)).encode())
    return await inside.sql(node.space(), statement, models={"things": TableModel(outlined, (), is_strict)})


@pytest.mark.parametrize("name", [name for name in vars(Thing()) if name not in ("raw", "note", "tags", "place")])
async def test_a_value_converts_alike_in_a_list_and_in_a_nested_model(node, name):
    value = getattr(Thing(), name)
    box = make_dataclass("Box", [("own", type(value)), ("listed", list[type(value)]), ("thing", Thing)])
    node.table("things", box)["x"] = box(value, [value], Thing())
    equal = f"SELECT own = json_extract(listed, '$[0]') AND own = json_extract(thing, '$.{name}') AS same FROM things"
    assert await node.sql(equal) == [{"same": 1}]
    assert (await sql_by_outline(node, equal, box)).rows == [(1,)]
    assert await node.sql("SELECT _id FROM things WHERE own IN (SELECT value FROM json_each(?))", [value])
    assert await node.sql("SELECT * FROM things", returns=box) == [box(value, [value], Thing())]


@pytest.mark.parametrize(("factory", "cell"), [(list, "[]"), (lambda: ["new"], None)])
async def test_an_outline_knows_an_added_list_or_reports_its_record(node, factory, cell):
    node.table("things", Place)["x"] = Place("Bonn", 0)
    tagged = make_dataclass("Tagged", [("tags", list[str], field(default_factory=factory))], bases=(Place,))
    result = await sql_by_outline(node, "SELECT tags FROM things", tagged, is_strict=False)
    assert (result.rows, result.unfit) == ([(cell,)], {"things": int(cell is None)})
    if cell is None:
        with pytest.raises(InvalidValue, match=r"things\.x\.tags: .*`fill`"):
            await sql_by_outline(node, "SELECT tags FROM things", tagged)


async def test_bytes_and_keys_that_are_numbers_come_back_from_json(node):
    pydantic = pytest.importorskip("pydantic")
    fields = {"parts": list[bytes], "sizes": dict[int, timedelta]}
    checked = pydantic.create_model("Checked", **{name: (kind, ...) for name, kind in fields.items()})
    for model in (make_dataclass("Plain", fields.items()), checked):
        record = model(parts=[b"ab"], sizes={1: timedelta(hours=1)})
        node.table("things", model)["x"] = record
        assert await node.sql("SELECT * FROM things", returns=model) == [record]


async def test_rows_become_any_class_with_named_fields(node):
    pydantic = pytest.importorskip("pydantic")

    class Row(NamedTuple):
        till: str
        share: Decimal

    class Checked(pydantic.BaseModel):
        till: str
        share: Decimal = pydantic.Field(lt=1)

    select = "SELECT 0.1 + 0.2 AS share, min(till) AS till FROM sales"
    assert await node.sql(select, returns=Row) == [Row("a", Decimal("0.3"))]
    assert await node.sql(select, returns=Checked) == [Checked(till="a", share=Decimal("0.3"))]
    for statement, returns, text in [
        ("SELECT 'a' AS till, 2 AS share", Checked, "(?s)does not fit Checked.*share"),
        ("SELECT 'a' AS til WHERE 0", Row, "no field 'til'.*till, share"),
        ("SELECT 1 AS share", Row, "a column for each field"),
        ("SELECT 1", int, "named fields"),
    ]:
        with pytest.raises(InvalidValue, match=text):
            await node.sql(statement, returns=returns)


@pytest.mark.parametrize("by_alias", [True, False])
async def test_a_renamed_field_of_pydantic_gets_its_column(node, by_alias):
    pydantic = pytest.importorskip("pydantic")

    class Renamed(pydantic.BaseModel):
        model_config = pydantic.ConfigDict(serialize_by_alias=by_alias)
        city: str = pydantic.Field("nowhere", alias="town")

    node.table("places", Renamed)["x"] = Renamed(town="Bonn")
    assert await node.sql("SELECT * FROM places", returns=Renamed) == [Renamed(town="Bonn")]


async def test_pandas_takes_the_rows(node):
    pandas = pytest.importorskip("pandas")
    frame = pandas.DataFrame(await node.sql("SELECT till, cents FROM sales"))
    assert (list(frame.columns), frame.cents.sum()) == (["till", "cents"], sales_in(node.space()).sum("cents"))


async def test_a_number_matches_the_id_with_its_digits(node):
    node.table("tills", Place)["3"] = Place("Bonn", 0)
    assert await node.sql("SELECT s._id FROM sales s JOIN tills t ON t._id = s.cents") == [{"_id": "s3"}]


async def test_a_table_is_read_through_its_latest_model(node):
    node.space().map("sales").map("s1")["cents"] = "many"
    assert await node.sql("SELECT count(*) AS n FROM sales") == [{"n": 10}]
    with pytest.raises(InvalidValue, match=r"sales\.s1\.cents"):
        await node.sql(TOTAL)
    node.table("sales", Sale, strict=False)
    assert await node.sql(TOTAL) == [{"n": 10, "cents": 23}]
    assert await node.sql("SELECT 'sales' AS word") == [{"word": "sales"}]
    for number in range(MODELS_MAX + 2):  # as a notebook does
        node.table("sales", make_dataclass("Sale", [("till", str), ("version", int, number)]))
        assert await node.sql("SELECT count(*) AS n, max(version) AS v FROM sales") == [{"n": 10, "v": number}]


async def test_texts_lose_their_case_and_accents_in_any_script(node):
    for text, folded, plain in [
        ("Straße", "strasse", "Straße"),
        ("CRÈME", "crème", "CREME"),
        ("E\u0301", "e\u0301", "E"),
        ("Ώ Łø²", "ώ łø²", "Ω Łø²"),
        ("한글 が कु", "한글 が कु", "한글 が कु"),
        (12, "12", "12"),
        (None, None, None),
    ]:
        assert await node.sql("SELECT casefold(?1) AS f, unaccent(?1) AS p", text) == [{"f": folded, "p": plain}]


async def test_a_decimal_sum_equals_the_sum_of_whole_cents(node):
    rng = Random(1)
    cents = {str(till): [rng.randrange(-(10**9), 10**9) for _ in range(9)] for till in range(20)}
    records = {f"{till}/{amount}": Sale(till, amount) for till in cents for amount in cents[till]}
    node.table("paid", Sale).update(records)
    rows = await node.sql("SELECT till, decimal_sum(cents / 100.0 * 3) AS n FROM paid GROUP BY till")
    assert {row["till"]: row["n"] for row in rows} == {till: 3 * sum(cents[till]) / 100 for till in cents}
    assert await node.sql("SELECT decimal_sum(value) n FROM json_each(?)", [1e300, 0.1, -1e300]) == [{"n": 0.1}]


async def test_a_decimal_sum_of_rounded_differences_is_exact(node):
    rng = Random(1)
    difference = "json_extract(value, '$[0]') / 100.0 - json_extract(value, '$[1]') / 100.0"
    for digits in range(1, 15):
        cents = [[credit, credit - rng.randrange(999)] for credit in rng.choices(range(10**digits), k=50)]
        rows = await node.sql(f"SELECT decimal_sum(round({difference}, 2)) AS n FROM json_each(?)", cents)
        assert rows == [{"n": sum(credit - debit for credit, debit in cents) / 100}]


async def test_a_decimal_sum_treats_null_text_and_infinity_as_sum_does(node):
    for values in ("[]", "[null]", "[0, null]", '["1.5", "2 kg", "x"]', "[9e999, 1]", "[9e999, -9e999]"):
        (row,) = await node.sql("SELECT decimal_sum(value) AS ours, sum(value) AS plain FROM json_each(?)", values)
        assert row["ours"] == row["plain"], values


# -- refusals ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("statement", "text"),
    [
        ("SELECT * FROM sails", "no such table.*known tables are 'sales'"),
        ("SELECT sents FROM sales", "no such column.*'_id', 'till', 'cents'"),
        ("SELECT a.till, b.till FROM sales a, sales b", "2 columns named 'till'"),
        ("SELECT rowid FROM sales", "no such column.*'_id'"),
        ("SELECT ?", "bindings"),
        ("SELECT :till", "named parameter 'till'"),
        ("SELECT 1; SELECT 2", "one SELECT"),
        ("", "one SELECT"),
        ("SELECT '\0'", "one SELECT"),
        ("SELECT '\ud800'", "one SELECT"),
        ("SELECT [\x1b[2J]", r"\\x1b"),
        ("SELECT json('{')", "failed.*JSON"),
        ("SELECT CAST(x'ff' AS TEXT)", "failed.*decode"),
        ("SELECT 1" + " " * 100_000, "exceeds 100,000 bytes"),
        (None, "must be a string"),
    ],
    ids=lambda value: ascii(value)[:30],
)
async def test_a_wrong_statement_is_explained(node, statement, text):
    with pytest.raises(InvalidValue, match=text):
        await node.sql(statement)


async def test_parameters_that_would_match_nothing_in_silence_are_refused(node):
    node.table("things", Thing)
    for condition in ("till = ?", "till IN (?)", "tags IS NOT NULL AND till = ?"):
        for values in (("a",), ["a"], {"a", "b"}):
            with pytest.raises(InvalidValue, match="argument of its own"):
                await node.sql(f"SELECT tags FROM sales, things WHERE {condition}", values)
    listed = "SELECT count(*) AS n FROM sales WHERE _id IN (SELECT value FROM json_each(?))"
    assert await node.sql(listed, sales_in(node.space()).keys()) == [{"n": 10}]


async def test_names_that_sqlite_would_confuse_are_refused_and_others_work(node):
    for key in ("t", "T", "sqlite_x", 'a"b', "Bücher", "order"):
        node.table(key, Sale)[key] = Sale("a", 1)
    for key in ('a"b', "Bücher", "order"):
        assert await node.sql('SELECT _id FROM "{}"'.format(key.replace('"', '""'))) == [{"_id": key}]
    for key in ("t", "T", "sqlite_x"):
        with pytest.raises(InvalidValue, match=f"'{key}' .which SQL cannot read"):
            await node.sql(f"SELECT * FROM {key}")


async def test_a_statement_neither_writes_nor_reads_beyond_its_tables(tmp_path, small_blocks):
    async with node_in(tmp_path / "data") as node:
        space = node.space()
        for key in ("sales", "wages"):
            node.table(key, Sale).update(some_sales(range(10)))
            await node.sql(f"SELECT * FROM {key}")
        with closing(sqlite3.connect(next(tmp_path.glob("data/indexes/*/mirror.db")))) as database:
            hidden = ["wages", '"mirror:notes"', '"stub:0"', *mirrored_tables(database)]
            hidden += [f'{name[:-1]}:{part}"' for name in mirrored_tables(database) for part in ("marks", "log")]
        hidden += ["sqlite_master", "sqlite_temp_master", "sqlite_stat1", "dbstat", "sqlite_stmt", "pragma_table_list"]
        assert len(hidden) == 15
        other = tmp_path / "other.db"
        statements = [
            "DELETE FROM sales", "UPDATE sales SET cents = 0 RETURNING cents", "INSERT INTO sales VALUES (1, 2, 3)",
            "WITH x AS (SELECT 1) DELETE FROM sales", "DROP VIEW sales", "CREATE TABLE x (y)", "PRAGMA database_list",
            f"ATTACH '{other}' AS other", f"VACUUM INTO '{other}'", f"VACUUM INTO (SELECT '{other}')", "COMMIT",
            "ANALYZE", "REINDEX", "EXPLAIN SELECT * FROM sales", "QUERY PLAN SELECT * FROM sales",
            f"SELECT load_extension('{other}')", "SELECT fts3_tokenizer('simple')",
        ]  # fmt: skip
        for name in (*hidden, *(f"main.{name}" for name in hidden)):
            statements += [
                f"SELECT count(*) FROM sales, {name}",
                f"WITH sales AS (SELECT * FROM {name}) SELECT * FROM sales",
                f"SELECT 1 FROM {name} NATURAL JOIN (SELECT 'x' AS name, 'x' AS id, 'x' AS _id, 'x' AS sql)",
            ]
        for statement in statements:
            with pytest.raises(InvalidValue) as refusal:
                await inside.sql(space, statement, may_read="sales".__eq__)
            assert "wages" in statement or "wages" not in str(refusal.value)
        assert not other.exists()
        assert await node.sql(TOTAL) == total_of(some_sales(range(10)))


# -- limits ------------------------------------------------------------------------------------------------------------


async def test_a_huge_result_is_refused(node, monkeypatch):
    monkeypatch.setattr("gossamer.crdt.mirror.statement_run.ROWS_MAX", 50)
    assert len(await node.sql(ENDLESS + "SELECT i FROM n LIMIT 50")) == 50
    wide = ", ".join(f"zeroblob(16e6) AS c{number}" for number in range(1000))
    for statement, text in [
        (ENDLESS + "SELECT i FROM n", "exceeds 50 rows"),
        (ENDLESS + "SELECT zeroblob(1e7) FROM n", "exceeds 64 MiB"),
        ("SELECT zeroblob(1e9)", "a value .* exceeds 16,777,216 bytes"),
        (f"SELECT {wide}", "a value .* exceeds"),
    ]:
        with pytest.raises(InvalidValue, match=text):
            await node.sql(statement)


async def test_an_endless_statement_ends_at_the_limit_and_frees_its_thread():
    async with lone_node(sql_timeout_s=0.05) as node:
        sales_in(node.space()).update(some_sales(range(10)))
        with pytest.raises(InvalidValue, match=r"after 0\.05 s.*sql_timeout_s"):
            await node.sql(FOR_EVER)
        await eventually(lambda: not inside.running_statements(node.space()))


def test_the_cast_that_a_timeout_advises_makes_a_join_fit_the_limit(world):
    (host,) = world.spawn(1, config=NodeConfig(state=StateConfig(sql_timeout_s=0.05)))
    host.node.table("sales", Sale).update({str(number): Sale("a", number) for number in range(900)})
    join = "SELECT count(b.till) AS n FROM sales a LEFT JOIN sales b ON b._id = "
    with pytest.raises(InvalidValue, match=r"CAST\(number AS TEXT\)"):
        world.run(host.node.sql(join + "a.cents"))
    assert world.run(host.node.sql(join + "CAST(a.cents AS TEXT)")) == [{"n": 900}]


async def test_writes_queries_and_other_statements_continue_beside_an_endless_one(any_node):
    sales = sales_in(any_node.space())
    endless = await begun(any_node)
    sales.update(some_sales(range(5, 30), cents=1))
    assert sales.count({"till": "a"}) == 10
    assert await any_node.sql(TOTAL) == total_of(sales)
    assert not endless.done()
    endless.cancel()
    await eventually(lambda: not inside.running_statements(any_node.space()))


async def test_statements_that_overlap_each_see_the_writes_before_them(any_node, monkeypatch):
    monkeypatch.setattr("gossamer.crdt.mirror.mirror_database.BACKLOG_BYTES_MAX", 2000)
    sales = sales_in(any_node.space())
    rng = Random(1)

    async def write_and_read(number):
        sales.update(some_sales(range(number * 100, number * 100 + rng.choice([1, 1, 40]))))
        written = len(sales)
        (total,) = await any_node.sql(TOTAL)
        assert written <= total["n"] and [total] == total_of(dict(in_order_of_writing()[: total["n"]]))

    def in_order_of_writing():
        return sorted(sales.items(), key=lambda item: int(item[0][1:]))

    numbers = count(1)
    for _ in range(8):
        await asyncio.gather(*map(write_and_read, islice(numbers, rng.choice([1, 1, 6]))))


async def test_a_stop_interrupts_statements_and_ends_live_queries(any_node):
    live = any_node.live(TOTAL)
    await anext(live)
    waiting = asyncio.create_task(anext(live, "ended"))
    running = [await begun(any_node) for _ in range(5)]
    queued = asyncio.create_task(any_node.sql(TOTAL))
    await asyncio.sleep(0)
    await any_node.stop()
    assert await waiting == "ended"
    for task in (*running, queued):
        with pytest.raises(Closed):
            await task


async def test_a_statement_in_a_transaction_is_refused_and_shows_nothing_of_it(node):
    sales = sales_in(node.space())
    with pytest.raises(TransactionSpansAwait), node.space().transaction():
        sales.clear()
        assert not sales
        await node.sql(TOTAL)
    assert await node.sql(TOTAL) == total_of(some_sales(range(10)))


@pytest.mark.posix
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")  # that is the case under test
async def test_a_child_that_is_forked_during_a_statement_reads_its_tables(any_node):
    sales = sales_in(any_node.space())
    endless = await begun(any_node)
    child = multiprocessing.get_context("fork").Process(target=lambda: exit(sales.count({"till": "a"})), daemon=True)
    child.start()
    await eventually(lambda: child.exitcode is not None)
    assert child.exitcode == 4
    endless.cancel()


# -- live --------------------------------------------------------------------------------------------------------------


async def test_a_live_query_yields_only_results_that_differ_and_skips_to_the_last(any_node):
    sales = sales_in(any_node.space())
    live = any_node.live(TOTAL)
    assert await anext(live) == total_of(sales)
    sales["s0"] = replace(sales["s0"], till="z")
    waiting = asyncio.create_task(anext(live))
    for cents in (100, 200, 300):
        await any_node.sql(TOTAL)
        waiting.cancel()  # at whatever point it has reached
        sales["s1"] = Sale("a", cents)
    assert await anext(live) == total_of(sales)
    any_node.table("sales", make_dataclass("Sale", [("cents", str)]), strict=False)
    assert await anext(live) == [{"n": 10, "cents": None}]
    await live.aclose()
    assert await anext(live, "ended") == "ended"


def test_both_block_on_a_node_without_asyncio():
    with lone_node() as node:
        sales = sales_in(node.space())
        live = node.space().live("SELECT * FROM sales WHERE cents > ?", 1, returns=Sale)
        assert next(live) == node.sql("SELECT * FROM sales") == []
        sales.update(some_sales(range(3)))
        assert next(live) == [Sale("c", 2)]
    assert list(live) == []


def test_a_simulated_statement_has_virtual_time_and_repeatable_random_numbers():
    def run():
        with World(seed=1) as world:
            (host,) = world.spawn(1, config=NodeConfig(state=StateConfig(sql_timeout_s=0.1)))
            sales_in(host.node.space()).update(some_sales(range(3)))
            with pytest.raises(InvalidValue, match="interrupted"):
                world.run(host.node.sql(FOR_EVER))
            world.run_for(120.0)
            (row,) = world.run(host.node.sql("SELECT time('now') t, random() r"))
            return row["t"][:5], row["r"], world.trace_hash

    first = run()
    assert first == run() and first[0] == "00:02"


# -- across restarts ---------------------------------------------------------------------------------------------------


async def test_the_index_files_of_early_releases_are_deleted(tmp_path):
    old = tmp_path / "indexes" / "0123" / "4567-89ab.db"
    old.parent.mkdir(parents=True)
    old.touch()
    async with node_in(tmp_path):
        assert not old.exists()


async def test_a_first_statement_after_a_restart_reads_few_records(tmp_path, small_blocks, read_ids):
    async with node_in(tmp_path) as node:
        node.table("sales", Sale, index="cents").update({str(number): Sale("north", number) for number in range(99)})
        await settled(node)
    read_ids.clear()
    async with node_in(tmp_path) as node:
        node.table("sales", Sale, index="cents")
        assert await node.sql("SELECT count(*) AS n FROM sales WHERE till = 'north'") == [{"n": 99}]
    assert len(read_ids) <= 32  # those that are in no block


async def test_commands_read_a_table_through_the_model_of_an_earlier_run(tmp_path):
    async with node_in(tmp_path) as node:
        sales_in(node.space()).update(some_sales(range(10)))
    async with node_in(tmp_path) as node:
        assert (await inside.sql(node.space(), TOTAL)).rows == [(10, 24)]
        with pytest.raises(InvalidValue, match=r"open it with `table\(\)`"):
            await node.sql(TOTAL)


@pytest.mark.parametrize(
    "field", [("odd", int, 10**30), ("odd", enum.Enum("Odd", {"A": object()}) | None, None)], ids=["default", "enum"]
)
async def test_a_model_without_an_outline_works_in_its_own_program(tmp_path, field):
    model = make_dataclass("Odd", [("cents", int), field])
    async with node_in(tmp_path) as node:
        node.table("sales", Sale)["a"] = Sale("a", 3)
        assert node.table("sales", model, index="cents").count({"cents": 3}) == 1
        assert await node.sql(TOTAL) == [{"n": 1, "cents": 3}]


async def test_a_table_can_be_opened_for_the_first_time_after_the_stop(tmp_path):
    async with node_in(tmp_path) as node:
        space = node.space()
        space.map("sales").map("a").update({"till": "a", "cents": 3})
    assert sales_in(space).sum("cents") == 3


async def test_a_statement_that_meets_damage_is_answered_from_a_new_mirror(tmp_path, small_blocks, caplog):
    expected = some_sales(range(300))
    async with node_in(tmp_path) as node:
        sales_in(node.space()).update(expected)
        await node.sql(TOTAL)
        await settled(node)
        await node.space().flush()
    (file,) = tmp_path.glob("indexes/*/mirror.db")
    with closing(sqlite3.connect(file)) as database:
        (name,) = mirrored_tables(database)
        (page,) = database.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", [name.strip('"')]).fetchone()
        (page_bytes,) = database.execute("PRAGMA page_size").fetchone()
    with file.open("r+b") as opened:
        opened.seek((page - 1) * page_bytes)
        opened.write(b"\xff" * page_bytes)
    async with node_in(tmp_path) as node:
        sales_in(node.space())
        assert await node.sql("SELECT * FROM sales ORDER BY _id", returns=Sale) == [
            *map(expected.get, sorted(expected))
        ]
    assert "indexes of the space 'main'" in caplog.text


def test_the_guide_prints_what_it_shows(tmp_path, monkeypatch, capsys):
    page = (Path(__file__).parents[3] / "docs/guides/queries.md").read_text(encoding="utf-8")
    program = "".join(re.findall(r"```python\n(.*?)```", page, flags=re.S))
    monkeypatch.chdir(tmp_path)
    local = program.replace('Node("desk",', 'Node("desk", listen="127.0.0.1:0", discovery=False,')
    exec(local, {"__name__": __name__})
    assert capsys.readouterr().out.splitlines() == re.findall(r"# -> (.*)", program)
