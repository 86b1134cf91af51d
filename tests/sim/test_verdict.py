"""A broken app fails, a correct one passes, and what a run could not test is said."""

from __future__ import annotations

import asyncio
import logging
import math
import os
import queue
import random
import re
import sqlite3
import sys
import time
import uuid
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, MemoryBroker, Node, TaskContext
from gossamer.sim import NodeFailed, NotSimulated, World, converged, everybody_sees_everybody, scenario, survives
from gossamer.sim.loop.clock import EPOCH
from gossamer.sim.remarks import RECENT
from tests.sim.toy import Toy

pytest_plugins = ["pytester"]

FACTORIES = {
    "time": lambda: time.time,
    "monotonic": lambda: time.monotonic_ns,
    "now": lambda: datetime.now,
    "now in UTC": lambda: partial(datetime.now, tz=UTC),
    "uuid1": lambda: uuid.uuid1,
    "uuid4": lambda: uuid.uuid4,
    "urandom": lambda: partial(os.urandom, 8),
    "random": lambda: random.random,
}
NOW_AT_IMPORT = partial(datetime.now, UTC)


@pytest.mark.parametrize("name", FACTORIES)
def test_default_factories_follow_the_world(name: str) -> None:
    factory = FACTORIES[name]()

    @dataclass
    class Plain:
        value: Any = field(default_factory=factory)

    class Model(pydantic.BaseModel):
        value: Any = pydantic.Field(default_factory=factory)

    class Struct(msgspec.Struct):
        value: Any = msgspec.field(default_factory=factory)

    def values() -> list[Any]:
        return [kind().value for kind in (Plain, Model, Struct)]

    async def later() -> list[Any]:
        await asyncio.sleep(5.0)
        return values()

    def run() -> tuple[list[Any], list[Any]]:
        with World(1) as world:
            return values(), world.run_in(world.spawn(program=Toy)[0], later())

    in_the_test, on_a_node = run()
    assert run() == (in_the_test, on_a_node)
    assert not {*in_the_test} & {*on_a_node}
    assert not {*values()} & {*in_the_test, *on_a_node}, "after the world they are real again"


def test_the_tests_own_lines_see_simulated_time_and_their_real_waits_end() -> None:
    with World(1) as world:
        world.run_for(7.0)
        assert NOW_AT_IMPORT().timestamp() == time.time() == EPOCH / 1e9 + 7.0
        with pytest.raises(queue.Empty):
            queue.Queue[None]().get(timeout=0.001)


def test_a_seeded_random_does_not_repeat_ids() -> None:
    async def make_id() -> uuid.UUID:
        random.seed(0)
        return uuid.uuid4()

    with World(1) as world:
        assert len({world.run_in(node, make_id()) for node in world.spawn(2, program=Toy) * 2}) == 4


async def buggy() -> None:
    raise KeyError("seat")


async def leaves() -> None:
    os.system("true")  # noqa: ASYNC221


@pytest.mark.parametrize("is_host", [True, False])
@pytest.mark.parametrize("end", ["crash", "kill", "stop"])
def test_the_error_of_a_task_outlives_its_process(end: str, is_host: bool) -> None:
    async def main() -> None:
        _background = asyncio.create_task(buggy())  # noqa: RUF006
        await asyncio.sleep(math.inf)

    with pytest.raises(NodeFailed, match=r"KeyError.*n1"), World(1) as world:
        node = world.host("n1") if is_host else world.spawn(program=Toy)[0]
        world.start_in(node, main())
        world.run_for(1.0)
        getattr(node, end)()
        node.restart()


@given(seed=st.integers(0, 99), crash_at=st.floats(0.0, 3.0))
def test_a_crash_before_an_error_is_handled_is_no_failure(seed: int, crash_at: float) -> None:
    async def request(timeout: float) -> None:
        await asyncio.wait_for(asyncio.sleep(math.inf), timeout)

    async def main() -> None:
        with suppress(KeyError):
            await asyncio.create_task(buggy())
        requests = [asyncio.create_task(request(timeout)) for timeout in (2.0, 0.1)]
        for task in requests:
            with suppress(TimeoutError):
                await task

    with World(seed) as world:
        (node,) = world.spawn(program=Toy)
        world.start_in(node, main())
        node.busy(0.1).asked = False
        world.run_for(crash_at)
        node.crash()


@pytest.mark.parametrize("is_on_node", [True, False])
def test_a_refusal_fails_the_run_unless_the_test_received_it(is_on_node: bool) -> None:
    async def main(hides: bool) -> None:
        await asyncio.gather(leaves(), return_exceptions=hides)

    def run(world: World, coroutine: Any) -> None:
        world.run_in(world.spawn(program=Toy)[0], coroutine) if is_on_node else world.run(coroutine)

    with pytest.raises(NodeFailed, match="not simulated"), World(1) as world:
        run(world, main(hides=True))
    with World(1) as world:
        for coroutine in (main(hides=False), leaves()):
            with pytest.raises(NotSimulated):
                run(world, coroutine)
        world.run_for(1.0)


def test_an_exit_is_a_failure_of_the_scenario() -> None:
    async def exits() -> None:
        sys.exit()

    on_a_node = scenario(nodes=1, program=Toy)(lambda world: world.run_in(world.nodes[0], exits()))
    assert "n1/1 raised by sys.exit" in on_a_node.run(0).explain()
    assert isinstance(scenario(lambda world: sys.exit()).run(0).error, SystemExit)


@given(seed=st.integers(0, 999), count=st.integers(1, 5), delay=st.floats(1e-12, 1e6))
def test_sleeps_keep_the_promises_of_asyncio(seed: int, count: int, delay: float) -> None:
    async def main() -> None:
        event = asyncio.Event()
        quick = [asyncio.create_task(asyncio.Lock().acquire()) for _ in range(count)]
        waiting = [asyncio.create_task(event.wait()) for _ in range(count)]
        await asyncio.sleep(0)
        assert all(task.done() for task in quick)
        event.set()
        await asyncio.sleep(0)
        assert all(task.done() for task in waiting)
        for clock in (time.monotonic, time.time):
            deadline = clock() + delay
            while (left := deadline - clock()) > 0:  # noqa: ASYNC110
                await asyncio.sleep(left)

    with World(seed) as world:
        world.run(main())


def test_a_refused_world_leaves_asyncio_alone() -> None:
    async def refused() -> None:
        with pytest.raises(RuntimeError, match="plain `def`"), World(1):
            pass

    asyncio.run(refused())
    asyncio.run(asyncio.sleep(0))


def test_the_app_of_a_node_has_private_files_and_names_it_in_its_log(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        (tmp_path / "orders").write_text("tea")
        with closing(sqlite3.connect(":memory:")) as database:
            logging.getLogger("shop").warning("found %d", *database.execute("select 7").fetchone())

    with World(1) as world:
        (tmp_path / "of the test").write_text("")
        nodes = world.spawn(2)
        assert not world.warnings
        for node in nodes:
            world.run_in(node, main())
        assert [node.path(tmp_path / "orders").read_text() for node in nodes] == ["tea", "tea"]
    assert not world.warnings and [path.name for path in tmp_path.iterdir()] == ["of the test"]
    assert re.search(r"\[n2\] .*found 7", caplog.text) and "found 7" in caplog.messages


@pytest.mark.parametrize("is_set_up_again", [True, False])
def test_a_restart_without_the_app_is_reported(is_set_up_again: bool) -> None:
    with World(1) as world:
        (node,) = world.spawn()
        node.node.add(Agent("shop"))
        node.crash().remove()
        if is_set_up_again:
            node.node.add(Agent("shop"))
    assert ("n1 was restarted without its app (agent shop)" in "".join(world.warnings)) != is_set_up_again


@pytest.mark.parametrize("replicas", [None, 2])
def test_converged_looks_at_every_space_and_opens_none(replicas: int | None) -> None:
    with World(1) as world:
        nodes = world.spawn(5, program=Node)  # they share the world's secret too
        world.run_until(everybody_sees_everybody)
        stock = nodes[0].node.space("shop", replicas=replicas).counter("stock")
        world.run_for(5.0)
        with world.partition(nodes[:1]):
            stock.increment(5)
            world.run_for(1.0)
            assert not converged(world) and "'shop'" in converged.explain(world)
        world.run_until(converged, within=30.0)
        assert all("shop" in node.node.spaces() for node in nodes) == (replicas is None)


def test_the_test_can_start_a_route() -> None:
    with World(1) as world:
        route = world.spawn()[0].node.bridge(MemoryBroker("orders"), "topic:orders")
        world.run(route.ready(5.0))


PAGES: dict[str, list[str]] = {"fetched": []}


def test_survives_warns_of_a_changed_global_and_frees_the_agent(recwarn: pytest.WarningsRecorder) -> None:
    agent = Agent("press")

    async def fetch() -> None:
        PAGES["fetched"].append("page")

    @agent.task("careless")
    async def careless(ctx: TaskContext) -> str:
        await ctx.step("fetch", fetch)
        return PAGES["fetched"].pop()

    survives(careless, faults=[])
    assert "test_verdict.PAGES." in str(recwarn.pop(UserWarning).message)

    @agent.task("careful")
    async def careful() -> int:
        return len(PAGES)

    survives(careful, faults=["kill"])
    assert not [warning for warning in recwarn if "global" in str(warning.message)]


@pytest.mark.parametrize("server", ["bank.example", "localhost"])
def test_survives_refuses_a_task_that_needs_a_server(server: str) -> None:
    @Agent("shop").task("order", retries=0)
    async def order(ctx: TaskContext) -> None:
        await ctx.step("charge", asyncio.open_connection, server, 80)

    with pytest.raises(NotSimulated, match="the server"):
        survives(order)


def test_a_server_that_stops_with_an_open_connection_has_not_failed() -> None:
    async def main() -> None:
        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read()

        await asyncio.start_server(handle, "localhost", 80)
        _connection = await asyncio.open_connection("localhost", 80)
        await asyncio.sleep(1.0)

    with World(1) as world:
        host = world.host("server", main)
        world.run_for(2.0)
        assert host.exit_code == 0


def test_pytest_shows_an_error_that_was_only_logged(pytester: pytest.Pytester) -> None:
    pytester.makepyfile("""
        from contextlib import suppress

        def test_bank(world):
            (bank,) = world.spawn()

            @bank.node.on("withdraw")
            async def withdraw(request):
                assert False, "the balance is negative"

            with suppress(Exception):
                world.run(bank.node.request(bank.name, "withdraw", 50))
    """)
    result = pytester.runpytest_subprocess("-p", "gossamer.pytest_plugin")
    result.stdout.fnmatch_lines(["*test_bank*n1 logged an error*the balance is negative*", "*1 passed*"])


def test_a_logged_error_stays_text_in_the_summary_of_pytest():
    def main():
        logging.getLogger("shop").error("failed", exc_info=ValueError("\x1b[31m\nred"))

    with World() as world:
        world.host("shop", main)
    assert r"ValueError: \x1b[31m red" in RECENT.pop()
