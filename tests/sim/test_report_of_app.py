"""The report explains an app: its output, writes, requests, tasks and locks."""

import asyncio
import html
import logging
import re
import socket
import sys

import httpx
import pytest
from aiohttp import web

from gossamer import Agent, Node, TaskContext
from gossamer.sim import scenario
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import MESSAGES, UPKEEP, data_of, page
from tests.sim.sockets.apps import contexts, forever
from tests.sim.test_report import CHROMIUM, browsed

MARKUP = "</script><img src=x onerror=alert(1)>"
SERVER_TLS, CLIENT_TLS = contexts()
log = logging.getLogger("shop")
log.setLevel(logging.WARNING)


async def shop():
    agent = Agent("shop")

    async def charge():
        return "paid"

    @agent.task("order")
    async def order(ctx: TaskContext, item: str) -> str:
        return await ctx.once("charge", charge)

    async def buy(request):
        item = await request.text()
        log.info("selling %s", item)
        async with node.lock("stock"):
            node.space("stock").map("sold").counter(item).increment()
            await node.kv("orders").put("last", item)
        await node.store("receipts").put(item, 3)
        return web.Response(text=await (await node.submit("order", {"item": item})))

    async with Node("server", secret="x" * 20, data="data") as node:
        node.add(agent)
        await node.wait_for_members(2)
        await node.voters.found("server")
        app = web.Application()
        app.router.add_post("/buy", buy)
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, port=443, ssl_context=SERVER_TLS).start()
        await forever()


async def spare():
    async with Node("spare", secret="x" * 20, data="data"):
        await forever()


async def customer():
    async with httpx.AsyncClient(verify=CLIENT_TLS, trust_env=False, timeout=1) as client:
        await asyncio.sleep(15)
        for item in ("tea", "milk"):
            print("buying", item, end=": ")
            try:
                print((await client.post("https://server/buy", content=item)).text, MARKUP)
            except httpx.TimeoutException:
                log.warning("no answer")
            await asyncio.sleep(2)
    await forever()


@scenario(nodes=0)
def lost_order(world):
    """Each order is sold."""
    server, _, client = world.host("server", shop), world.host("spare", spare), world.host("customer", customer)
    world.run_to(16_500_000_000)
    with world.partition([server], [client]):
        world.run_for(2.5)
        client.crash()
    world.run_for(600)
    assert server.node.space("stock").value == {"sold": {"tea": 1, "milk": 1}}


def recorded(story):
    recorder = Recorder()
    return data_of(story, story.run(1, recorder=recorder), recorder, "")


def rows(data):
    """What the page lists at first."""
    names, texts = [*data["nodes"], ""], data["texts"]
    found = [(kind, names[node], texts[text]) for _, kind, node, text in zip(*data["events"], strict=True)]
    for _, took, sender, receiver, _, text, kind in zip(*data["messages"], strict=True):
        found.append((MESSAGES[kind], f"{names[sender]}>{names[receiver] if took >= 0 else 'lost'}", texts[text]))
    return [" ".join(row) for row in found if row[0] not in UPKEEP]


@pytest.fixture(scope="module")
def data():
    return recorded(lost_order)


def test_each_action_of_the_app_is_listed_once_and_no_upkeep(data):
    listed = rows(data)
    for expected in (
        re.escape(f"print customer buying tea: paid {MARKUP}"),
        "http customer>server POST /buy · tea",
        "log server INFO shop: selling tea",
        "lock server stock: requested",
        r"lock server stock: token \d+ acquired",
        r"change server stock: sold\['tea'\] = 1",
        r"write server>spare stock: sold\['tea'\] = 1",
        r"change server kv orders: last = 'tea' \(version \d+\)",
        r"lock server stock: token \d+ released",
        "change server store receipts: tea = 3",
        r"task server order \S+ submitted with {'item': 'tea'}",
        r"task server order \S+ step 'charge' returned 'paid'",
        r"task server order \S+ completed: 'paid'",
        "http server>customer 200 OK to POST /buy · paid",
        "http customer>lost POST /buy · milk",
        "log customer WARNING shop: no answer",
    ):
        assert sum(bool(re.fullmatch(expected, row)) for row in listed) == 1, (expected, listed)
    assert len(listed) < 35, listed
    assert data["texts"][data["looks"][1][-1][4]] == '{"stock: sold": {"tea": 1}}'


def test_recording_leaves_the_trace_and_the_skipped_time_as_they_are(data):
    assert data["hash"] == lost_order.run(1).trace_hash


@scenario(nodes=0)
def failing_handler(world):
    async def main():
        app = web.Application()
        app.router.add_get("/", fail)
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, port=80).start()
        socket.socket(type=socket.SOCK_DGRAM).sendto(b"starts:1", ("localhost", 8125))
        await forever()

    async def fail(request):
        raise KeyError("seat")

    async def ask():
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("web", 81)
        async with httpx.AsyncClient(verify=False, trust_env=False) as client:
            return await client.get("http://web/")

    world.host("web", main)
    response = world.run(ask())
    world.run_for(60)
    assert response.is_success


def test_it_opens_at_the_first_error_of_a_host_without_a_node():
    before = sys.stdout, logging.Logger.info
    data = recorded(failing_handler)
    assert (sys.stdout, logging.Logger.info) == before
    listed = "\n".join(rows(data))
    assert "http web>the-test 500 Internal Server Error to GET /" in listed
    assert "socket the-test connect to web:81: Connection refused" in listed
    assert "message web>web UDP · starts:1" in listed
    assert re.search(r"error web ERROR aiohttp.server: .*KeyError: 'seat'", listed)
    assert data["broke"]["cause"]["why"] == "the first logged error"
    assert data["broke"]["cause"]["at"] < 1_000_000


@scenario(nodes=0)
def forgotten_task(world):
    async def fail():
        await asyncio.sleep(3)
        raise KeyError("seat")

    async def main():
        asyncio.create_task(fail())  # noqa: RUF006
        await forever()

    world.host("quiet", forever)
    world.host("worker", main)
    world.run_for(60)


def test_it_opens_where_an_ignored_task_failed():
    data = recorded(forgotten_task)
    assert data["broke"]["cause"] == {"at": pytest.approx(3e6, abs=1000), "node": 1, "why": "the unhandled error"}
    assert any(row.startswith("error worker unhandled: KeyError") and "Traceback" in row for row in rows(data))


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium here to open the page with")
def test_a_browser_opens_it_at_the_fault_and_shows_markup_as_text(data, tmp_path):
    file = tmp_path / "run.html"
    file.write_text(page(data), encoding="utf-8")
    shown = re.sub(r"<script.*?</script>", "", browsed(file.as_uri(), tmp_path), flags=re.S)
    assert '<div id="time">16.500000 s</div>' in shown
    assert f"<span>buying tea: paid {html.escape(MARKUP)}</span>" in shown
    assert "POST /buy · milk" in shown
    assert "probe" not in shown
