"""The buttons, forms and figures of the page, in Chromium: each does, or says, what has happened."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.demo.nodes import Cluster
from gossamer.mesh.extensions.demo.web import Playground
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from gossamer.mesh.extensions.observe.web.own_token import OwnToken
from tests.lan.lan import NEVER_S
from tests.mesh.extensions.observe.web.browser import Tab
from tests.mesh.extensions.observe.web.page_nodes import served
from tests.mesh.extensions.observe.web.test_page import REFRESH, TOKEN, devtools, pytestmark, tab
from tests.mesh.extensions.observe.web.test_tables import Sale, run

__all__ = ["devtools", "pytestmark", "tab"]


async def text_of(tab: Tab, selector: str) -> str:
    return str(await tab.evaluate(f"document.querySelector({selector!r}).innerText"))


async def test_the_demo_is_restored_without_a_running_node_and_drops_no_click(tab: Tab) -> None:
    may_change = asyncio.Event()

    async def act(fields: dict[str, Any]) -> Any:
        if fields:
            await may_change.wait()
        return await playground.act(fields)

    async with Cluster() as cluster:
        playground = Playground(cluster, ("ann", "ben"))
        await playground.start()
        for name in ("ann", "ben"):
            await playground.act({"node": name, "fault": "killed"})
        async with open_page(WebOptions(address="127.0.0.1:0"), playground.locate, {"demo": act}) as page:
            assert page is not None
            page.unlock_with(lambda: OwnToken(TOKEN, None))
            await tab.follow(page.url, TOKEN)
            await tab.shows("main", "No demo node is running")
            await tab.use("[aria-label='Restart ann']")
            await tab.use("[aria-label='Restart ben']")
            await tab.counts("#faults [aria-disabled=true]", 2)
            may_change.set()
            await tab.shows(".tiles", "2 of 2")

            may_change.clear()
            await tab.use("[aria-label='Freeze ben']")
            await tab.shows("[aria-label='Kill ben']:disabled")
            may_change.set()
            await tab.shows("[aria-label='Thaw ben']")
        await asyncio.gather(*(each.kill() for each in cluster.nodes))


async def test_a_cancel_is_only_requested_while_a_once_runs(tab: Tab, tmp_path: Path) -> None:
    agent, began, may_end = Agent("shop"), asyncio.Event(), asyncio.Event()

    async def charge() -> None:
        began.set()
        await may_end.wait()

    @agent.task("pay")
    async def pay(ctx: TaskContext) -> None:
        await ctx.once("charge", charge)
        await ctx.sleep(3600)

    async with served(tmp_path, [agent], write=True) as page:
        paying = await page.nodes[0].submit(pay)
        for _ in range(2):
            await page.nodes[0].submit("later")
        await asyncio.wait_for(began.wait(), NEVER_S)
        await page.open(tab, "tasks")
        await tab.counts("#tasks tbody tr", 3)
        await tab.focus("th input")
        await tab.press(" ")
        await tab.use("#batch button", "Cancel 3")
        await tab.use("#batch button", "Yes")
        await tab.shows(".notice", "2 of 3 tasks canceled. Cancel requested for 1.")
        await tab.shows("#tasks tr:has(.busy)", "cancel requested")

        await tab.use("#tasks a", "pay")
        await tab.shows(".notice", "Cancel requested")
        assert "Cancel" not in await text_of(tab, ".heading")
        may_end.set()
        await tab.shows("h1 .badge", "canceled")
        assert "Cancel requested" not in await text_of(tab, "main") and (await paying.refresh()).state == "canceled"


async def test_a_task_that_completes_despite_a_cancel_is_not_counted_as_canceled(tab: Tab, tmp_path: Path) -> None:
    agent, began, may_end = Agent("shop"), asyncio.Event(), asyncio.Event()

    async def charge() -> None:
        began.set()
        await may_end.wait()

    @agent.task("pay")
    async def pay(ctx: TaskContext) -> None:
        await ctx.once("charge", charge)

    async with served(tmp_path, [agent], write=True) as page:
        await page.nodes[0].submit(pay)
        await asyncio.wait_for(began.wait(), NEVER_S)
        await page.open(tab, "tasks")
        await tab.focus("td input")
        await tab.press(" ")
        await tab.use("#batch button", "Cancel 1")
        await tab.use("#batch button", "Yes")
        await tab.shows(".notice", "Cancel requested for 1.")
        may_end.set()
        await tab.shows(".notice", "ended as completed")
        assert "0 of 1 task canceled." in await text_of(tab, ".notice")


async def test_tasks_are_submitted_from_their_list_and_counted_while_they_ask(tab: Tab, tmp_path: Path) -> None:
    agent = Agent("desk")

    @agent.task("archive")
    async def archive() -> None: ...

    @agent.task("review")
    async def review(ctx: TaskContext, title: str) -> list[str]:
        return [title, await ctx.ask("Good?", returns=str)]

    async with served(tmp_path, [agent], write=True) as page:
        await page.open(tab, "tasks")
        await tab.use(".heading button", "Submit a task")
        await tab.focus("#try select")
        await tab.press("r")
        await tab.focus("#try textarea")
        await tab.type("two")
        await tab.press("Enter", shift=True)
        await tab.type("lines")
        await tab.use("#try button", "Submit")
        await tab.shows("#tasks", "Good?")
        (listed,) = await page.nodes[0].tasks()

        await tab.use(".side a", "Mesh")
        await tab.shows(".tiles div", "Awaiting an answer1")
        await tab.shows(".tiles div", "Tasks queued")
        await tab.use(".tiles a")
        await tab.focus(".question textarea")
        await tab.type("no")
        await tab.press("Enter")
        assert await page.nodes[0].task(listed.id).result(NEVER_S) == ["two\nlines", "no"]


async def test_a_form_does_not_report_an_outage_that_is_over(tab: Tab, tmp_path: Path) -> None:
    agent = Agent("desk")

    @agent.task("archive")
    async def archive() -> None: ...

    async with served(tmp_path, [agent], write=True) as page:
        await page.open(tab, "offer?agent=desk&kind=task&name=archive")
        await tab.focus("#try button", "Submit")
        await tab.evaluate("window.real = fetch; fetch = () => Promise.reject(new TypeError())")
        await tab.press("Enter")
        await tab.shows(".pulse", "Not connected")
        await tab.evaluate(f"fetch = real; {REFRESH}")
        await tab.shows(".pulse", "Live")
        await tab.shows("#try [role=alert]", "This request got no answer: check whether it had its effect")
        assert "does not answer" not in await text_of(tab, "main")


async def test_a_long_table_and_a_long_result_have_pages_and_a_count(tab: Tab, tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        sales = page.nodes[0].table("sales", Sale)
        sales.update({f"{number:04}": Sale("tea", number) for number in range(2051)})
        del sales["0000"]
        await page.open(tab, "tables?table=sales")
        await tab.shows("#records .aside", "2,050 records")
        for button, text, first in (
            ("Next", "101 to 200 of 2,050", "0101"),
            ("Last", "2,001 to 2,050 of 2,050", "2001"),
            ("Previous", "1,901 to 2,000 of 2,050", "1901"),
            ("First", "1 to 100 of 2,050", "0001"),
        ):
            await tab.use("#records .pages button", button)
            await tab.shows("#records tr:first-child td", first)
            await tab.shows("#records .pages", text)

        await run(tab, "SELECT cents FROM sales ORDER BY cents DESC")
        await tab.use("#result .pages button", "Last")
        await tab.shows("#result .pages", "2,001 to 2,050 of 2,050")
        assert await text_of(tab, "#result td") == "50"

        page.nodes[0].table("refunds", Sale)
        for table, text in (("refunds", "This table has no records"), ("sails", "has no table 'sails'")):
            await tab.open(f"{page.url}#/tables?table={table}")
            await tab.shows("#records", text)
