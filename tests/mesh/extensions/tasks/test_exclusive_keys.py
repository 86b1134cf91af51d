"""With consensus, one key of an exclusive task gives one task."""

from __future__ import annotations

import pytest

from gossamer import NoQuorum
from gossamer.mesh.extensions.consensus.base.backend import Range
from gossamer.mesh.extensions.consensus.coordination import CoordinationExtension
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.extensions.tasks.store import key_registry
from gossamer.sim import SimNode, World
from tests import inside
from tests.mesh.extensions.tasks.support import Shop, result_of, start, submit, waiting_order


def founded(world: World, count: int, shop: Shop, voters: int = 3) -> list[SimNode]:
    nodes = start(world, count, shop)
    world.run_in(nodes[0], nodes[0].node.voters.found(*(each.node.name for each in nodes[:voters])))
    world.run_for(1.0)
    return nodes


def registered(world: World, node: SimNode) -> int:
    backend = CoordinationExtension.of(node.node).service.backend
    return len(world.run_in(node, backend.read(Range.of_prefix(key_registry.PREFIX), timeout=5.0)).entries)


@pytest.mark.parametrize("is_exclusive", [True, False])
def test_a_key_on_both_sides_of_a_cut(world: World, is_exclusive: bool) -> None:
    nodes = founded(world, 3, shop := Shop(exclusive=is_exclusive))
    with world.partition(nodes[:2], nodes[2:]):
        world.run_for(5.0)
        task = submit(world, nodes[0], key="k")
        if is_exclusive:
            with pytest.raises(NoQuorum, match="Nothing changed"):
                submit(world, nodes[2], key="k")
        else:
            submit(world, nodes[2], key="k")  # an ordinary task needs no voters
        world.run_for(2.0)
    world.run_for(10.0)
    assert result_of(world, nodes[2], submit(world, nodes[2], key="k")) == result_of(world, nodes[0], task)
    assert shop.ran == {"pay": 1}


def test_the_side_with_the_voters_does_not_repeat_a_task_that_is_behind_the_cut(world: World) -> None:
    other, *keepers = founded(world, 4, Shop(exclusive=True), voters=1)
    key = next(key for key in map(str, range(100)) if bytes(other.node.id) not in _placed(other, key))
    task = waiting_order(world, keepers[0], key=key)
    with world.partition(keepers, [other]):
        world.run_for(5.0)
        with pytest.raises(NoQuorum, match="this key"):
            submit(world, other, key=key, steps=1, asks=True)
        assert submit(world, other, key="new").copies == 1
        assert submit(world, keepers[0], key=key, steps=1, asks=True).id == task.id


def _placed(node: SimNode, key: str) -> tuple[bytes, ...]:
    return inside.keepers_of(node.node, id_of("default", "order", key))


def test_a_submitter_that_dies_half_way_does_not_block_the_key(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    first, second, _ = founded(world, 3, shop := Shop(exclusive=True))

    async def fail(*_: object, **__: object) -> None:
        raise InterruptedError

    with monkeypatch.context() as patch, pytest.raises(InterruptedError):
        patch.setattr(Records, "create", fail)
        submit(world, first, key="k")
    first.kill()
    assert registered(world, second) == 1
    assert result_of(world, second, submit(world, second, key="k")) == "pay" and shop.ran == {"pay": 1}


def test_registrations_go_when_their_tasks_do(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_registry, "SETTLED_MS", 1000)
    (node,) = founded(world, 1, Shop(exclusive=True, keep=0.1))
    kept = waiting_order(world, node, key="kept")
    for number in range(40):
        submit(world, node, key=str(number))
        world.run_for(1.0)
    assert registered(world, node) < 12
    backend, key = CoordinationExtension.of(node.node).service.backend, key_registry.PREFIX + kept.id.encode()
    assert world.run_in(node, backend.read(Range.of_key(key), timeout=5.0)).entries
