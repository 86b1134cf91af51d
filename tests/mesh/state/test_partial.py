"""Spaces with ``replicas``, in simulated worlds. The scenario ``partial-spaces`` has the generated faults."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from gossamer import Closed, Node, NotConfirmed, NotHandedOver, SpaceDropped, SpaceNotReady
from mesh.base.messages import Digest, Listen, Probe, ProbeAck, Shuffle
from mesh.base.wire import decode
from mesh.control.state_requests import Get
from mesh.core.config import NodeConfig
from mesh.transport.frame import is_signed_frame
from mesh.transport.link import EstablishedLink
from mesh.web.control import Spaces
from sim import World
from sim.node import SimNode
from sim.scenarios.partial_spaces import CONFIG, holders, stores
from sim.scenarios.split import everybody_sees_everybody
from tests.inside import replicas
from tests.mesh.keepers.conftest import version_1  # noqa: F401

PERIODIC = (Probe, ProbeAck, Shuffle, Digest, Listen)  # what the overlay sends while nothing is written
FOLDING = NodeConfig(state=CONFIG.state)


@pytest.fixture
def world() -> Iterator[World]:
    with World(1) as world:
        yield world
        assert not [each for each in world.logged if "Traceback" in str(each) or "raised" in str(each)]


def start(world: World, count: int, **options: Any) -> None:
    world.spawn(count, **options)
    while not everybody_sees_everybody(world):
        assert world.now < 60.0
        world.run_for(0.5)
    world.run_for(0.5)


def opened(world: World, node: SimNode, replicas: int | None = None) -> Any:
    space = node.node.space("orders", replicas=replicas)
    world.run(space.ready())
    return space


def kept(world: World, count: int, replicas: int, **options: Any) -> tuple[list[SimNode], list[SimNode]]:
    """The keepers of a space that has one write and is open nowhere, and the other nodes."""
    start(world, count, **options)
    space = opened(world, world.nodes[0], replicas)
    space.counter("n").increment()
    world.run(space.close())
    world.run_for(0.5)
    keepers = holders(world)
    assert len(keepers) == replicas
    return keepers, [each for each in world.nodes if each not in keepers]


def frames_for(world: World, act: Callable[[], object], times: int, every_s: float) -> float:
    """The frames that one ``act`` takes. Of idle traffic, which would hide them in a large mesh, only that on links
    outside of the overlay is counted."""
    overlay = {id(each.inside.dialer.links[peer]) for each in world.nodes for peer in each.inside.stack.links}
    sent, send = [], EstablishedLink.try_send

    def counting(link: EstablishedLink, lane: Any, raw: bytes, *more: Any) -> bool:
        is_idle = not is_signed_frame(raw) and isinstance(decode(link.peer, raw), PERIODIC)
        sent.append(not is_idle or id(link) not in overlay)
        return send(link, lane, raw, *more)

    with patch.object(EstablishedLink, "try_send", counting):
        for _ in range(times):
            act()
            world.run_for(every_s)
    return sum(sent) / times


def test_closing_frees_memory_and_disk_and_loses_no_write(world: World) -> None:
    _, (a, b) = kept(world, 4, 2)
    space = opened(world, a)
    counter, replica = space.counter("n"), weakref.ref(replicas(a.inside.spaces)["orders"].doc)
    counter.increment()
    world.run(space.close())
    world.run(space.close())
    with pytest.raises(Closed, match="opens it again"):
        counter.increment()
    del space, counter
    world.run_for(1.0)
    gc.collect()
    assert replica() is None and a not in holders(world)
    assert opened(world, b).get("n") == 2


def test_a_space_is_opened_again_before_its_deletion_is_on_disk(world: World) -> None:
    _, (a, _) = kept(world, 3, 1)
    with a.slow_disk(0.2):
        for _ in range(3):
            space = a.node.space("orders")
            space.counter("n").increment()
            world.run(space.close())
            assert stores(a)
    a.crash()
    a.restart()
    assert opened(world, a).get("n") == 4


def test_a_node_that_is_cut_off_neither_confirms_nor_is_ready_and_keeps_its_writes(world: World) -> None:
    (keeper,), (a, b) = kept(world, 3, 1)
    with world.partition([a], [keeper, b]):
        space = a.node.space("orders")
        space.counter("n").increment()
        with pytest.raises(NotHandedOver):
            world.run(space.close(timeout=0.2))
        with pytest.raises(SpaceNotReady, match=keeper.node.id.short):
            world.run(a.node.space("orders").ready(timeout=8.0))
        with pytest.raises(NotConfirmed):
            world.run(a.node.space("orders").confirm(timeout=1.0))
    world.run(a.node.space("orders").confirm("all", timeout=30.0))
    assert opened(world, b).get("n") == 2


@pytest.mark.parametrize("options", [{}, {"data": None}])
def test_the_only_keeper_hands_over_when_it_stops(world: World, options: dict[str, Any]) -> None:
    kept(world, 4, 1, **options)
    for _ in range(3):
        (keeper,), began = holders(world), world.now
        keeper.stop()
        assert world.now - began < 3.0
    assert opened(world, holders(world)[0]).get("n") == 1


def test_all_nodes_stop_at_once_and_start_again(world: World) -> None:
    _, (a,) = kept(world, 3, 2)
    stops = [each.begin_stop() for each in world.nodes]
    world.run_until(lambda _: all(each.done() for each in stops), within=3.0)
    for each in world.nodes:
        each.exit()
        each.restart()
    assert opened(world, a).get("n") == 1


def test_confirm_folding_and_garbage_wait_for_holders_only(world: World) -> None:
    keepers, (a, dead) = kept(world, 4, 2, config=FOLDING)
    dead.crash()
    space = opened(world, a)
    for number in range(30):
        space.set("s", remove_wins=True).add(f"{number:0100}")
        space.set("s", remove_wins=True).discard(f"{number:0100}")
        world.run(space.confirm("all"))
    world.run(space.close())
    replica = replicas(keepers[0].inside.spaces)["orders"]
    before = replica.doc.stats()["bytes"]
    world.run_for(25.0)
    assert replica.state.has_floors and replica.doc.stats()["bytes"] < before / 2


def test_a_large_folded_space_is_fetched_and_written_without_a_link(world: World) -> None:
    (keeper,), (a, b) = kept(world, 3, 1, config=FOLDING)
    space, rng = opened(world, keeper), world.seed.stream("values")
    for number in range(14):
        space.register(f"k{number}").set(rng.randbytes(200_000))
    with world.partition([a], [keeper]):
        world.run_for(6.0)
        assert replicas(keeper.inside.spaces)["orders"].state.base.size > 2 << 20
        fetched = opened(world, a)
        fetched.register("k0").set(rng.randbytes(200_000))
        world.run(fetched.confirm("all"))
    assert fetched.value == space.value and b not in holders(world)


def test_an_ordinary_space_becomes_partial_and_can_be_dropped_from_anywhere(world: World) -> None:
    start(world, 4)
    space = opened(world, world.nodes[0])
    space.counter("n").increment()
    world.run(space.confirm("all"))
    assert opened(world, world.nodes[0], 1) is space
    world.run_until(lambda _: len(holders(world)) <= 2, within=15.0)
    assert world.run(next(each for each in world.nodes if each not in holders(world)).node.drop_space("orders"))
    world.run_until(lambda _: not holders(world), within=5.0)
    with pytest.raises(SpaceDropped):
        space.counter("n").increment()


def test_a_new_node_that_writes_at_once_and_omits_replicas_gets_the_same_space(world: World) -> None:
    keepers, _ = kept(world, 3, 1)
    (new,) = world.spawn(1)
    new.node.space("orders").counter("n").increment()
    assert opened(world, new).get("n") == 2
    world.run_for(1.0)
    assert holders(world) == [*keepers, new]


@pytest.mark.usefixtures("version_1")
def test_older_members_are_no_keepers_and_keep_their_spaces(world: World) -> None:
    start(world, 3, names=["a", "old-1", "old-2"])
    a = world.nodes[0]
    opened(world, a, 3).counter("n").increment()
    a.node.counter("n").increment()
    world.run_for(1.0)
    assert holders(world) == [a]
    with pytest.raises(ValueError, match="older release"):
        a.node.space("main", replicas=1)


def test_a_space_with_fixed_members_is_not_even_named_to_others(world: World) -> None:
    start(world, 3)
    a, b, outsider = world.nodes
    for each in (a, b):  # the outsider would take it
        each.inside.spaces.holders.audience.members = {"orders": frozenset((a.node.id, b.node.id))}.get
    with world.partition([a], [b]):
        world.run_for(5.0)
        opened(world, a).counter("n").increment()
        world.run(a.node.space("orders").confirm("all"))
        assert holders(world) == [a, b] and not outsider.inside.spaces.holders.describe()
        stolen = outsider.node.space("orders", replicas=3)
        world.run_for(3.0)
    assert stolen.value == {}


def test_commands_fetch_a_space_for_a_moment_and_show_its_holders(world: World) -> None:
    (keeper,), (a,) = kept(world, 2, 1)
    assert world.run_in(a, Get("n", "orders").answer(a.node)) == 1
    (row,) = world.run_in(a, Spaces().answer(a.node))["partial"]
    assert [(each["name"], each["role"]) for each in row["holders"]] == [(keeper.name, "keeper"), (a.name, "user")]
    world.run_until(lambda _: holders(world) == [keeper], within=12.0)


def test_a_keeper_that_closes_keeps_the_space_and_takes_no_writes(world: World) -> None:
    (keeper,), _ = kept(world, 1, 1)
    space = opened(world, keeper)
    world.run(space.close())
    with pytest.raises(Closed):
        space.counter("n").increment()
    opened(world, keeper).counter("n").increment()
    assert opened(world, keeper).get("n") == 2


@pytest.mark.slow
def test_real_nodes_without_asyncio(tmp_path: Path) -> None:
    options: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    with Node("keeper", data=tmp_path, **options) as keeper:
        for count in range(2):
            with Node("user", bootstrap=keeper.addresses, **options) as user:
                space = user.space("orders", replicas=1)
                space.ready()
                assert space.counter("n").value == count
                space.counter("n").increment()
                space.close()
                assert (user.spaces(), keeper.spaces()) == ([], ["orders"])


def test_wrong_arguments_and_entries_change_nothing(world: World) -> None:
    node = world.spawn(1)[0].node
    for name, count in [("x", 0), ("x", 65), ("x", "3"), ("x", True), ("x", 2.0), ("groups", 1), ("mesh.agents", 1)]:
        with pytest.raises((TypeError, ValueError), match="replicas"):
            node.space(name, replicas=count)
    for key in ("holds x", "holds ", "holds mesh.audiences", "ended zz x", "ended 00 x", "owes 00 x", "reads *x", ""):
        for value in (True, "x", [0, True, True], [1, 2]):
            node.space("mesh.audiences").register(f"{node.id} {key}").set(value)
            world.run_for(0.01)
    assert node.spaces() == []


@pytest.mark.parametrize(
    "size",
    [pytest.param(30, marks=pytest.mark.slow), pytest.param(1000, marks=[pytest.mark.soak, pytest.mark.timeout(3600)])],
)
def test_a_space_that_two_use_is_on_five_nodes_and_a_write_takes_few_frames(world: World, size: int) -> None:
    start(world, size)
    world.run_for(3.0)
    one, other = (opened(world, each, 3) for each in world.nodes[-2:])
    world.run_for(3.0)
    frames = frames_for(world, one.counter("n").increment, times=4, every_s=1.5)
    print(f"{size} nodes: {len(holders(world))} holders, {frames} frames a write")
    assert other.get("n") == 4 and 3 <= len(holders(world)) <= 5 and 2 <= frames <= 20
