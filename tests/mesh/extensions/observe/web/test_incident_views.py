"""The views and actions for an incident, in Chromium. All names contain markup, which must stay text."""

from __future__ import annotations

import asyncio
from pathlib import Path

from gossamer import Agent, Fatal, MemoryBroker, TaskContext
from gossamer.mesh.extensions.consensus.extension import ConsensusExtension
from tests.mesh.extensions.observe.web.browser import Tab
from tests.mesh.extensions.observe.web.page_nodes import served
from tests.mesh.extensions.observe.web.test_page import devtools, marked, pytestmark, tab

__all__ = ["devtools", "pytestmark", "tab"]


async def shows_as_text(tab: Tab, selector: str, text: str) -> None:
    await tab.shows(selector, text)
    assert not await tab.evaluate("document.querySelectorAll('main img').length")
    assert await tab.evaluate("document.documentElement.scrollWidth <= innerWidth")


async def test_an_operator_finds_and_ends_the_trouble_on_a_phone(tab: Tab, tmp_path: Path) -> None:
    agent = Agent("shop")
    repaired = asyncio.Event()

    async def fetch_prices() -> None:
        await repaired.wait()

    @agent.task("order")
    async def order(ctx: TaskContext) -> int:
        await ctx.step(marked("step"), fetch_prices)
        return await ctx.receive(marked("signal"), returns=int)

    @agent.task(marked("mail"), cron="0 3 29 2 *", timezone="Europe/Berlin")
    async def mail() -> None:
        if not repaired.is_set():
            raise Fatal("the server smtp.example.com has refused the message, since the mailbox of kim is full")

    async with served(tmp_path, [agent], names=[marked("ann")], has_disk=True, write=True) as page:
        (node,) = page.nodes
        hanging = await node.submit("order", key="order-7")
        await node.submit(marked("report"))
        await asyncio.gather(*[await node.submit(marked("mail")) for _ in range(2)], return_exceptions=True)
        await ConsensusExtension.of(node).voters.found(node.name)
        await node.lock(marked("lock")).acquire()
        await node.kv("main").put(marked("key"), marked("value"))
        await node.blobs.put(b"12345", 1)
        queue = MemoryBroker("orders")
        queue.put({marked("field"): 1})
        node.bridge(queue, "task:order")
        node.bridge("topic:news", MemoryBroker("news"))

        await tab.resize(390)
        for view, text in (
            ("schedules", marked("mail")),
            ("locks", marked("lock")),
            ("kv", marked("key")),
            ("blobs", "5 B"),
            ("dead-letters", "No dead letters"),
            ("routes", "stopped"),
        ):
            await page.open(tab, view)
            await shows_as_text(tab, f"#{view}", text)
        await tab.use("button", "Dismiss")
        await tab.counts("#routes .card", 1)
        await page.open(tab, "agents")
        await shows_as_text(tab, "td", "2 (100%)")

        await page.open(tab, "task?id=order-7")
        await tab.until(f"location.hash.includes('{hanging.id}')")
        await tab.use("#running summary", marked("step"))
        await shows_as_text(tab, "#running pre", "in fetch_prices")
        repaired.set()
        await shows_as_text(tab, "h2", marked("signal"))
        await tab.focus(".signal input")
        await tab.type("17")
        await tab.press("Enter")
        await tab.shows("#result", "17")

        await page.open(tab, "tasks")
        await tab.shows("#tasks", "no agent offers")
        for command, report in (("Retry 2", "2 of 2 tasks retried."), ("Cancel 1", "1 of 1 task canceled.")):
            await tab.focus("th input")
            await tab.press(" ")
            await shows_as_text(tab, "#batch", command)
            await tab.use("#batch button", command)
            await tab.use("#batch button", "Yes")
            await tab.shows(".notice", report)
            await tab.counts("#tasks .badge.good", 3)
        await tab.shows("#tasks .badge", "canceled")
