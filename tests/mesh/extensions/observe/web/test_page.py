"""The page in Chromium, with real nodes. Tests use the keyboard alone, unless the mouse is their subject."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Literal

import pytest
from msgspec import Meta

from gossamer import Agent, Fatal, TaskContext, TaskFailed
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.extensions.demo.nodes import Cluster
from gossamer.mesh.extensions.demo.web import Playground
from gossamer.mesh.extensions.observe.cli.page import WebOptions, open_page
from gossamer.mesh.extensions.observe.web.own_token import OwnToken
from tests.lan.lan import NEVER_S
from tests.mesh.cli.nodes import Nodes
from tests.mesh.extensions.observe.web.browser import CHROMIUM, Tab, attached, chromium
from tests.mesh.extensions.observe.web.page_nodes import served

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not CHROMIUM, reason="needs Chromium: apt-get install chromium")]

TOKEN = "0123456789abcdef"
LARGE = 2**53 + 1  # JavaScript would round it


def marked(what: str) -> str:
    return f"{what}\"'><img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def devtools(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with chromium(tmp_path_factory.mktemp("chromium")) as address:
        yield address


@pytest.fixture
async def tab(devtools: str) -> AsyncIterator[Tab]:
    async with attached(devtools) as opened:
        yield opened


async def test_a_kill_a_partition_and_a_heal_appear(tab: Tab) -> None:
    async with Cluster() as cluster:
        playground = Playground(cluster, ("ann", "ben", "cal"))
        await playground.start()
        async with open_page(WebOptions(address="127.0.0.1:0"), playground.locate, {"demo": playground.act}) as page:
            assert page is not None
            page.unlock_with(lambda: OwnToken(TOKEN, None))
            await tab.follow(page.url, TOKEN)
            await tab.counts(".graph .rtt", 3)  # one of the links is not ann's own

            await tab.use("[aria-label='Partition cal']")
            await tab.shows(".graph [data-condition=unreachable]", "cal")
            await tab.counts(".graph .cut", 1)
            await tab.counts(".graph .link", 1)
            await tab.shows("#doctor", "cal is down")

            await tab.use("[aria-label='Heal cal']")
            await tab.counts(".graph .link", 3)
            await tab.counts(".graph .cut", 0)

            await tab.counts("#faults [aria-disabled=true]", 0)
            await tab.use("[aria-label='Kill ben']")
            await tab.shows(".graph [data-condition=crashed]", "ben")
            await tab.counts(".graph .cut", 0)
            await tab.shows(".tiles", "2 of 3")

            await tab.counts("#faults [aria-disabled=true]", 0)
            await tab.use("[aria-label='Kill cal']")
            await tab.shows("main .notice", "Mesh not reached")
        await tab.shows("main .notice", "Not connected")
        await asyncio.gather(*(each.kill() for each in playground.running()))


@dataclass
class Address:
    city: str


@dataclass
class Order:
    accept: bool
    count: Annotated[int, Meta(ge=1)]
    to: Address
    tags: list[str]
    size: Literal["s", "m"] = "m"


async def test_a_question_is_answered_in_the_form_of_its_schema(tab: Tab, tmp_path: Path) -> None:
    agent = Agent("shop")

    @agent.task("order")
    async def order(ctx: TaskContext) -> Order:
        return await ctx.ask("What do we send?", {"stock": LARGE, "to": "a\u202eb"}, returns=Order)

    async with served(tmp_path, [agent], ("ann", "ben"), write=True) as page:
        await page.open(tab)
        task = await page.nodes[0].submit(order)
        await tab.use(".side a", "Inbox")
        await tab.shows(".question pre", str(LARGE))
        await tab.shows(".question pre", r"a\u202eb")
        await tab.focus(".question input")
        await tab.press(" ")
        for text in ("0", "Oslo", '["red"]'):
            await tab.press("Tab")
            await tab.type(text)
        await tab.use(".question button", "Write JSON")
        typed = json.loads(await tab.until("document.querySelector('.mode:enabled textarea').value"))
        assert typed == {"accept": True, "count": 0, "to": {"city": "Oslo"}, "tags": ["red"]}
        await tab.use(".question button", "Answer")
        await tab.shows(".question [role=alert]", "count")
        await tab.use(".question button", "Use the form")

        await tab.focus(".question input[pattern]")
        await tab.evaluate("document.activeElement.select()")
        await tab.type(str(LARGE))
        await tab.press("Enter")  # the other fields have kept their text
        assert await task.result(NEVER_S) == Order(True, LARGE, Address("Oslo"), ["red"])
        await tab.shows("main", "No open questions")
        await tab.use("main a", "Show the task")
        await tab.shows("#history", "answered by web page")


@pytest.mark.soak
async def test_a_task_is_submitted_and_steered(tab: Tab, tmp_path: Path) -> None:
    agent, runs = Agent("mill"), list[int]()

    @agent.task("grind")
    async def grind(ctx: TaskContext, grains: int) -> None:
        runs.append(grains)
        if len(runs) == 1:
            raise Fatal("the stone broke")
        await ctx.sleep(3600, name="cool")

    @agent.capability("count")
    async def count(to: int) -> AsyncIterator[int]:
        for each in range(to):
            yield each

    async with served(tmp_path, [agent], write=True) as page:
        await page.open(tab, "agents")
        for name, number, outcome in (("count", "3", "[0, 1, 2]"), ("grind", "7", "Submitted")):
            await tab.use(".side a", "Agents")
            await tab.use("td a", name)
            await tab.focus("#try input")
            await tab.type(number)
            await tab.press("Enter")
            await tab.shows("#try", outcome)
        await page.open(tab, "tasks?state=failed")
        await tab.use("#tasks a", "grind")
        await tab.shows("#error pre", "in grind")
        for button, state in (("Retry", "scheduled"), ("Pause", "paused"), ("Resume", "scheduled"), ("Cancel", "")):
            await tab.use(".heading button", button)
            await tab.shows("h1 .badge", state)
        await tab.use(".heading button", "Yes, cancel")
        await tab.shows("h1 .badge", "canceled")
        assert {*runs} == {7}


REFRESH = "document.dispatchEvent(new Event('visibilitychange'))"


async def test_a_double_click_counts_once_and_a_closed_question_says_so(tab: Tab, tmp_path: Path) -> None:
    agent = Agent("desk")

    @agent.task("review")
    async def review(ctx: TaskContext) -> None:
        with suppress(KeyError):
            await ctx.options(retries=0).step("look", {}.__getitem__, "handled")
        await ctx.ask("Good?", returns=str)

    async with served(tmp_path, [agent], write=True) as page:
        await page.open(tab, "offer?agent=desk&kind=task&name=review")
        for count in (1, 2):
            await tab.click("#try button", "Submit", count=count)
            await tab.shows("#try", "Submitted")
        (listed,) = (await page.post("task-list"))[1]["tasks"]
        task = page.nodes[0].task(listed["id"])
        await anext(each async for each in task.events() if each.question)
        await tab.use(".side a", "Traces")
        await tab.shows("#traces .badge", "open")

        await tab.use(".side a", "Inbox")
        await tab.focus(".question textarea")
        await tab.type("half a")
        await task.cancel()
        await anext(each async for each in task.events() if each.state == "canceled")
        await tab.evaluate(REFRESH)
        await tab.shows(".question", "no longer open")
        await tab.use(".question a")
        await tab.shows("#error", "canceled")
        await tab.counts("#error pre", 0)
        await tab.use(".side a", "Traces")
        await tab.shows("#traces .badge", "canceled")


async def test_the_holders_of_a_partial_space_appear_in_the_page_and_in_status(
    tab: Tab, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with served(tmp_path, names=("ann", "ben")) as page:
        await page.nodes[1].space(marked("orders"), replicas=2).ready()
        await page.open(tab, "state")
        await tab.shows("#holders", "ann, ben")
        await tab.shows("#holders", marked("orders"))
        await asyncio.to_thread(run, ["status", "--data", str(tmp_path)])
        assert "(replicas=2): kept by ann, ben" in " ".join(capsys.readouterr().out.split())


async def test_a_node_that_does_not_answer_is_not_live(tab: Tab, tmp_path: Path) -> None:
    async with served(tmp_path) as page:
        await page.open(tab, "state")
        await tab.shows(".pulse", "Live")
        await tab.evaluate("window.real = AbortSignal.timeout; AbortSignal.timeout = () => AbortSignal.abort()")
        await tab.evaluate(REFRESH)
        await tab.shows(".pulse", "Not connected")
        await tab.shows("main .notice", "has not answered for 8 s")
        await tab.evaluate(f"AbortSignal.timeout = real; {REFRESH}")
        await tab.shows(".pulse", "Live")


async def test_markup_stays_text_in_every_view_which_fits_a_phone(tab: Tab, tmp_path: Path) -> None:
    agent = Agent(marked("agent"))

    async def call(choice: Literal["choice\"'><img src=x onerror=alert(1)>"]) -> None: ...

    call.__doc__ = marked("about")
    agent.capability(marked("call"))(call)

    async def fail() -> None:
        raise Fatal(marked("error"))

    @agent.task(marked("task"))
    async def work(ctx: TaskContext, text: Any) -> None:
        try:
            await ctx.step(marked("step"), fail)
        except Fatal:
            await ctx.ask(marked("question"), {marked("field"): marked("data")})

    async with served(tmp_path, [agent], ("ann", marked("node")), write=True) as page:
        for each in page.nodes:  # in one turn of the loop, so the writes are concurrent
            each.space(marked("space")).register(marked("key")).set(marked(f"value of {each.name[:3]}"))
        task = await page.nodes[0].submit(work, {"text": marked("argument")})
        await tab.resize(360)
        await page.open(tab)
        for selector, text, expected in (
            (".side a", "Mesh", ["node"]),
            (".side a", "Inbox", ["question", "task"]),
            (".side a", "Tasks", ["task", "question"]),
            ("#tasks a", "task", ["task", "step", "error", "node", "question"]),
            ("#history summary", "step", ["error"]),
            ("#history a", "Trace", ["step step", "error", "node"]),
            (".side a", "Traces", ["task"]),
            (".side a", "Agents", ["agent", "call", "about", "node"]),
            ("td a", "call", ["choice", "about", "node"]),
            (".side a", "State", ["space"]),
            ("td a", "space", ["key"]),
            ("#values a", "key", ["value of ann", "value of nod"]),
        ):
            await tab.use(selector, text)
            await tab.counts(".loading", 0)
            for each in expected:
                await tab.shows("main", marked(each).replace('"', '\\"') if "value" in each else marked(each))
            assert await tab.evaluate("document.querySelectorAll('img[src=x]').length") == 0
            await tab.until("document.documentElement.scrollWidth <= innerWidth")
        await task.cancel()


@pytest.mark.soak
async def test_a_token_opens_a_page_that_is_read_only_and_silent_while_hidden(tab: Tab, tmp_path: Path) -> None:
    (tmp_path / "tokens").write_text("0123456789abcdef kim\n")
    async with served(tmp_path, tokens=tmp_path / "tokens") as page:
        task = await page.nodes[0].submit("later", {})
        await tab.open(f"{page.url}#/task?id={task.id}")
        for token, selector, text in (
            ("a wrong one", "[role=alert]", "not accepted"),
            ("0123456789abcdef", ".side", "kim"),
        ):
            await tab.focus("input[type=password]")
            await tab.type(token)
            await tab.press("Enter")
            await tab.shows(selector, text)
        await tab.shows(".heading button:disabled", "Pause")
        await tab.resize(360)
        await tab.until("document.querySelector('.brand b').getClientRects().length === 1")
        await tab.until("document.documentElement.scrollWidth <= innerWidth")

        requests_when = """hidden => {
            let sent = 0, real = fetch;
            fetch = (...all) => (sent++, real(...all));
            Object.defineProperty(document, "hidden", {value: hidden, configurable: true});
            document.dispatchEvent(new Event("visibilitychange"));
            return sent;
        }"""
        sent = await tab.evaluate(f"[true, false].map({requests_when})")
        assert sent[0] == 0 < sent[1]


@pytest.mark.soak
async def test_charts_add_up_members_that_sample_at_different_moments(tab: Tab, tmp_path: Path) -> None:
    members = [
        {"end_ms": 100_000, "series": {"calls_per_s": [1, None, 3], "latency_s": [5, None, 1]}},
        {"end_ms": 93_000, "series": {"calls_per_s": [1], "latency_s": [5]}},
        {"end_ms": 85_000, "series": {"calls_per_s": [20], "latency_s": [2]}},
    ]
    async with served(tmp_path) as page:
        await page.open(tab)
        await tab.shows("#history")
        given = str(members).replace("None", "null")
        script = f"['calls_per_s', 'latency_s'].map(name => combined({given}, name, 10000, 4))"
        found = await tab.evaluate(f"import('./charts.js').then(({{combined}}) => {script})")
        assert found == [[None, 1, 20, 4], [None, 5, 2, 2]]


async def test_the_voters_appear_with_their_leader(tab: Tab, tmp_path: Path) -> None:
    with Nodes(tmp_path) as nodes:
        await asyncio.to_thread(nodes.start, "ann", "--web", "127.0.0.1:0", program=None)
        nodes.json("voters", "found", "ann")
        await tab.follow(nodes.ready["ann"]["web"], OwnToken.kept_in(Path(nodes.ready["ann"]["data"])).token)
        await tab.shows("[id^=voters]", "ann leads, term")
        await tab.shows("#doctor", "lag: ann 0")


async def test_the_history_has_forgotten_tasks_as_text(tab: Tab, tmp_path: Path) -> None:
    agent = Agent("worker")

    @agent.task(marked("name"), keep=0.001)
    async def work(ctx: TaskContext, fails: bool) -> Any:
        await ctx.step(marked("step"), lambda: LARGE)
        if fails:
            raise Fatal(marked("error"))
        return {marked("key"): LARGE}

    async with served(tmp_path, [agent], archive=True) as site:
        for fails in (False, True):
            with suppress(TaskFailed):
                await (await site.nodes[0].submit(marked("name"), {"fails": fails}))
        await site.open(tab, "history?state=failed")
        await tab.shows("#archive .error", marked("error"))
        await tab.counts("#archive tbody tr", 1)
        await site.open(tab, "history?state=completed&since=1h")
        await tab.shows("#archive .badge", "completed")
        await tab.use("#archive a", marked("name"))
        await tab.shows("#result", str(LARGE))
        await tab.shows("#events", f"{marked('step')} {LARGE}")
        await tab.counts("main img", 0)
