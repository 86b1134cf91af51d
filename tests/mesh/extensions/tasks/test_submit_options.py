"""The options of ``submit``: when a task starts, and where. And a submission that is repeated."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from gossamer import Agent, TaskFailed, TasksFull
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.submission import Submission, prepare
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import keepers_of, result_of, start


class Starts(list[float]):
    """When the task "job" has started."""

    def __init__(self, world: World) -> None:
        self.world = world

    def __call__(self, agent: Agent) -> None:
        @agent.task("job")
        async def job() -> str:
            self.append(self.world.now)
            return agent.name


@pytest.mark.parametrize("option", ["delay", "timedelta", "at"])
def test_a_delayed_task_starts_on_time_although_its_coordinator_dies(world: World, option: str) -> None:
    nodes = start(world, 3, starts := Starts(world))
    now, began = datetime.fromtimestamp(world.run_in(nodes[0], _now_ms(nodes[0])) / 1000, UTC), world.now
    delay = timedelta(seconds=20.3)
    options = {"delay": {"delay": 20.3}, "timedelta": {"delay": delay}, "at": {"at": now + delay}}[option]
    task = world.run_in(nodes[0], nodes[0].node.submit("job", ttl=2, **options))
    world.run_for(5.0)
    assert task.state == "pending" and task.reason.startswith("it starts at ")
    keepers_of(world, nodes[0], task)[0].kill()
    result_of(world, next(each for each in nodes if each.alive), task)
    assert [round(each - began, 1) for each in starts] in ([20.3], [20.4])


async def _now_ms(node: Any) -> int:
    return await TasksExtension.of(node.node).engine.now_ms()


@pytest.mark.parametrize("skew_s", [-3600.0, 3600.0])
def test_a_wrong_clock_of_the_submitter_moves_no_time_of_a_task(world: World, skew_s: float) -> None:
    a, b, _ = start(world, 3, starts := Starts(world))
    a.skew(skew_s)
    began, now_ms = world.now, world.run_in(b, _now_ms(b))
    for options in ({}, {"delay": 3}, {"ttl": 5}):
        world.run_in(a, a.node.submit("job", **options))
    world.run_for(5.0)
    assert [round(each - began) for each in starts] == [0, 0, 3]
    for node in (a, b):
        assert [round((each.at_ms - now_ms) / 1000) for each in world.run_in(node, node.node.tasks(since=60))] == [
            0
        ] * 3


def test_too_many_delayed_tasks_are_refused_until_some_are_canceled(world: World, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.scheduling.pending_count.DELAYED_MAX", 3)
    (node,) = start(world, 1, Starts(world))

    def submit(**options: Any) -> Any:
        world.run_for(1.1)
        return world.run_in(node, node.node.submit("job", **options))

    tasks = [submit(delay=600) for _ in range(4)]  # the count lags behind by one
    for options in ({"delay": 600}, {"at": datetime(2100, 1, 1, tzinfo=UTC)}):
        with pytest.raises(TasksFull, match=r"'default'.*start time"):
            submit(**options)
    assert world.run(submit().result()) == "worker"
    submit(delay=600, namespace="other")
    for each in tasks[:2]:
        world.run(each.cancel())
    with suppress(TasksFull):  # the estimate is renewed by a submission
        submit(delay=600)
    assert submit(delay=600).state == "pending"


def test_ttl_counts_from_the_start_time_and_a_delayed_task_can_be_canceled(world: World) -> None:
    (node,) = start(world, 1, Starts(world), workers=())
    task, other = (world.run_in(node, node.node.submit("job", delay=10, ttl=5)) for _ in range(2))
    world.run(other.cancel())
    world.run_until(lambda: other.state == "canceled", within=2)
    world.run_for(13.0)
    with pytest.raises(TaskFailed, match="expired"):
        assert task.state == "pending"
        world.run(task.result(), 4.0)


def test_a_task_for_one_agent_waits_for_that_one(world: World) -> None:
    nodes = start(world, 2, starts := Starts(world))
    tasks = [world.run_in(nodes[0], nodes[0].node.submit("job", agent="gpu")) for _ in range(4)]
    world.run_for(3.0)
    assert not starts and "named 'gpu'" in tasks[0].reason
    starts(agent := Agent("gpu", max_concurrency=1))
    nodes[1].node.add(agent)
    assert [world.run(each.result(), 2.0) for each in tasks] == ["gpu"] * 4


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"at": datetime(2030, 1, 1)}, "needs a time zone"),
        ({"at": 5}, "use `delay`"),
        ({"delay": "5"}, "seconds or a timedelta"),
        ({"delay": 1, "at": datetime(2030, 1, 1, tzinfo=UTC)}, "not both"),
        ({"ttl": timedelta(0)}, "must be a positive"),
        ({"agent": "a/b"}, "the name of agent"),
    ],
)
def test_wrong_options_are_refused(options: dict[str, Any], error: str) -> None:
    with pytest.raises((TypeError, ValueError), match=error):
        prepare("job", **options)


def test_a_function_gives_its_name_and_checks_its_arguments() -> None:
    @Agent("worker", namespace="team").task("job", version=2)
    async def job(number: int) -> list[int]:
        return [number]

    found, returns = prepare(job, {"number": 1})
    assert (found.name, found.namespace, found.version, returns) == ("job", "team", "2", list[int])
    with pytest.raises(TypeError, match="numbr"):
        prepare(job, {"numbr": 1})
    with pytest.raises(TypeError, match="not a task"):
        prepare(print)


def test_a_submission_with_an_id_is_one_task_on_however_many_nodes_it_is_created(world: World) -> None:
    nodes = start(world, 3, starts := Starts(world))
    raw = msgspec.msgpack.encode(prepare("job", id="0123456789abcdef0123")[0])

    async def create(node: Any) -> None:
        task = await TasksExtension.of(node.node).engine.create(msgspec.msgpack.decode(raw, type=Submission))
        results.append((task.id, await task))

    results: list[tuple[str, str]] = []
    for each in (*nodes, None, nodes[0]):
        world.run_for(3.0) if each is None else world.start_in(each, create(each))
    world.run_for(3.0)
    assert results == [("0123456789abcdef0123", "worker")] * 4 and len(starts) == 1
    assert nodes[0].node.task(results[0][0]).state == "unknown"
