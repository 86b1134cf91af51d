"""How long finished tasks stay, what happens at the limits, and lists of them."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import product

import pytest

from gossamer import Agent, Fatal, Node, NodeConfig, StateConfig, TaskContext, TaskFailed, TaskOver, UnknownTask
from gossamer.mesh.extensions.records import listing, sealed
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.wire import Offer
from gossamer.sim import SimNode, World
from tests import inside
from tests.mesh.extensions.tasks.support import events_named

DAY = 86_400.0


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("index", "listing", "sealed"):
        monkeypatch.setattr(f"gossamer.mesh.extensions.records.{module}.PAGE", 8)


def spawn(world: World, count: int, **limits: int) -> list[SimNode]:
    def program(name: str, **options: object) -> Node:
        node = Node(name, secret="a secret", config=NodeConfig(state=StateConfig(**limits)), **options)
        agent = node.add(Agent("worker"))

        async def job(ctx: TaskContext, seconds: float = 0.0, fails: bool = False, size: int = 0) -> bytes:
            await asyncio.sleep(seconds)
            if fails:
                raise Fatal("no")
            return bytes(size)

        for task, keep in (("job", None), ("other", None), ("brief", 2), ("long", timedelta(days=30))):
            agent.task(task, keep=keep)(job)
        return node

    nodes = world.spawn(count, program=program)
    world.run_for(1.5)
    return nodes


def run(world: World, node: SimNode, count: int, name: str = "job", key: str | None = None, **arguments) -> list[str]:
    ids = []
    for _ in range(count):
        ids.append(world.run_in(node, node.node.submit(name, arguments, key=key)).id)
        world.run_for(0.05)
    return ids


def listed(world: World, node: SimNode, **filters) -> list[str]:
    """The ids, the oldest first."""
    return [each.id for each in reversed(world.run_in(node, node.node.tasks(**filters)))]


def test_a_task_and_its_key_stay_for_seven_days(world: World) -> None:
    (a,) = spawn(world, 1)
    ids = run(world, a, 1, key="order") + run(world, a, 1, fails=True) + run(world, a, 1, "long")
    a.stop()
    a.skew(6.9 * DAY)
    a.restart()
    world.run_for(15.0)
    assert listed(world, a) == ids
    assert world.run_in(a, a.node.submit("job", key="order")).state == "completed"
    a.stop()
    a.skew(7.1 * DAY)
    a.restart()
    world.run_for(15.0)
    assert listed(world, a) == ids[2:]


def test_at_the_limit_those_that_ended_first_are_removed_and_reported(world: World, caplog) -> None:
    (a,) = spawn(world, 1, finished_tasks_bytes_max=100_000)
    late = run(world, a, 1, seconds=5.0)
    ids = run(world, a, 2, "long", size=9000) + run(world, a, 10, size=9000)
    world.run_for(6.0)
    a.kill()  # the bytes are counted again
    a.restart()
    events = events_named([a], "tasks.evicted")
    ids += run(world, a, 8, size=9000)
    world.run_for(30.0)
    assert listed(world, a) == late + ids, "those of the last minute stay"
    world.run_for(100.0)
    assert listed(world, a) == late + ids[-9:]
    assert sum(each.count for each in events) == 11 and len(events) <= 2
    assert "finished_tasks_bytes_max" in caplog.text
    with pytest.raises(UnknownTask):
        world.run(a.node.task(ids[0]).refresh())


def test_the_warning_of_early_removal_is_repeated_once_in_a_while(world: World, caplog, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.records.retention.WARN_EVERY_S", 200.0)
    (a,), warnings = spawn(world, 1, finished_tasks_bytes_max=1), []
    for _ in range(4):
        run(world, a, 1)
        world.run_for(70.0)
        warnings.append(caplog.text.count("s after their end"))
    assert warnings == [1, 1, 1, 2]


async def test_a_node_that_stops_while_its_records_open_logs_no_error(caplog) -> None:
    for turns in range(8):
        async with Node(secret="a secret", listen="127.0.0.1:0", discovery=False) as node:
            node.task("0" * 20)
            for _ in range(turns):
                await asyncio.sleep(0)
    assert not [each for each in caplog.records if each.levelname == "ERROR"]


def test_beyond_their_limit_the_oldest_failed_tasks_can_only_be_read(world: World, caplog) -> None:
    a, *_ = spawn(world, 3, failed_tasks_max=3)
    ids = run(world, a, 8, fails=True)
    world.run_for(20.0)
    assert listed(world, a, state="failed") == ids
    for command in (a.node.task(ids[4]).retry, partial(a.node.task(ids[4]).resolve, "pay")):
        with pytest.raises(TaskOver, match="failed_tasks_max"):
            world.run(command())
    for id, can_retry in ((ids[4], False), (ids[5], True)):
        with pytest.raises(TaskFailed) as failed:
            world.run(a.node.task(id).result())
        assert ("retry()" in str(failed.value)) == can_retry
    world.run(a.node.task(ids[5]).retry())
    assert "can no longer be retried" in caplog.text


def test_a_damaged_task_leaves_nothing_behind(world: World) -> None:
    (a,) = spawn(world, 1)
    ids = run(world, a, 2, size=2000)
    a.stop()
    wanted = (b"c/" + ids[0].encode(), ids[1].encode())
    assert a.rot(99, lambda _, key: not (wanted[0] in key or (wanted[1] in key and b"3t/" in key))) == 2
    a.skew(8 * DAY)
    a.restart()
    world.run_for(5.0)

    async def keys() -> list[str]:
        return [key async for key, _ in a.node.store("mesh.records.3").scan()]

    assert world.run(keys()) == ["removed", "removed ids"]


def test_a_node_that_stops_copies_only_what_no_staying_keeper_has(world: World, monkeypatch) -> None:
    monkeypatch.setattr(sealed, "CHECK_EVERY_S", 1000.0)  # no copies in the background
    a, b, c = spawn(world, 3)
    ids, offered, poll = run(world, a, 20), [], Client.poll
    with c.failing_disk():
        ids += run(world, a, 5)
    world.run_for(5.0)

    async def counting(self, members, question, *others, **options):
        if isinstance(question, Offer):
            offered.append(question.row.header.id)
        return await poll(self, members, question, *others, **options)

    monkeypatch.setattr(Client, "poll", counting)
    a.stop()
    b.stop()
    assert listed(world, c) == ids
    assert offered and {*offered} <= {*ids[20:]}


def test_a_new_member_gets_all_pages(world: World) -> None:
    (a,) = spawn(world, 1)
    ids = run(world, a, 30)
    (b,) = spawn(world, 1)
    world.run_for(5.0)
    a.kill()
    world.run_for(1.0)
    assert listed(world, b) == ids
    assert not world.run_in(b, b.node.tasks()).is_complete


def test_each_filter_gives_that_part_of_the_whole_list(world: World) -> None:
    a, *_ = spawn(world, 4)
    for _ in range(4):
        run(world, a, 1, seconds=1.5)  # it ends after later ones
        run(world, a, 1, seconds=1000.0)
        run(world, a, 1, fails=True)
        run(world, a, 3, "other")
        run(world, a, 1, "not offered")
    world.run_for(2.0)
    whole = world.run_in(a, a.node.tasks())
    assert len(whole) == 28 and whole.is_complete
    assert all((each.ended_ms is not None) == (each.state in ("completed", "failed")) for each in whole)
    middle = whole[15].at_ms
    for state, name, since, limit in product(
        (None, "completed", "failed", "processing"), (None, "job"), (None, middle), (None, 1, 4, 13)
    ):
        wanted = [
            each
            for each in whole
            if state in (None, each.state) and name in (None, each.name) and each.at_ms >= (since or 0)
        ]
        at = since and datetime.fromtimestamp(since / 1000, UTC)
        found = world.run_in(a, a.node.tasks(state=state, name=name, since=at, limit=limit))
        assert found == wanted[:limit]
        assert found.has_more == (len(wanted) > len(found)) != found.is_complete
    assert listed(world, a, namespace="elsewhere") == []
    world.run_for(10.0)
    new = run(world, a, 1)
    assert listed(world, a, since=timedelta(seconds=5)) == listed(world, a, since=5) == new


def test_a_member_that_has_just_returned_lists_no_task_that_was_removed_meanwhile(world: World) -> None:
    a, b, *_ = spawn(world, 5)
    ids = run(world, b, 6, "brief", seconds=5.0)
    assert any(inside.open_copies(a.node, id) for id in ids)
    a.kill()
    world.run_for(30.0)
    assert listed(world, b) == []
    a.restart()
    assert listed(world, a) == []


def test_a_list_with_a_limit_sends_no_more_than_it_needs(world: World, monkeypatch) -> None:
    a, _ = spawn(world, 2)
    ids, received, decode = run(world, a, 30), [], listing.decode_headers
    monkeypatch.setattr(listing, "decode_headers", lambda raw: received.extend(decode(raw)) or decode(raw))
    assert listed(world, a, limit=2) == ids[-2:]
    assert len(received) == 2 * 3


def test_an_outdated_copy_is_not_listed_under_its_old_state(world: World) -> None:
    a, b, c = spawn(world, 3)
    run(world, a, 6, seconds=1.0)
    with c.failing_disk():
        world.run_for(40.0)
        assert len(listed(world, b, state="completed")) == 6
        assert listed(world, b, state="processing") == listed(world, b, state="processing", limit=1) == []


@pytest.mark.parametrize(
    ("filters", "text"),
    [({"state": "FAILED"}, "'failed'"), ({"limit": -1}, "limit"), ({"since": "1d"}, "since"), ({"name": 1}, "name")],
)
def test_a_filter_that_is_not_valid_is_refused(world: World, filters: dict, text: str) -> None:
    (a,) = spawn(world, 1)
    with pytest.raises(ValueError, match=text):
        listed(world, a, **filters)


@pytest.mark.parametrize("count", [3, 5])
def test_keepers_that_are_restored_in_turn_lose_no_finished_task(world: World, count: int) -> None:
    nodes = spawn(world, count)
    ids = run(world, nodes[0], 10)
    backups = [each.machine.disk.copy() for each in nodes]
    ids += run(world, nodes[0], 20)
    for node, backup in zip(nodes, backups, strict=True):
        node.kill()
        node.machine.disk.restore(backup)
        node.restart()
        world.run_for(15.0)
    assert listed(world, nodes[0]) == ids


def test_a_keeper_that_returns_does_not_get_what_it_has_evicted(world: World) -> None:
    (a,), (b,) = spawn(world, 1), spawn(world, 1, finished_tasks_bytes_max=50_000)
    run(world, a, 20, size=9000)
    world.run_for(130.0)
    b.stop()
    b.restart()
    events = events_named([b], "tasks.evicted")
    world.run_for(30.0)
    assert not events


@pytest.mark.parametrize("seconds", [0.0, 10.0])
def test_a_keeper_that_returns_finds_the_task_that_has_its_key_now(world: World, seconds: float) -> None:
    a, _, c = spawn(world, 3, finished_tasks_bytes_max=50_000)
    run(world, a, 1, key="k", size=1)
    world.run_for(2.0)
    c.stop()
    run(world, a, 8, size=9000)
    world.run_for(130.0)
    (id,) = run(world, a, 1, key="k", size=2, seconds=seconds)
    world.run_for(2.0)
    c.restart()
    assert world.run_in(c, c.node.task(id).result()) == bytes(2)
