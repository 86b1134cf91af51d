"""Who may decide for a record: two keepers, retired keepers, and keepers that change."""

from __future__ import annotations

from contextlib import suppress

import pytest

from gossamer import KeepersUnreachable, NoQuorum, UnknownMember, UnknownTask
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.records.wire import Kind
from gossamer.sim import World
from tests import inside
from tests.mesh.extensions.tasks.support import (
    Shop,
    events_named,
    holders_of,
    keepers_of,
    result_of,
    start,
    step_until,
    submit,
    waiting_order,
)

# -- two keepers -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["kill", "stop"])
@pytest.mark.parametrize("ended", [0, 1])
def test_one_of_two_keepers_continues_when_the_other_process_ends(world: World, how: str, ended: int) -> None:
    shop = Shop()
    nodes = start(world, 2, shop)
    task = submit(world, nodes[0], steps=3)
    world.run_for(1.5)
    getattr(nodes[ended], how)()
    assert result_of(world, nodes[1 - ended], task) == "pay" and world.now < 10.0
    nodes[ended].restart()
    world.run_for(45.0)
    assert result_of(world, nodes[ended], task) == "pay" and shop.ran["pay"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("ended", [0, 1])
@pytest.mark.parametrize("seed", range(6))
def test_the_task_continues_when_one_of_two_keepers_ends_while_a_third_is_added(seed: int, ended: int) -> None:
    with World(seed) as world:
        shop = Shop()
        nodes = start(world, 3, shop)
        nodes[2].stop()
        world.run_for(1.0)
        task = waiting_order(world, nodes[0])
        nodes[2].restart()
        step_until(
            world, lambda: any(copy.config.joining for copy in inside.open_copies(nodes[seed % 2].node, task.id))
        )
        world.run_for(seed // 2 * 0.002)
        nodes[ended].kill()
        world.run_for(5.0)
        world.run(nodes[2].node.task(task.id).answer("yes"))
        assert result_of(world, nodes[2], task) == "pay"
        nodes[ended].restart()
        world.run_for(45.0)
        assert result_of(world, nodes[ended], task) == "pay" and shop.ran["pay"] == 1


def chaos_cut(node, other):
    node.node.chaos_cut([other.node.id])
    return node.node.chaos_heal


def chaos_cut_on_both(node, other):
    heals = chaos_cut(node, other), chaos_cut(other, node)
    return lambda: [heal() for heal in heals]


SILENCES = {
    "cut": lambda world, a, b: world.partition([a], [b]).remove,
    "power cut": lambda world, a, b: b.crash("lost").remove,
    "freeze": lambda world, a, b: b.pause().remove,
    "full disk": lambda world, a, b: b.failing_disk().remove,
    "chaos cut": lambda world, a, b: chaos_cut(b, a),
    "chaos cut on both": lambda world, a, b: chaos_cut_on_both(a, b),
}


@pytest.mark.parametrize("fault", SILENCES)
def test_a_once_waits_for_a_second_keeper_that_may_still_run(world: World, fault: str) -> None:
    shop = Shop()
    a, b = start(world, 2, shop)
    task = submit(world, a, steps=3)
    world.run_for(1.5)
    heal = SILENCES[fault](world, a, b)
    world.run_for(70.0)
    assert shop.ran["step 2"] and not shop.ran["pay"]
    world.run(task.refresh())
    assert "keepers: n2" in task.reason
    heal()
    assert result_of(world, a, task) == "pay" and shop.ran["pay"] == 1


def test_a_keeper_that_has_restarted_does_not_continue_alone(world: World) -> None:
    """Each of the two finds the process of the other ended, but only the first has compared its copy."""
    shop = Shop()
    a, b = start(world, 2, shop)
    task = submit(world, a, steps=3)
    world.run_for(1.5)
    b.kill()
    assert result_of(world, a, task) == "pay"
    a.kill()
    b.restart()
    world.run_for(70.0)
    assert shop.ran["pay"] == 1
    a.restart()
    assert result_of(world, b, task) == "pay" and shop.ran["pay"] == 1


# -- retired keepers ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_restarted", [False, True])
def test_retiring_a_lost_majority_ends_the_wait(world: World, is_restarted: bool) -> None:
    shop = Shop()
    a, b, c = start(world, 3, shop)
    task = waiting_order(world, a)
    b.crash()
    c.crash()
    if is_restarted:
        a.kill()
        a.restart()
    world.run_for(15.0)
    task = a.node.task(task.id)
    overridden = events_named([a], "task.majority_overridden")
    a.node.retire(b.node.id)
    with pytest.raises(NoQuorum) as raised:
        world.run(task.answer(True))
    assert not raised.value.may_take_effect and not overridden
    a.node.retire(c.node.id)
    world.run(task.answer(True))
    assert result_of(world, a, task) == "pay" and shop.ran == {"step 0": 1, "pay": 1}
    assert [(event.task, {*event.retired}) for event in overridden] == [(task.id, {b.node.id, c.node.id})]


def test_a_name_means_the_lost_keeper_and_not_its_replacement(world: World) -> None:
    a, *lost = start(world, 3, Shop())
    task = waiting_order(world, a)
    for fault in [keeper.crash("replaced") for keeper in lost]:
        world.run_for(5.0)
        fault.remove()
    world.run_for(8.0)
    for keeper in lost:
        a.node.retire(keeper.name)
    world.run(task.answer(True))
    assert result_of(world, a, task) == "pay"


def test_a_keeper_that_has_restarted_alone_retires_the_others_by_name_or_id(world: World) -> None:
    a, b, c = start(world, 3, Shop())
    task = waiting_order(world, a)
    ids = [b.node.id.short, c.node.id.short]
    b.crash()
    c.crash()
    a.crash().remove()
    world.run_for(15.0)
    with pytest.raises(UnknownMember, match=f"({'|'.join(ids)}), ({'|'.join(ids)})"):
        a.node.retire("misspelt")
    a.node.retire(b.name)
    a.node.retire(ids[1])
    world.run(a.node.task(task.id).answer(True))
    assert result_of(world, a, task) == "pay"


@pytest.mark.parametrize("stays", range(3))
def test_a_once_that_waits_on_another_node_continues_after_a_retirement(world: World, stays: int) -> None:
    shop = Shop()
    keepers = start(world, 3, shop, workers=())
    task = submit(world, keepers[stays], steps=3)
    (owner,) = start(world, 1, shop)
    world.run_for(1.5)
    lost = [keeper for keeper in keepers if keeper is not keepers[stays]]
    ids = [keeper.node.id for keeper in lost]
    for keeper in lost:
        keeper.crash()
    world.run_for(100.0)
    assert shop.ran["step 2"] and not shop.ran["pay"]
    for id in ids:
        owner.node.retire(id)
    world.run_until(lambda _: shop.ran["pay"], within=10.0)
    assert result_of(world, owner, task) == "pay" and shop.ran["pay"] == 1


@pytest.mark.parametrize("answered_on", ["minority", "majority", "neither"])
def test_keepers_that_were_retired_by_mistake_agree_after_the_cut(world: World, answered_on: str) -> None:
    shop = Shop()
    a, b, c = nodes = start(world, 3, shop)
    task = waiting_order(world, a)
    with world.partition([a], [b, c]):
        world.run_for(15.0)
        a.node.retire("n2")
        a.node.retire("n3")
        if answered_on != "neither":
            world.run((a if answered_on == "minority" else b).node.task(task.id).answer(True))
        world.run_for(70.0)
    world.run_for(20.0)
    if answered_on == "neither":
        world.run(a.node.task(task.id).answer(True))
    assert [result_of(world, node, task) for node in nodes] == ["pay"] * 3
    world.run_for(20.0)
    assert shop.ran["pay"] == 1 and not holders_of(world, task)


# -- other keepers -----------------------------------------------------------------------------------------------------


def test_a_record_gets_three_keepers_as_members_arrive(world: World) -> None:
    shop = Shop()
    (a,) = start(world, 1, shop)
    task = waiting_order(world, a)
    assert task.copies == 1
    b, _ = start(world, 2, shop)
    world.run_for(3.0)
    assert len(keepers_of(world, b, task)) == 3
    a.crash("replaced")
    world.run_for(10.0)
    world.run(b.node.task(task.id).answer(True))
    assert result_of(world, b, task) == "pay" and shop.ran == {"step 0": 1, "pay": 1}


@pytest.mark.slow
def test_only_the_majority_of_a_cut_replaces_keepers(world: World) -> None:
    """Both sides have spare members. The keepers that were replaced drop their copies after the cut."""
    shop = Shop()
    nodes = start(world, 6, shop)
    task = waiting_order(world, nodes[0])
    keepers = keepers_of(world, holders_of(world, task)[0], task)
    spares = [node for node in nodes if node not in keepers]
    with world.partition([keepers[0], *spares[:2]]):
        world.run_for(70.0)
        assert keepers_of(world, keepers[0], task) == keepers
        assert keepers_of(world, keepers[1], task) == [*keepers[1:], spares[2]]
        with pytest.raises(NoQuorum):
            world.run(spares[0].node.task(task.id).answer(True))
    world.run_for(15.0)
    assert {*holders_of(world, task)} == {*keepers[1:], spares[2]}
    world.run(spares[0].node.task(task.id).answer(True))
    assert result_of(world, keepers[0], task) == "pay" and shop.ran["pay"] == 1


@pytest.mark.parametrize("after_ms", [0, 2, 4, 7])
def test_a_cut_during_a_change_of_keepers_leaves_one_majority(world: World, after_ms: int) -> None:
    """Two keepers stop. The cut parts them and the third from the members that take their place."""
    shop = Shop()
    nodes = start(world, 5, shop)
    task = submit(world, nodes[0], steps=3, asks=True)
    world.run_until(lambda: task.question)
    keepers = keepers_of(world, holders_of(world, task)[0], task)
    stops = [keeper.begin_stop() for keeper in keepers[1:]]
    step_until(world, lambda: any(copy.config.joining for copy in inside.open_copies(keepers[0].node, task.id)))
    world.run_for(after_ms / 1000)
    with world.partition(keepers):
        world.run_until(lambda: all(stop.done() for stop in stops), within=30.0)
        for keeper in keepers[1:]:
            keeper.restart()
        world.run_for(12.0)
    world.run_for(10.0)
    world.run(keepers[0].node.task(task.id).answer(True))
    assert {result_of(world, node, task) for node in nodes} == {"pay"}
    assert shop.ran == {"step 0": 1, "step 1": 1, "step 2": 1, "pay": 1}


def test_an_ended_task_stays_readable_when_all_its_keepers_stop_at_once(world: World) -> None:
    nodes = start(world, 5, Shop())
    task = waiting_order(world, nodes[0])
    keepers = holders_of(world, task)
    world.run(task.answer(True))
    world.run(task.result())
    world.run_for(1.0)
    stops = [keeper.begin_stop() for keeper in keepers]
    world.run_until(lambda: all(stop.done() for stop in stops))
    assert [result_of(world, node, task) for node in nodes if node.alive] == ["pay", "pay"]


# -- old copies --------------------------------------------------------------------------------------------------------


def forgotten_behind_a_keeper(world: World, shop: Shop):
    """The nodes, and a task that the first two have ended and forgotten while the third was off. The second has left
    since, and the third has returned with its old copy."""
    a, b, c = nodes = start(world, 3, shop)
    task = waiting_order(world, a, key="k")
    c.crash()
    world.run_for(8.0)
    world.run(a.node.task(task.id).answer(True))
    result_of(world, a, task)
    world.run_for(shop.options["keep"] + 5.0)
    b.stop()
    c.restart()
    world.run_for(45.0)
    return nodes, task


def test_an_old_copy_does_not_run_beside_a_keeper_that_has_forgotten_the_task(world: World) -> None:
    shop = Shop(keep=20.0)
    (a, b, _), task = forgotten_behind_a_keeper(world, shop)
    assert shop.ran == {"step 0": 1, "pay": 1} and not world.run(a.node.tasks())
    b.restart()
    world.run_for(5.0)
    assert not holders_of(world, task)
    with pytest.raises(UnknownTask):
        result_of(world, a, task)


def test_an_old_copy_is_not_shown_as_an_open_task(world: World) -> None:
    (a, _, _), task = forgotten_behind_a_keeper(world, Shop(keep=20.0))
    with pytest.raises((UnknownTask, KeepersUnreachable)):
        result_of(world, a, task)


def test_an_old_copy_does_not_swallow_a_new_task_under_its_key(world: World) -> None:
    shop = Shop(keep=20.0)
    (a, _, _), _ = forgotten_behind_a_keeper(world, shop)
    with suppress(KeepersUnreachable):
        submit(world, a, key="k", steps=1, asks=True)
        world.run_until(lambda: shop.ran["step 0"] == 2, within=45.0)


@pytest.mark.parametrize("size", [3, 6])
def test_the_first_pages_of_a_creation_that_was_given_up_hide_no_task(world: World, size: int) -> None:
    nodes = start(world, size, Shop())
    task = submit(world, nodes[0])
    assert result_of(world, nodes[0], task) == "pay"
    duplicated = events_named(nodes, "task.duplicated")
    for node in nodes:
        records = RecordsExtension.of(node.node).records
        world.run(records.create(task.id, [(Kind.PART, b"first page")], b"", keepers=(bytes(node.node.id),)))
        world.run_for(5.0)
        assert [result_of(world, reader, task) for reader in nodes] == size * ["pay"]
    assert not duplicated
