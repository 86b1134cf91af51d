"""Records on disks that are full or damaged."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from gossamer import Agent, KeepersUnreachable, Node, NoQuorum, TaskContext, TaskFailed
from gossamer.sim import SimNode, World
from tests import inside
from tests.mesh.extensions.tasks.support import SECRET, Shop, result_of, start, submit, waiting_order


def damage(node: SimNode, task, line: int | None = None) -> None:
    """Damage one line of the copy of a task's record, or its header."""
    begin, end = (f"e/{task.id}/", f"/{line:010d}") if line else (f"o/{task.id}/", "")
    assert node.rot(1 << 20, lambda _, key: begin.encode() not in key or not key.endswith(end.encode())) == 1


def restart(*nodes: SimNode) -> None:
    for node in nodes:
        node.kill()
    for node in nodes:
        node.restart()


def test_one_full_disk_stalls_nothing(world: World) -> None:
    shop = Shop()
    a, *_ = start(world, 3, shop)
    before = submit(world, a, steps=2)
    with a.failing_disk():
        after = submit(world, a, steps=2)
        assert [result_of(world, a, task) for task in (before, after)] == ["pay", "pay"]
    assert world.now < 5.0 and shop.ran == {"step 0": 2, "step 1": 2, "pay": 2}


def test_with_two_full_disks_steps_continue_and_a_once_waits(world: World) -> None:
    shop = Shop()
    a, b, c = start(world, 3, shop)
    task = submit(world, a, steps=3)
    with b.failing_disk(), c.failing_disk():
        world.run_for(70.0)
        assert shop.ran == {"step 0": 1, "step 1": 1, "step 2": 1}
        world.run(task.refresh())
        assert task.reason.count("cannot write to its disk") == 2
        with pytest.raises(NoQuorum, match=r"write.*disk"):
            world.run(task.cancel())
        other = submit(world, b)
        assert (other.copies, result_of(world, b, other)) == (1, "pay")
    assert result_of(world, b, task) == "pay" and shop.ran["pay"] == 2


def test_with_all_disks_full_a_submit_raises_and_a_running_task_waits(world: World) -> None:
    shop = Shop()
    a, b, c = start(world, 3, shop)
    task = submit(world, a, steps=2)
    with a.failing_disk(), b.failing_disk(), c.failing_disk():
        world.run_for(5.0)
        with pytest.raises(NoQuorum, match="Nothing changed"):
            submit(world, a)
    assert result_of(world, b, task) == "pay" and shop.ran["pay"] == 1


@pytest.mark.parametrize(
    "lines",
    [(3, 0, 0), (3, 3, 0), (1, 1, 0), (3, 4, 5), (None, 0, 0), (None, 4, 0)],
    ids=str,
)
def test_a_task_continues_while_each_line_is_sound_on_some_keeper(world: World, lines: tuple) -> None:
    """For each keeper the line that is damaged; None: the header, 0: nothing."""
    shop = Shop()
    nodes = start(world, 3, shop)
    task = submit(world, nodes[0], steps=8, asks=True)
    world.run_until(lambda: task.question)
    world.run_for(0.5)
    for node, line in zip(nodes, lines, strict=True):
        if line != 0:
            damage(node, task, line)
    restart(*nodes)
    world.run_for(5.0)
    world.run(nodes[0].node.task(task.id).answer(True))
    assert result_of(world, nodes[0], task) == "pay" and {*shop.ran.values()} == {1}


def test_a_line_that_no_keeper_can_read_is_named(world: World) -> None:
    (node,) = start(world, 1, Shop())
    task = submit(world, node, steps=8, asks=True)
    world.run_until(lambda: task.question)
    damage(node, task, 3)
    restart(node)
    with pytest.raises(KeepersUnreachable, match=r"line 3 .*damaged.* n1"):
        result_of(world, node, task)


@pytest.mark.parametrize(
    "has_forgotten_others",
    [False, True],
)
def test_a_damaged_header_on_one_of_two_keepers_loses_no_task(
    world: World, monkeypatch: pytest.MonkeyPatch, has_forgotten_others: bool
) -> None:
    monkeypatch.setattr(
        "gossamer.mesh.extensions.records.removals._bucket", lambda key: 0
    )  # as after some thousand tasks
    a, b = start(world, 2, Shop(keep=1.0))
    task = waiting_order(world, a)
    if has_forgotten_others:
        result_of(world, a, submit(world, a))
        world.run_for(90.0)
    damage(b, task)
    with world.partition([a], [b]):
        restart(b)
    world.run_for(15.0)
    world.run(a.node.task(task.id).answer(True))
    assert result_of(world, a, task) == "pay"


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_keeper_with_a_damaged_header_does_not_vote_for_an_old_copy(world: World, has_ended: bool) -> None:
    """Only n1 and n2 know that the ``once`` has begun. Then n1 is off, and n2 has lost its copy."""
    shop = Shop()
    a, b, c = start(world, 3, shop)
    task = submit(world, a, steps=3, pay_s=0.0 if has_ended else 60.0)
    world.run_for(0.5)
    c.kill()
    world.run_until(lambda: shop.ran["pay"], within=20.0)
    world.run_for(1.0)
    a.kill()
    b.kill()
    assert b.rot(1 << 20, lambda _, key: f"{'c' if has_ended else 'o'}/{task.id}/".encode() not in key)
    b.restart()
    c.restart()
    world.run_for(100.0)
    a.restart()
    with suppress(TaskFailed):  # it is uncertain
        result_of(world, c, task)
    assert shop.ran["pay"] == 1


def test_a_damaged_task_is_not_taken_for_an_unknown_one(world: World) -> None:
    (node,) = start(world, 1, Shop())
    task = waiting_order(world, node, key="k")
    damage(node, task)
    restart(node)
    with pytest.raises(KeepersUnreachable):
        world.run(node.node.task(task.id).refresh())
    with pytest.raises(KeepersUnreachable, match="damaged"):
        waiting_order(world, node, key="k")


@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_handle_that_has_read_a_task_reports_damage_to_all_its_headers(world: World, count: int) -> None:
    """Such a handle asks the keepers that it knows, and does not search as a new one does."""
    keepers = start(world, count, Shop())
    (script,) = world.spawn(1, program=lambda name, **options: Node(name, secret=SECRET, **options), data=None)
    task = waiting_order(world, script)
    for keeper in keepers:
        damage(keeper, task)
    restart(*keepers)
    world.run_for(5.0)
    with pytest.raises(KeepersUnreachable, match="damaged"):
        world.run(task.refresh())


def test_a_keeper_that_has_missed_lines_and_is_left_alone_writes_little(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("nap")
        async def nap(ctx: TaskContext) -> None:
            await ctx.sleep(10.0)
            await ctx.once("pay", asyncio.sleep, 0)

    a, b, c = start(world, 3, define)
    tasks = [submit(world, c, "nap") for _ in range(6)]
    world.run_for(2.0)
    with c.failing_disk():
        a.stop()
        b.stop()
    world.run_for(12.0)
    assert max(header.seq for task in tasks for header in inside.open_copies(c.node, task.id)) < 50
    a.restart()
    b.restart()
    assert [result_of(world, c, task) for task in tasks] == [None] * 6
