"""The spans that members keep, and the tree that they make."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Agent, CallInfo, Fatal, HandlerFailed, NodeConfig, Request, TaskContext, TaskFailed, Trace
from gossamer.mesh.base.span_tree import MISSING, OPEN, SpanRecord, joined
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.extensions.agents.wire import DRAIN
from gossamer.mesh.extensions.observe.cli.traces import tree_lines
from gossamer.mesh.extensions.observe.tracing.control import ListTraces
from gossamer.mesh.extensions.observe.tracing.extension import SPANS
from gossamer.mesh.messaging.content.span_buffer import CHUNK_SPANS, SpanBuffer
from gossamer.sim import World
from tests.mesh.extensions.observe.tracing.support import ancestry, trace_of
from tests.mesh.extensions.tasks.support import Shop, owner_of, result_of, start, submit

OUTSIDE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def nodes_of(world: World, count: int, **options: Any) -> list[Any]:
    nodes = world.spawn(count, **options)
    world.run_for(2.0)
    return [each.node for each in nodes]


def latest(world: World, node: Any, **options: Any) -> list[dict[str, Any]]:
    return world.run(ListTraces(**options).answer(node))["traces"]


@pytest.mark.parametrize("has_hook", [False, True])
def test_a_call_over_three_nodes_is_one_tree(world: World, has_hook: bool) -> None:
    first, second, third = nodes_of(world, 3)
    agent = Agent("shop")

    @agent.capability("buy")
    async def buy() -> None:
        assert [each async for each in second.stream("n3", "count")] == [1]
        await second.send("n3", "bought", ack=True)

    @third.on("count")
    async def count(request: Request[None]) -> AsyncIterator[int]:
        yield await third.request("n1", "one")

    @contextmanager
    def own_ids(call: CallInfo) -> Iterator[None]:
        assert call.trace is not None
        call.trace = Trace(call.trace.id, call.trace.span[::-1], 1)
        yield

    first.on("one")(lambda request: 1)
    third.on_message(lambda message: None)
    second.add(agent)
    for each in (first, second, third) if has_hook else ():
        each.instrument(own_ids)
    world.run_for(1.0)
    world.run(first.call("buy"))
    (listed,) = latest(world, third)
    trace, top = world.run(trace_of(third, listed["trace_id"])), "call buy > request default/shop/buy"
    handler = f"{top} > handle default/shop/buy"
    assert ancestry(trace["spans"]) == [
        "call buy @n1",
        f"{top} @n1",
        f"{handler} @n2",
        f"{handler} > stream count @n2",
        f"{handler} > stream count > handle count @n3",
        f"{handler} > stream count > handle count > request one @n3",
        f"{handler} > stream count > handle count > request one > handle one @n1",
        f"{handler} > send @n2",
        f"{handler} > send > receive @n3",
    ]
    assert (listed["name"], trace["missing"], trace["incomplete"]) == ("call buy", [], False)


def test_a_task_that_moves_is_one_tree_with_the_steps_of_the_killed_node(world: World) -> None:
    shop = Shop()
    nodes = start(world, 3, shop)
    task = submit(world, nodes[0], steps=2, asks=True)
    world.run_until(lambda: shop.ran["step 1"])
    killed = owner_of(world, task)
    asker = next(each for each in nodes if each is not killed)
    running = world.run(trace_of(asker.node, task.id[:6]))
    assert [OPEN in each["attributes"] for each in running["spans"]] == [True, False, True]
    killed.kill()
    task = asker.node.task(task.id)
    world.run_until(lambda: task.question)
    world.run(task.answer(True))
    assert result_of(world, asker, task) == "pay"
    trace, heir = world.run(trace_of(asker.node, running["trace_id"])), owner_of(world, task).name
    assert ancestry(trace["spans"]) == [
        f"task order @{heir}",
        f"task order > step step 0 @{killed.name}",
        *(f"task order > {each} @{heir}" for each in ("restart", "step step 1", "question pay?", "once pay")),
    ]
    assert trace["missing"] == [killed.name]
    assert not any(OPEN in each["attributes"] for each in trace["spans"])


def test_a_task_that_was_handed_over_is_listed_as_its_last_owner_has_it(world: World) -> None:
    nodes = start(world, 2, Shop())
    task = submit(world, nodes[0], asks=True)
    for _ in range(2):  # there and back
        world.run_until(lambda: task.question)
        owner = owner_of(world, task)
        for is_drained in (True, False):
            world.run(nodes[0].node.request(owner.node.id, DRAIN, is_drained))
            world.run_for(2.0)
        (listed,) = latest(world, nodes[0].node)
        assert listed["node"] == owner_of(world, task).name != owner.name and OPEN in listed["attributes"]


def test_children_continue_the_trace_in_which_their_parent_was_submitted(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("child")
        async def child(ctx: TaskContext) -> None:
            await ctx.options(retries=1).step("divide", lambda: 1 // 0)

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> None:
            await (await ctx.submit(child))

    first, second = (each.node for each in start(world, 2, define, workers=["n2"]))

    @first.on("go")
    async def go(request: Request[None]) -> str:
        return (await first.submit("parent")).id

    id = world.run(second.request("n1", "go", cause=OUTSIDE))
    with pytest.raises(TaskFailed):
        world.run(first.task(id).result())
    trace = world.run(trace_of(first, id))
    assert trace == world.run(trace_of(first, OUTSIDE.upper()))
    assert trace["spans"][0]["parent_id"] == "b7ad6b7169203331" and not trace["incomplete"]
    step = "request go > handle go > task parent > task child > step divide @n2"
    assert ancestry(trace["spans"])[4:] == [step, step]
    assert ["ZeroDivisionError" in (each["error"] or "") for each in trace["spans"]] == [False] * 2 + [True] * 4


def test_a_retry_and_a_task_that_never_ran_have_spans(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("fail")
        async def fail() -> None:
            raise Fatal("no")

    (node,) = (each.node for each in start(world, 1, define))
    task = world.run(node.submit("fail"))
    world.run_for(1.0)
    world.run(task.retry())
    world.run(node.submit("unknown", ttl=1))
    world.run_for(10.0)
    assert "task fail > retry fail @n1" in ancestry(world.run(trace_of(node, task.id))["spans"])
    assert [(each["name"], each["error"][:7]) for each in latest(world, node, failed=True)] == [
        ("task unknown", "expired"),
        ("task fail", "Fatal: "),
    ]


def test_old_spans_are_dropped_and_failed_ones_stay_longer(world: World) -> None:
    (node,) = nodes_of(world, 1, config=NodeConfig(spans_bytes_max=10_000))

    @node.on("echo")
    async def echo(request: Request[bool]) -> None:
        if request.body:
            raise ValueError("\x1b[31m\ud800")

    async def flood() -> None:
        for _ in range(2 * CHUNK_SPANS):
            await node.request("n1", "echo", False)

    world.run(node.request("n1", "echo", False, cause=OUTSIDE))
    with pytest.raises(HandlerFailed):
        world.run(node.request("n1", "echo", True))
    world.run(flood())
    with pytest.raises(NotSo, match="latest spans"):
        world.run(trace_of(node, OUTSIDE))
    (failed,) = latest(world, node, failed=True)
    trace = world.run(trace_of(node, failed["trace_id"]))
    assert trace["incomplete"] and len(trace["spans"]) == 2
    assert [*tree_lines(trace)][-1].endswith(r"error: ValueError: \x1b[31m\ud800")


def test_a_busy_node_records_some_calls_whole_and_the_others_not_at_all(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.mesh.messaging.content.spans.CALLS_PER_S", 3)
    monkeypatch.setattr("gossamer.mesh.messaging.content.spans.CALLS_PER_SPAN", 2)
    first, second = nodes_of(world, 2)
    first.on("inner")(lambda request: None)

    @second.on("outer")
    async def outer(request: Request[int]) -> int:
        for _ in range(request.body):
            await second.request("n1", "inner")
        return request.trace.flags

    assert [world.run(first.request("n2", "outer", 1)) for _ in range(10)] == [1] * 10
    traces = [world.run(trace_of(first, each["trace_id"])) for each in latest(world, first)]
    assert [(len(each["spans"]), each["incomplete"]) for each in traces] == [(4, False)] * 3
    world.run(first.request("n2", "outer", 10, cause=OUTSIDE))
    trace = world.run(trace_of(first, OUTSIDE))
    assert (len(trace["spans"]), trace["incomplete"]) == (2 + 2 * (2 + 3), True)
    world.run_for(1.0)
    world.run(first.request("n2", "outer", 0))
    assert len(latest(world, first)) == 5


@pytest.mark.parametrize("answer", ["wrong", "late"])
def test_a_member_without_a_proper_report_is_named(world: World, answer: str) -> None:
    first, second = nodes_of(world, 2)

    @second.on(SPANS)
    async def report(request: Request[str]) -> Any:
        await asyncio.sleep(3600 if answer == "late" else 0)
        return {"spans": [1]}

    second.on("x")(lambda request: None)
    world.run(first.request("n2", "x", cause=OUTSIDE))
    trace = world.run(trace_of(first, OUTSIDE), 5.0)
    assert (ancestry(trace["spans"]), trace["missing"]) == (["request x @n1"], ["n2"])
    for id in ("zz", "0" * 20, "0" * 33):
        with pytest.raises(NotSo, match="no task has the id"):
            world.run(trace_of(first, id))


@settings(max_examples=50)
@given(st.lists(st.tuples(st.sampled_from("abcdef"), st.sampled_from([None, *"abcdefxy"]), st.integers(0, 9))))
def test_any_spans_are_listed_once_and_after_their_parents(rows: list[tuple[str, str | None, int]]) -> None:
    spans, _ = joined(SpanRecord(id, parent, id, "", "", at, at, None, {}) for id, parent, at in rows)
    ids = [each.span_id for each in spans]
    assert sorted(each.span_id for each in spans if each.name != MISSING) == sorted({id for id, _, _ in rows})
    assert len({*ids}) == len(ids)
    assert all(each.parent_id not in ids[at:] for at, each in enumerate(spans))


def test_spans_whose_parent_was_lost_stay_in_the_tree() -> None:
    rows = (("root", None, 5), ("orphan", "lost", 1))
    spans, has_holes = joined(SpanRecord(id, parent, id, "", "", at, at, None, {}) for id, parent, at in rows)
    assert has_holes and ancestry(msgspec.to_builtins(spans))[-1] == f"root > {MISSING} > orphan @"


@pytest.mark.parametrize("bytes_max", [0, 100, 1000])
def test_the_buffer_keeps_the_newest_rows_within_its_limit(bytes_max: int) -> None:
    buffer, count = SpanBuffer(bytes_max), 10 * CHUNK_SPANS
    for number in range(count):
        buffer.add(msgspec.msgpack.encode(1000 + number), number)
    kept = [each - 1000 for each in buffer.rows()]
    assert kept == [*range(count - 1, buffer.dropped_ns, -1)]
    assert bytes_max - 4 * CHUNK_SPANS < 3 * len(kept) <= bytes_max
