"""Each metric shows what has happened."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextlib import aclosing, suppress
from typing import Any

import pytest

from gossamer import Agent, Closed, MeshError, Node
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests.mesh.extensions.observe.metrics.samples import Scrape
from tests.test_docs import environment


def call(world: World, node: SimNode, *arguments: Any, **options: Any) -> None:
    with suppress(MeshError):
        world.run_in(node, node.node.call(*arguments, **options))
    world.run_for(0.1)


def submit(world: World, node: SimNode, *arguments: Any, **options: Any) -> Any:
    return world.run_in(node, node.node.submit(*arguments, **options))


def test_calls_are_timed_and_their_errors_counted(world: World, mesh: list[SimNode]) -> None:
    caller, provider, other = mesh

    def boiling() -> tuple[float, ...]:
        names = ("agent_response_time_seconds_count", "agent_errors_total", "agent_refusals_total")
        scrape = Scrape(provider)
        return tuple(scrape(name, namespace="default", agent="kitchen", capability="boil") for name in names)

    assert boiling() == (0, 0, 0)
    running = world.start_in(other, other.node.call("boil", {"seconds": 2}))
    world.run_for(0.5)
    assert Scrape(provider)("agent_slots_used") == 1
    call(world, caller, "boil", {"seconds": 0})
    assert boiling() == (0, 0, 1)
    world.run_until(running.done)
    assert boiling() == (1, 0, 1)
    scrape = Scrape(provider)
    assert scrape("agent_response_time_seconds_sum") == pytest.approx(2, abs=0.01)
    assert [scrape("agent_response_time_seconds_bucket", le=le) for le in ("1.0", "2.5")] == [0, 1]
    for errors, seconds in enumerate((-1, "soon", 5), 1):  # it raises, the argument is invalid, it is too slow
        call(world, caller, "boil", {"seconds": seconds}, timeout=1)
        assert boiling() == (1 + errors, errors, 1)
    assert Scrape(caller)("agent_calls_total") == 4

    async def read(arguments: Any, items: int) -> None:
        async with aclosing(caller.node.call("pour", arguments, stream=True)) as cups:
            with suppress(MeshError):
                for _ in range(items):
                    await anext(cups, None)
        await asyncio.sleep(0.1)

    streams = [({"cups": 2}, 3, 0), ({"cups": 9}, 1, 0), ({"cups": 1, "spills": True}, 2, 1), ({}, 1, 2)]
    for count, (arguments, items, errors) in enumerate(streams, 1):
        world.run_in(caller, read(arguments, items))
        scrape = Scrape(provider)
        assert scrape("agent_response_time_seconds_count", capability="pour") == count
        assert scrape("agent_errors_total", capability="pour") == errors
    world.run_in(caller, caller.node.call_each("boil", [{"seconds": 0}]))
    assert Scrape(caller)("agent_calls_total") == 4 + 4 + 1


def test_the_caller_counts_calls_that_no_agent_accepts(world: World, mesh: list[SimNode]) -> None:
    def unserved() -> list[float]:
        return [Scrape(caller)("agent_calls_unserved_total", reason=each) for each in ("no_provider", "providers_busy")]

    async def read(capability: str) -> None:
        with suppress(MeshError):
            await anext(caller.node.call(capability, stream=True))

    caller = mesh[0]
    call(world, caller, "boil", {"seconds": -1})
    assert unserved() == [0, 0]
    world.start_in(caller, caller.node.call("boil", {"seconds": 1}))
    world.run_for(0.5)
    call(world, caller, "boil", {"seconds": 0})
    assert unserved() == [0, 1]
    call(world, caller, "unknown")
    world.run_in(caller, read("unknown"))
    assert unserved() == [2, 1]


@pytest.mark.parametrize("writes", ["task", "state"])
def test_the_disk_is_not_writable_from_a_failed_write_until_it_recovers(world: World, writes: str) -> None:
    (node,) = world.spawn(1)

    async def write() -> None:
        with suppress(Exception):
            if writes == "task":
                await node.node.submit("any")
            else:
                node.node.counter("n").increment()

    assert Scrape(node)("disk_writable") == 1
    with node.failing_disk():
        world.start_in(node, write())
        world.run_for(5)
        assert Scrape(node)("disk_writable") == 0
    world.run_for(40)
    assert Scrape(node)("disk_writable") == 1


def test_each_task_without_a_result_has_one_log_line(
    world: World, mesh: list[SimNode], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "gossamer.tasks")
    first = mesh[0]
    waiting, running = submit(world, first, "bake", delay=3600), submit(world, first, "bake", {"seconds": 99})
    ends = [
        (waiting, "INFO", "was canceled"),
        (running, "INFO", "was canceled"),
        (submit(world, first, "unknown", ttl=1), "WARNING", "('unknown') failed: 'expired"),
        (submit(world, first, "bake", {"seconds": "soon"}), "WARNING", "was rejected"),
        (submit(world, first, "bake", {"seconds": -1}), "WARNING", "no such time"),
    ]
    completed = submit(world, first, "bake", {"seconds": 0})
    for each in (waiting, running):
        world.run_in(first, each.cancel())
    world.run_for(15)
    for task, level, text in ends:
        (line,) = (each for each in caplog.records if each.getMessage().startswith(f"the task {task.id}"))
        assert line.levelname == level and text in line.getMessage()
    assert completed.id not in caplog.text


def test_an_agent_is_available_while_it_takes_work(world: World) -> None:
    (node,) = world.spawn(1)
    agent, checks = Agent("a"), [False]
    agent.ready(lambda: checks[0])
    node.node.add(agent)
    world.run_for(1)
    assert Scrape(node)("agent_availability", agent="a") == 0
    checks[0] = True
    world.run_for(6)
    assert Scrape(node)("agent_availability", agent="a") == 1
    world.run_in(node, node.node.request(node.name, "mesh/drain", True))
    assert Scrape(node)("agent_availability", agent="a") == 0


def test_the_sums_over_all_nodes_count_each_task_once(world: World, mesh: list[SimNode]) -> None:
    def tasks() -> tuple[float, ...]:
        return tuple(map(Scrape(*mesh), ("task_queue_length", "tasks_delayed", "tasks_running")))

    first = mesh[0]
    for _ in range(7):
        submit(world, first, "bake", {"seconds": 2})
    later = submit(world, first, "bake", {"seconds": 1}, delay=3600)
    submit(world, first, "offered by no agent", ttl=5)
    world.run_for(0.5)
    assert tasks() == (6, 1, 2)
    scrape = Scrape(*mesh)
    assert [scrape("queue_length", queue=each) for each in ("tasks_pending", "tasks_delayed")] == [6, 1]
    assert scrape("queue_fill_ratio", queue="tasks_pending") == pytest.approx(6 / (10_000 // 3))
    submit(world, first, "bake", {"seconds": -1})
    submit(world, first, "bake", {"seconds": "soon"})
    world.run_in(first, later.cancel())
    world.run_for(30)
    assert tasks() == (0, 0, 0)
    scrape = Scrape(*mesh)
    assert {
        (each.labels["task"], each.labels["state"]): scrape("tasks_finished_total", **each.labels)
        for each in scrape.samples
        if each.name == "gossamer_tasks_finished_total" and each.value
    } == {
        ("bake", "completed"): 7,
        ("bake", "failed"): 1,
        ("bake", "rejected"): 1,
        ("", "failed"): 1,
        ("", "canceled"): 1,
    }
    assert (scrape("tasks_submitted_total"), scrape("task_retries_total")) == (11, 2)
    assert scrape("task_processing_time_seconds_count") == 7 + 3
    assert scrape("task_processing_time_seconds_sum") == pytest.approx(14, abs=0.1)
    assert "offered by no agent" not in str(scrape.samples)


def test_a_failed_task_is_not_counted_again_when_its_time_for_a_retry_ends(world: World) -> None:
    (node,) = world.spawn(1)
    agent = Agent("a")
    agent.task("fail", retries=0, keep=5)(lambda: 1 // 0)
    node.node.add(agent)
    submit(world, node, "fail")
    world.run_for(20)
    assert Scrape(node)("tasks_finished_total") == 1


def test_only_a_member_that_crashed_is_down(world: World, mesh: list[SimNode]) -> None:
    def members() -> dict[str, float]:
        found = (each for each in Scrape(first).samples if each.name == "gossamer_members" and each.value)
        return {each.labels["state"]: each.value for each in found}

    first, stopped, killed = mesh
    assert (members(), Scrape(first)("links")) == ({"alive": 3}, 2)
    stopped.stop()
    killed.kill()
    world.run_for(15)
    assert members() == {"alive": 1, "left": 1, "down": 1}
    assert Scrape(first)("events_total", event="member.down") == 2
    first.node.retire(killed.name)
    world.run_for(1)
    assert members() == {"alive": 1, "left": 1, "retired": 1}
    killed.restart()
    world.run_for(5)
    assert members() == {"alive": 2, "left": 1}


def test_messages_and_their_bytes_are_counted(world: World) -> None:
    one, other = world.spawn(2)
    world.run_for(1)
    before = Scrape(one)

    async def send() -> None:
        for _ in range(3):
            await one.node.send(other.name, bytes(10_000))
        await one.node.publish("news", 1)
        await one.node.broadcast(1)
        with suppress(MeshError):
            await one.node.request(other.name, "unknown")
        await one.node.send(other.name, 1, durable=True)

    world.run_in(one, send())
    world.run_for(0.05)
    sender, receiver = Scrape(one), Scrape(other)
    sent = {"direct": 3, "published": 2, "request": 1, "durable": 1}
    assert {at: sender("messages_sent_total", kind=at) - before("messages_sent_total", kind=at) for at in sent} == sent
    assert receiver("messages_dropped_total", reason="no_handler") == other.node.dropped["no_handler"] == 4
    out = sender("network_io_bytes_total", direction="out")
    assert 30_000 < out - before("network_io_bytes_total", direction="out") < 32_000
    assert receiver("network_io_bytes_total", direction="in") == pytest.approx(out, abs=100)


def test_a_world_gives_the_same_text_in_each_run() -> None:
    def run() -> str:
        with World(3) as world:
            node, _ = world.spawn(2)
            world.run_for(1)
            return node.node.metrics()

    assert run() == run()


def test_a_stopped_node_has_no_metrics() -> None:
    with pytest.raises(Closed, match=r"node\.metrics"):
        Node().metrics()


@pytest.mark.slow
def test_a_real_node_reports_its_process_and_loads_the_library_at_the_first_scrape() -> None:
    program = """
import sys, time
from gossamer import Node
with Node(listen="127.0.0.1:0", discovery=False) as node:
    assert "prometheus_client" not in sys.modules
    def value(name):
        return float(next(each for each in node.metrics().splitlines() if each.startswith(name)).split()[1])
    assert time.process_time() <= value("gossamer_cpu_usage_seconds_total") <= time.process_time()
    before, large = value("gossamer_memory_usage_bytes"), b"x" * 50_000_000
    assert 40e6 < value("gossamer_memory_usage_bytes") - before < 70e6
"""
    subprocess.run([sys.executable, "-c", program], env=environment(), check=True)
