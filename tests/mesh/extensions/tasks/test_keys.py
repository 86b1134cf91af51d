"""Submitting under faults, with and without ``key=``: an accepted task runs, and it runs once."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import KeyTaken, NoQuorum
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.sim import World
from tests import inside
from tests.mesh.extensions.tasks.support import Shop, events_named, result_of, start, submit

ID = id_of("default", "order", "k")


async def submit_at_once(nodes, arguments=lambda node: {}) -> list:
    submits = (each.node.submit("order", arguments(each), key="k") for each in nodes)
    return await asyncio.gather(*submits, return_exceptions=True)


def placed(nodes) -> list:
    """The nodes, those first that would keep the task under the key."""
    keepers = inside.keepers_of(nodes[0].node, ID)
    return sorted(nodes, key=lambda each: (*keepers, bytes(each.node.id)).index(bytes(each.node.id)))


FAULTS = {
    "none": lambda node: None,
    "kill": lambda node: node.kill(),
    "power cut": lambda node: node.crash(),
    "full disk": lambda node: node.failing_disk(),
    "stop": lambda node: node.begin_stop(),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_submits_at_once_give_one_task_when_the_first_keeper_fails(world: World, fault: str) -> None:
    first, *others = placed(start(world, 5, shop := Shop()))
    FAULTS[fault](first)
    tasks = world.run(submit_at_once(others))
    assert [world.run(each.result(), 60.0) for each in tasks] == ["pay"] * 4
    world.run_for(5.0)
    assert shop.ran == {"pay": 1} and len(world.run(others[0].node.tasks())) == 1


def test_of_submits_at_once_with_other_arguments_one_is_accepted(world: World) -> None:
    nodes = start(world, 4, shop := Shop())
    replies = world.run(submit_at_once(nodes, lambda node: {"steps": nodes.index(node)}))
    (accepted,) = (at for at, each in enumerate(replies) if not isinstance(each, KeyTaken))
    assert world.run(replies[accepted].result()) == "pay" and shop.ran.total() == accepted + 1


def test_large_arguments_in_another_order_are_the_same(world: World) -> None:
    a, b = start(world, 2, Shop())
    one = submit(world, a, "other", "k", x="x" * 200_000, y=1)
    assert submit(world, b, "other", "k", y=1, x="x" * 200_000).id == one.id
    with pytest.raises(KeyTaken):
        submit(world, b, "other", "k", y=2, x="x" * 200_000)


def test_a_key_is_found_after_other_members_have_come_and_free_after_its_time(world: World) -> None:
    (a,) = start(world, 1, shop := Shop(keep=60.0))
    result_of(world, a, submit(world, a, key="k"))
    newcomer = start(world, 4, shop)[-1]
    result_of(world, newcomer, submit(world, newcomer, key="k"))
    assert shop.ran == {"pay": 1}
    world.run_for(70.0)
    result_of(world, newcomer, submit(world, newcomer, key="k"))
    assert shop.ran == {"pay": 2}


@pytest.mark.parametrize(("size", "steps"), [(3, 20), (6, 20), (3, 0)])
def test_a_key_on_both_sides_of_a_cut_pays_once_and_is_reported(world: World, size: int, steps: int) -> None:
    """With six nodes the two records have no keeper in common. Without steps both reach the ``once`` in the cut."""
    nodes = start(world, size, shop := Shop())
    reported = events_named(nodes, "task.duplicated")
    with world.partition(nodes[: size // 2]):
        world.run_for(10.0)
        tasks = [submit(world, each, key="k", steps=steps) for each in (nodes[0], nodes[-1])]
        world.run_for(2.0)
    assert [world.run(each.result(), 120.0) for each in tasks] == ["pay", "pay"]
    world.run_for(15.0)
    assert shop.ran["pay"] == 1 and {each.task for each in reported} == {ID}


@pytest.mark.parametrize(
    "keep",
    [60.0, 1.0],
)
def test_a_submit_whose_replies_are_lost_gives_one_task(world: World, keep: float) -> None:
    """The submitter sends the task again when the network is back. The keepers may have forgotten it by then."""
    a, b, c = start(world, 3, shop := Shop(keep=keep), workers=["n2", "n3"])

    async def try_to_submit() -> None:
        try:
            await a.node.submit("order")
        except NoQuorum as unknown:
            assert unknown.may_take_effect and keep < 6.0

    world.run_in(a, a.node.tasks(since=1))  # it has read the shared clock, so the task is the first thing that it sends
    with world.one_way([b, c], a):
        submitting = world.start(try_to_submit())
        world.run_until(lambda: shop.ran["pay"], within=10.0)
        world.run_for(6.0)
    world.run_until(submitting.done, within=30.0)
    world.run_for(15.0)
    assert shop.ran == {"pay": 1}


def test_a_key_is_taken_for_another_agent(world: World) -> None:
    (node,) = start(world, 1, Shop())
    first = world.run(node.node.submit("order", key="k", agent="worker"))
    assert world.run(node.node.submit("order", key="k")).id == first.id
    with pytest.raises(KeyTaken, match="another agent"):
        world.run(node.node.submit("order", key="k", agent="legal"))
