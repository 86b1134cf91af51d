"""The view Tables: its requests, and the page in Chromium."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta
from pathlib import Path

import aiohttp
import pytest

from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from gossamer.mesh.extensions.observe.web import table_views
from gossamer.mesh.trust.statements import Grant, Privacy
from tests.mesh.extensions.audit.test_callers import BEARER, TOKEN, Hall
from tests.mesh.extensions.observe.web.browser import CHROMIUM, Tab
from tests.mesh.extensions.observe.web.page_nodes import Served, served
from tests.mesh.extensions.observe.web.test_page import LARGE, devtools, marked, tab  # noqa: F401 - fixtures


@dataclass
class Sale:
    item: str
    cents: int | None = None
    tags: list[str] = field(default_factory=list)


async def test_records_are_shown_as_stored_also_without_a_model(tmp_path: Path) -> None:
    async with served(tmp_path, names=("ann", "ben")) as page:
        ben = page.nodes[1]
        sales = ben.table("sales", Sale)
        sales.update({"a": Sale("x" * 5000, LARGE, ["é"]), "b": Sale("deleted"), "c": Sale("NULL"), "d": Sale("more")})
        del sales["b"]
        ben.map("settings")["theme"] = "dark"
        await ben.space().confirm("all", timeout=None)
        assert await page.post("space-tables") == (200, {"tables": [{"key": "sales", "columns": None}]})
        _, grid = await page.post("table-records", {"table": "sales", "limit": 2})
        names = [column["name"] for column in grid["columns"]]
        assert [dict(zip(names, row, strict=True)) for row in grid["rows"]] == [
            {"_id": "a", "item": "x" * (table_views.CELL_CHARS - 1) + "…", "cents": str(LARGE), "tags": '["é"]'},
            {"_id": "c", "item": "NULL", "cents": None, "tags": "[]"},
        ]
        assert grid["has_more"] and [it["name"] for it in grid["columns"] if it["is_number"]] == ["cents"]
        status, refusal = await page.post("sql-preview", {"statement": "SELECT * FROM sales"})
        assert status == 422 and "no model for the table 'sales'" in refusal["error"]
        assert "--model" not in refusal["error"]  # its import would run the user's script


async def test_pages_have_each_record_once_and_the_count_agrees(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        page.nodes[0].space().defaults({"sales": {"000": Sale("a deleted default leaves its id")}})
        sales = page.nodes[0].table("sales", Sale)
        sales.update({f"{number:03}": Sale("tea") for number in range(1, 130)})
        for number in range(0, 130, 3):
            del sales[f"{number:03}"]
        expected = [f"{number:03}" for number in range(130) if number % 3]
        assert await page.post("table-count", {"table": "sales"}) == (200, len(expected))
        for limit in (7, 43):
            offsets = range(0, len(expected), limit)
            grids = [
                (await page.post("table-records", {"table": "sales", "offset": at, "limit": limit}))[1]
                for at in offsets
            ]
            assert [row[0] for grid in grids for row in grid["rows"]] == expected
            assert [grid["has_more"] for grid in grids] == [True] * (len(grids) - 1) + [False]
        status, refusal = await page.post("table-records", {"table": "sails"})
        assert status == 422 and "no table 'sails'" in refusal["error"]


async def test_a_query_of_an_invalid_value_names_the_way_to_run_it(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        page.nodes[0].table("sales", Sale).update({"a": Sale("tea", 1), "b": Sale("milk", 2)})
        page.nodes[0].map("sales").map("b")["cents"] = "many"
        request = {"statement": "SELECT sum(cents) FROM sales"}
        status, refusal = await page.post("sql-preview", request)
        assert status == 422 and "Read invalid values as NULL" in refusal["error"]
        assert (await page.post("sql-preview", request | {"is_strict": False}))[1]["rows"] == [["1"]]
        _, grid = await page.post("table-records", {"table": "sales"})
        assert [row[:3] for row in grid["rows"]] == [["a", "tea", "1"], ["b", "milk", "many"]]


async def test_a_query_is_cut_to_what_the_page_shows_and_waits_for_another_result(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        sales = page.nodes[0].table("sales", Sale)
        sales.update({str(number): Sale("tea", number) for number in range(5)})
        columns = ", ".join(f"cents + {number}.0 AS c{number}" for number in range(table_views.COLUMNS_MAX + 2))
        request = {"statement": f"SELECT {columns} FROM sales ORDER BY cents DESC", "limit": 2}
        _, first = await page.post("sql-preview", request)
        assert [row[0] for row in first["rows"]] == ["4.0", "3.0"]
        assert (first["count"], first["has_more"], first["hidden_columns"]) == (5, True, 2)
        waiting = asyncio.create_task(page.post("sql-preview", request | {"seen": first["seen"]}))
        sales["0"] = Sale("milk", 0)
        await page.post("status")
        sales["5"] = Sale("tea", 5)
        assert (await waiting)[1]["count"] == 6


async def test_a_caller_sees_the_tables_of_a_private_space_only_with_a_grant(tmp_path: Path) -> None:
    (tokens := tmp_path / "tokens").write_text(f"{TOKEN} ann\n")
    hall = Hall()
    async with hall.node:
        hall.publish(Grant("hall", "namespace", "hr", "write", 0))
        hall.publish(Privacy("hr"))
        hall.node.space("hr/pay").table("sales", Sale)["1"] = Sale("secret")
        control = ControlServer(hall.node, tmp_path, leave=lambda: None, version="0")
        await control.start()
        options = WebOptions(address="127.0.0.1:0", tokens=tokens)
        fields = {"space": "hr/pay", "table": "sales", "statement": "SELECT * FROM sales"}
        try:
            async with open_page(options, lambda: tmp_path) as opened, aiohttp.ClientSession(headers=BEARER) as http:
                page = Served([hall.node], control, opened.url, http)
                for status in (403, 200):
                    for name in ("space-tables", "table-records", "sql-preview"):
                        assert (await page.post(name, fields))[0] == status
                    hall.grant(pattern="hr")
        finally:
            await control.stop()


@dataclass
class Shift:
    begins: datetime
    pause: time
    length: timedelta
    note: str


@pytest.mark.parametrize("text", ["2027-01-02T10:38:32", "2027-01-02T10:38:32Z", "2027-01-02T10:38:32.5+02:00"])
async def test_a_shown_time_finds_its_record_in_sql(text: str, tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        begins = datetime.fromisoformat(text)
        page.nodes[0].table("shifts", Shift)["a"] = Shift(begins, begins.timetz(), timedelta(hours=8), text)
        _, grid = await page.post("table-records", {"table": "shifts"})
        for column, cell in zip(grid["columns"], grid["rows"][0], strict=True):
            statement = f"SELECT _id FROM shifts WHERE {column['name']} = '{cell}'"
            assert await page.nodes[0].sql(statement) == [{"_id": "a"}]


async def test_a_table_with_only_defaults_is_listed(tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        page.nodes[0].space().defaults({"sales": {"a": Sale("tea")}, "settings": {"tax": 19}, "tills": ["a"], "n": 1})
        assert await page.post("space-tables") == (200, {"tables": [{"key": "sales", "columns": None}]})


async def run(tab: Tab, statement: str) -> None:  # noqa: F811
    await tab.focus("#query textarea")
    await tab.evaluate("document.activeElement.select()")
    await tab.type(statement)
    await tab.use("#query button", "Run")


@pytest.mark.slow
@pytest.mark.skipif(not CHROMIUM, reason="needs Chromium: apt-get install chromium")
async def test_a_table_is_browsed_and_a_query_follows_its_changes(tab: Tab, tmp_path: Path) -> None:  # noqa: F811
    async with served(tmp_path) as page:
        node = page.nodes[0]
        node.table(marked("table"), Sale)[marked("id")] = Sale(marked("item") + "\u202e" + "x" * 500, LARGE)
        sales = node.table("sales", Sale)
        await tab.resize(360)
        await page.open(tab)
        await tab.use(".side a", "State")
        await tab.use(".segments a", "Tables")
        await tab.use("#tables a", marked("table"))
        for text in (marked("id"), marked("item") + r"\u202e", str(LARGE)):
            await tab.shows("#records td", text)
        await tab.use("#query button", "Run")  # the example counts this table
        await tab.shows("#result td", "1")

        await run(tab, "SELECT price FROM sales")
        await tab.shows("#result [role=alert]", "cents")
        await run(tab, 'SELECT item AS "<img src=x>", sum(cents) FROM sales GROUP BY item')
        await tab.shows("#result", "No rows")
        await tab.shows("#result th", "<img src=x>")
        for total in ("220", "440"):
            sales.add(Sale(marked("tea"), 220))
            await tab.shows("#result td.number", total)
        assert await tab.evaluate("document.querySelectorAll('img[src=x]').length") == 0
        await tab.until("document.documentElement.scrollWidth <= innerWidth")


@pytest.mark.slow
@pytest.mark.skipif(not CHROMIUM, reason="needs Chromium: apt-get install chromium")
async def test_the_page_offers_sql_once_it_has_a_model(tab: Tab, tmp_path: Path) -> None:  # noqa: F811
    async with served(tmp_path, names=("ann", "ben")) as page:
        page.nodes[1].table("ben's sales", Sale)["a"] = Sale("tea")
        await page.open(tab)
        await tab.use(".side a", "State")
        await tab.use(".segments a", "Tables")
        await tab.use("#tables a", "ben's sales")
        await tab.shows("#records td", "tea")
        await tab.counts("#query", 0)
        await tab.shows("#no-model", "no program has used that table here")
        page.nodes[0].table("ben's sales", Sale)
        await tab.use("#query button", "Run")
        await tab.shows("#result td", "1")
