"""Spaces with ``replicas``, in simulated worlds. The scenario ``partial-spaces`` has the generated faults."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from gossamer import Closed, Node, NotConfirmed, NotHandedOver, SpaceDropped, SpaceNotReady
from gossamer.mesh.base.messages import Digest, Listen, Probe, ProbeAck, Shuffle
from gossamer.mesh.base.wire import decode
from gossamer.mesh.control.requests.state_requests import Get
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.holders_extension import HoldersExtension
from gossamer.mesh.extensions.observe.web.control import Spaces
from gossamer.mesh.state.holders.exchange import Exchange
from gossamer.mesh.trust.statements import Privacy
from gossamer.sim import World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.transport.frame import is_signed_frame
from gossamer.transport.link import EstablishedLink
from tests import inside
from tests.inside import replicas
from tests.sim.scenarios.partial_spaces import CONFIG, holders, stores
from tests.sim.scenarios.private import NAMESPACE, grant, sign, withdraw

PERIODIC = (Probe, ProbeAck, Shuffle, Digest, Listen)  # what the overlay sends while nothing is written
COMPACTING = NodeConfig(state=CONFIG.state)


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


def newcomer(world: World, **options: Any) -> SimNode:
    """A node that was given an address of the mesh, and has not met a member yet."""
    (new,) = world.spawn(1, bootstrap=world.nodes[0].node.addresses, discovery=False, **options)
    assert len(new.node.members()) == 1
    return new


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
    with pytest.raises(Closed, match=r"opens.*again"):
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
        with pytest.raises(NotHandedOver, match=f"from {keeper.name}\\."):
            world.run(space.close(timeout=0.2))
        with pytest.raises(SpaceNotReady, match=f"waits for {keeper.name},"):
            world.run(a.node.space("orders").ready(timeout=8.0))
        with pytest.raises(NotConfirmed, match=f"no answer from {keeper.name}\\."):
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


def test_ready_returns_with_an_old_copy_only_while_no_holder_of_a_newer_one_is_online(world: World) -> None:
    (stale, fresh), others = kept(world, 5, 2)
    stale.kill()
    world.run_for(2.0)
    space = opened(world, fresh)
    space.counter("n").increment()
    world.run(space.confirm())
    newer = holders(world)
    for each in newer:
        each.kill()
    stale.restart()
    world.run_for(2.0)
    reader, later = [each for each in others if each not in newer]
    assert opened(world, reader).counter("n").value == 1, "the confirmed write is missing"
    fresh.restart()
    world.run_until(lambda: later.inside.stack.is_present(fresh.node.id), within=5.0)
    assert opened(world, later).counter("n").value == 2
    world.run_until(lambda: reader.node.space("orders").counter("n").value == 2, within=5.0)


def test_all_nodes_stop_at_once_and_start_again(world: World) -> None:
    _, (a,) = kept(world, 3, 2)
    stops = [each.begin_stop() for each in world.nodes]
    world.run_until(lambda _: all(each.done() for each in stops), within=3.0)
    for each in world.nodes:
        each.exit()
        each.restart()
    assert opened(world, a).get("n") == 1


def test_confirm_compaction_and_garbage_wait_for_holders_only(world: World) -> None:
    keepers, (a, dead) = kept(world, 4, 2, config=COMPACTING)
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


def test_a_large_compacted_space_is_fetched_and_written_without_a_link(world: World) -> None:
    (keeper,), (a, b) = kept(world, 3, 1, config=COMPACTING)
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


@pytest.mark.parametrize("count", [None, 2])
@pytest.mark.parametrize(("level", "copies"), [("quorum", 1), ("all", 2)])
def test_a_new_node_confirms_only_with_the_mesh(world: World, count: int | None, level: str, copies: int) -> None:
    start(world, 3)
    new = newcomer(world, data=None)
    space = new.node.space("orders", replicas=count)
    space.counter("n").increment()
    world.run_in(new, space.confirm(level))
    new.kill()
    assert sum(map(stores, world.nodes[:3])) >= copies


@pytest.mark.parametrize("count", [None, 2])
def test_a_new_node_does_not_confirm_while_its_address_may_still_answer(world: World, count: int | None) -> None:
    start(world, 2)
    with world.partition(["n1", "n2"], ["n3"]):
        new = newcomer(world)
        space = new.node.space("orders", replicas=count)
        space.counter("n").increment()
        with pytest.raises(NotConfirmed, match="1 of 2 required"):
            world.run_in(new, space.confirm("all", timeout=2.0))


@pytest.mark.parametrize(
    ("options", "timeout", "within"),
    [
        ({"discovery": False}, 5.0, 0.1),
        ({}, 5.0, 1.1),
        ({}, 0.2, 0.3),
        ({"discovery": False, "bootstrap": ["10.0.0.1:9"]}, 5.0, 1.1),
    ],
)
def test_a_first_node_confirms_an_ordinary_space_soon(
    world: World, options: dict[str, Any], timeout: float, within: float
) -> None:
    (first,) = world.spawn(1, **options)
    began = world.now
    first.node.counter("n").increment()
    world.run_in(first, first.node.space().confirm("all", timeout=timeout))
    assert world.now - began < within


@pytest.mark.parametrize("options", [{}, {"data": None}])
def test_a_node_that_stops_just_after_its_start_hands_over(
    world: World, options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    keepers, _ = kept(world, 3, 2)
    new, began = newcomer(world, **options), world.now
    new.node.space("orders", replicas=2).counter("n").increment()
    new.stop()
    assert world.now - began < 3.0 and "not handed over" not in caplog.text
    assert [replicas(each.inside.spaces)["orders"].doc.get("n") for each in keepers] == [2, 2]


@pytest.mark.parametrize("has_met", [False, True])
def test_a_node_that_stops_and_reaches_no_keeper_warns(
    world: World, has_met: bool, caplog: pytest.LogCaptureFixture
) -> None:
    start(world, 2 + has_met)
    with world.partition(["n1", "n2"], ["n3"]):
        world.run_for(10.0)
        node = world.nodes[2] if has_met else newcomer(world)
        node.node.space("orders", replicas=2).counter("n").increment()
        node.stop()
    assert "not handed over" in caplog.text


def test_the_last_member_stops_without_a_warning(world: World, caplog: pytest.LogCaptureFixture) -> None:
    kept(world, 2, 2)
    for each in world.nodes:
        each.stop()
    assert "not handed over" not in caplog.text


@pytest.mark.parametrize("count", [None, 2])
@pytest.mark.parametrize("is_open", [False, True])
def test_a_new_node_drops_a_space_that_was_dropped_before(world: World, count: int | None, is_open: bool) -> None:
    start(world, 3)
    first = world.nodes[0]
    opened(world, first, count)
    assert world.run_in(first, first.node.drop_space("orders"))
    space = opened(world, first, count)
    space.counter("n").increment()
    world.run(space.confirm("all"))
    new = newcomer(world)
    if is_open:
        new.node.space("orders", replicas=count)
    assert world.run_in(new, new.node.drop_space("orders"))
    world.run_until(lambda _: not holders(world), within=5.0)
    assert not world.run_in(new, new.node.drop_space("unknown"))


@pytest.mark.parametrize(("count", "beside"), [(1, 0), (3, 0), (3, 1)])
def test_a_minority_does_not_confirm_a_space_that_is_new_to_it(world: World, count: int, beside: int) -> None:
    start(world, 5)
    a = world.nodes[0]
    with world.partition(world.nodes[: 1 + beside], world.nodes[1 + beside :]):
        world.run_for(10.0)
        space = opened(world, a, count)
        space.counter("n").increment()
        for level in ("quorum", "all"):
            with pytest.raises(NotConfirmed):
                world.run_in(a, space.confirm(level, timeout=2.0))
        waiting = world.start_in(a, space.confirm("all", timeout=60.0))
        world.run_for(0.1)
    world.run_until(lambda _: waiting.done(), within=60.0)
    assert waiting.exception() is None and sum(map(stores, world.nodes)) >= count


def test_a_keeper_does_not_confirm_alone_in_the_moment_when_the_other_one_fails(world: World) -> None:
    (a, b), _ = kept(world, 4, 2)
    space = opened(world, a)
    b.crash()
    space.counter("n").increment()
    world.run_in(a, space.confirm("all", timeout=30.0))
    assert sum(map(stores, holders(world))) == 2


@pytest.mark.parametrize("stops", [False, True])
def test_keepers_ask_a_writer_again_that_became_complete_after_its_answer(world: World, stops: bool) -> None:
    start(world, 3)
    (writer,) = world.spawn(1, data=None)
    world.run_for(1.0)
    space, on_answer = writer.node.space("orders", replicas=2), Exchange.on_answer
    space.counter("n").increment()
    leaving = writer.begin_stop() if stops else world.start_in(writer, space.close())
    for is_lost in (  # the keepers hear the writer; it becomes complete; only then do they hear each other
        lambda asker, peer: peer != writer.node.id,
        lambda asker, peer: writer.node.id not in (asker, peer),
    ):

        def lossy(exchange: Exchange, peer: Any, answer: Any, is_lost: Any = is_lost) -> None:
            if not is_lost(inside.owner_of(exchange), peer):
                on_answer(exchange, peer, answer)

        with patch.object(Exchange, "on_answer", lossy):
            world.run_for(2.0)
    world.run_until(lambda _: leaving.done(), within=10.0)
    assert leaving.exception() is None and opened(world, world.nodes[0]).get("n") == 1


def test_a_space_that_is_opened_while_its_close_flushes_stays_open(world: World) -> None:
    _, (a, _) = kept(world, 3, 1)
    space = opened(world, a)
    with a.slow_disk(0.2):
        space.counter("n").increment()
        closing = world.start_in(a, space.close())
        world.run_for(0.05)
        again = a.node.space("orders")
        world.run_until(lambda _: closing.done(), within=5.0)
    again.counter("n").increment()
    world.run(again.close())
    assert closing.exception() is None and opened(world, a).get("n") == 3


def test_a_new_node_that_writes_at_once_and_omits_replicas_gets_the_same_space(world: World) -> None:
    keepers, _ = kept(world, 3, 1)
    (new,) = world.spawn(1)
    new.node.space("orders").counter("n").increment()
    assert opened(world, new).get("n") == 2
    world.run_for(1.0)
    assert holders(world) == [*keepers, new]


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
    assert world.run_in(a, Get("n", space="orders").answer(a.node)) == 1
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
@pytest.mark.parametrize(("frozen_s", "has_address"), [(3.0, True), (7.0, True), (3.0, False)])
def test_new_nodes_do_not_take_each_other_for_the_mesh(world: World, frozen_s: float, has_address: bool) -> None:
    (server,), _ = kept(world, 1, 1)
    addresses = server.node.addresses
    server.pause(frozen_s)
    (p,) = world.spawn(1, data=None, discovery=False, bootstrap=addresses)
    (q,) = world.spawn(1, data=None, discovery=False, bootstrap=[*p.node.addresses, *addresses[:has_address]])

    async def script(node: Node) -> None:
        space = node.space("orders", replicas=1)
        await space.ready()
        assert space.get("n")
        space.counter("n").increment()
        await space.close()

    waiting = world.start_in(p, HoldersExtension.of(p.node).context.wait_for("first member"))
    scripts = [world.start_in(each, script(each.node)) for each in (p, q)]
    world.run_for(2.0)
    assert len(p.node.members()) == 2 and not waiting.done()
    world.run_until(lambda _: all(each.done() for each in (waiting, *scripts)), within=10.0)
    assert [each.exception() for each in scripts] == [None, None] and opened(world, server).get("n") == 3


@pytest.mark.parametrize(("is_established", "within"), [(True, 1.0), (False, 11.0)])
def test_a_silent_address_delays_only_a_new_mesh(world: World, is_established: bool, within: float) -> None:
    start(world, 1)
    addresses = [*world.nodes[0].node.addresses]
    world.nodes[0].pause()
    (first,) = world.spawn(1, discovery=False, bootstrap=[] if is_established else addresses)
    (new,) = world.spawn(1, discovery=False, bootstrap=[*addresses, *first.node.addresses])
    began = world.now
    opened(world, new, 2)
    assert within - 1.5 < world.now - began < within


def test_a_new_mesh_with_one_list_of_addresses_is_ready_soon(world: World) -> None:
    addresses = [f"10.0.0.{number}:7000" for number in (1, 2, 3)]
    nodes = world.spawn(3, discovery=False, listen="0.0.0.0:7000", bootstrap=[*addresses, "10.0.0.1:9"])
    began = world.now
    for each in nodes:
        opened(world, each, 2)
    assert world.now - began < 1.0 and everybody_sees_everybody(world)


@pytest.mark.parametrize("level", ["one", "quorum"])
@pytest.mark.parametrize("is_full", [True, False])
def test_holders_without_a_disk_do_not_confirm_for_the_keepers(world: World, level: str, is_full: bool) -> None:
    keepers, _ = kept(world, 2, 2)
    start(world, 3, data=None)
    writer = world.nodes[2]
    space, *_ = [opened(world, each, 2) for each in world.nodes[2:]]
    world.run_for(1.0)
    a, b = keepers
    with a.failing_disk() if is_full else a.pause(), b.failing_disk() if is_full else b.pause():
        space.counter("n").increment()
        with pytest.raises(NotConfirmed, match="0 of") as failure:
            world.run_in(writer, space.confirm(level, timeout=15.0))
        assert set(failure.value.missing) == {a.node.id, b.node.id}
    world.run_in(writer, space.confirm(level, timeout=60.0))


@pytest.mark.parametrize(("count", "is_open"), [(1, False), (2, True), (3, False)])
def test_a_keeper_with_a_full_disk_is_replaced(world: World, count: int, is_open: bool) -> None:
    (full, *_), (writer, *others) = kept(world, count + 3, count)
    space = opened(world, writer)
    if is_open:
        opened(world, full)
    with full.failing_disk():
        space.counter("n").increment()
        world.run_in(writer, space.confirm("all", timeout=10.0))
        world.run_for(12.0)
        for each in (*others, writer):
            space = opened(world, each)
            assert space.counter("n").value == 2
            world.run_in(each, space.close(timeout=2.0))
    world.run_for(40.0)
    assert not any(each.record.status for each in writer.inside.stack.swim.table)
    assert count <= len(holders(world)) <= count + is_open


def test_a_short_disk_fault_moves_no_space(world: World) -> None:
    keepers, _ = kept(world, 3, 2)
    with keepers[0].failing_disk():
        opened(world, keepers[1]).counter("n").increment()
        world.run_for(2.0)
    world.run_for(20.0)
    assert holders(world) == keepers


def test_a_revoked_holder_stops_writing_to_the_directory(caplog: pytest.LogCaptureFixture) -> None:
    with World(1, invited=True) as world:
        (a, b, _), _ = kept(world, 3, 3)
        world.revoke(b.name, at=a)
        world.run_for(10.0)
        with patch.object(Exchange, "step", autospec=True, side_effect=Exchange.step) as step:
            world.run_for(30.0)
        assert step.call_count < 60
        assert "mesh.audiences" not in caplog.text


def test_both_sides_of_a_cut_create_the_same_space(world: World) -> None:
    start(world, 4)
    with world.partition(world.nodes[:3], world.nodes[3:]):
        world.run_for(10.0)
        counters = []
        for each in (world.nodes[0], world.nodes[3]):
            counters.append(counter := opened(world, each, 2).counter("n"))
            assert counter.value == 0
            counter.increment()
    world.run_until(lambda _: all(each.value == 2 for each in counters), within=60.0)


@pytest.mark.parametrize("count", [None, 2])
def test_confirm_names_the_revocation(count: int | None) -> None:
    with World(1, invited=True) as world:
        start(world, 3)
        a, b, _ = world.nodes
        b.stop()
        world.revoke(b.name, at=a)
        world.run_for(1.0)
        b.restart()
        world.run_for(15.0)
        space = b.node.space("orders", replicas=count)
        space.counter("n").increment()
        with pytest.raises(NotConfirmed, match="as revoked"):
            world.run_in(b, space.confirm())


@pytest.mark.parametrize("is_revoked", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_a_holder_that_lost_its_right_hands_nothing_over(seed: int, is_revoked: bool, caplog) -> None:
    with World(seed, invited=True) as world:
        (a, b, _), _ = kept(world, 3, 3)
        sign(world, a, grant(a.name), grant(b.name), Privacy(NAMESPACE))
        a.node.space(f"{NAMESPACE}/s").counter("n").increment()
        world.run_for(3.0)
        if is_revoked:
            world.revoke(b.name, at=a)
        else:
            withdraw(world, a, b.name)
        world.run_for(2.0)
        stop = b.begin_stop()
        world.run_until(lambda _: stop.done(), within=10.0)
        assert "not handed over" not in caplog.text


def test_a_mesh_without_disks_confirms_in_memory(world: World) -> None:
    (keeper, _), _ = kept(world, 2, 2, data=None)
    space = opened(world, keeper)
    space.counter("n").increment()
    world.run_in(keeper, space.confirm("all"))


@pytest.mark.parametrize("late_s", [0.0, 0.002, 5.0])
def test_a_holder_without_a_disk_reaches_keepers_that_stop_too_or_warns(
    world: World, late_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    keepers, _ = kept(world, 2, 2)
    start(world, 1, data=None)
    app = world.nodes[2]
    space, began = opened(world, app, 2), world.now
    stops = [each.begin_stop() for each in keepers]
    world.run_for(late_s)
    space.counter("n").increment()
    stops.append(app.begin_stop())
    world.run_until(lambda _: all(each.done() for each in stops), within=10.0)
    assert world.now - began < late_s + 2.0
    for each in keepers:
        each.restart()
    is_lost = late_s > 1.0
    assert opened(world, keepers[0]).get("n") == 2 - is_lost
    assert ("has no disk" in caplog.text) == is_lost and "keeps its copy" not in caplog.text


def test_a_reader_without_a_disk_stops_last_without_a_warning(world: World, caplog: pytest.LogCaptureFixture) -> None:
    kept(world, 2, 2)
    start(world, 1, data=None)
    space = opened(world, world.nodes[2], 2)
    space.counter("n").increment()
    world.run(space.confirm())
    for each in world.nodes:
        each.stop()
    assert "not handed over" not in caplog.text


@pytest.mark.parametrize("closes", [False, True])
def test_a_new_node_that_omits_replicas_hands_over(world: World, closes: bool) -> None:
    keepers, _ = kept(world, 2, 2)
    new = newcomer(world, data=None)
    space = new.node.space("orders")
    space.counter("n").increment()
    if closes:
        world.run_in(new, space.close())
        new.kill()
    else:
        new.stop()
    assert [replicas(each.inside.spaces)["orders"].doc.get("n") for each in keepers] == [2, 2]


def test_a_new_node_that_omits_replicas_and_reaches_nobody_says_so(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    (keeper,), _ = kept(world, 1, 1)
    keeper.pause()
    new = newcomer(world, data=None)
    space = new.node.space("orders")
    space.counter("n").increment()
    with pytest.raises(NotHandedOver, match="no disk"):
        world.run_in(new, space.close(timeout=2.0))
    new.stop()
    assert "its writes to 'orders' are lost" in caplog.text


@pytest.mark.parametrize("count", [None, 2])
def test_a_new_node_continues_with_a_space_that_was_created_again(world: World, count: int | None) -> None:
    start(world, 2)
    first = world.nodes[0]
    for _ in range(2):
        opened(world, first, count)
        world.run_in(first, first.node.drop_space("orders"))
    present = opened(world, first, count)
    present.counter("n").increment()
    world.run_for(1.0)
    new = newcomer(world, data=None)
    space = new.node.space("orders", replicas=count)
    counter = space.counter("n")
    world.run_in(new, space.ready())
    counter.increment()
    world.run_in(new, space.confirm("all"))
    assert counter.value == space.get("n") == present.get("n") == 2 and new.node.space("orders") is space

    hasty = newcomer(world, data=None)
    space = hasty.node.space("orders", replicas=count)
    space.counter("n").increment()
    with pytest.raises(SpaceDropped, match=r"space\.ready\(\)"):
        world.run_in(hasty, space.close())


def test_a_later_drop_ends_an_empty_space(world: World) -> None:
    start(world, 2)
    new = newcomer(world)
    space = opened(world, new, 2)
    world.run_in(world.nodes[0], world.nodes[0].node.drop_space("orders"))
    world.run_for(1.0)
    with pytest.raises(SpaceDropped):
        space.counter("n").increment()


@pytest.mark.parametrize("is_wiped", [False, True])
def test_an_empty_space_is_ready_after_a_restart_unless_the_disk_was_lost(world: World, is_wiped: bool) -> None:
    start(world, 1)
    (keeper,) = world.nodes
    opened(world, keeper, 1)
    start(world, 2)
    reader = world.nodes[1]
    opened(world, reader, 1)
    world.run_for(1.0)
    reader.stop()
    world.run_for(1.0)
    keeper.crash("wiped" if is_wiped else "kept")
    keeper.restart()
    with pytest.raises(SpaceNotReady) if is_wiped else contextlib.nullcontext():
        world.run_in(keeper, keeper.node.space("orders", replicas=1).ready(timeout=5.0))


def test_holders_that_have_left_are_shown_only_if_they_have_a_disk(world: World) -> None:
    (keeper,), _ = kept(world, 1, 1)
    for options in ({}, {"data": None}):
        script = newcomer(world, **options)
        opened(world, script, 1)
        script.stop()
    world.run_for(1.0)
    (row,) = keeper.inside.spaces.holders.describe()
    assert [each["name"] for each in row["holders"]] == ["n1", "n2"]


def test_a_new_node_warns_of_writes_to_a_dropped_space(world: World, caplog: pytest.LogCaptureFixture) -> None:
    (keeper,), _ = kept(world, 1, 1)
    world.run_in(keeper, keeper.node.drop_space("orders"))
    new = newcomer(world, data=None)
    new.node.space("orders", replicas=1).counter("n").increment()
    new.stop()
    assert "dropped before" in caplog.text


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


@pytest.mark.parametrize("seed", range(3))
def test_a_write_during_the_hand_over_of_a_stop_is_refused(seed: int) -> None:
    with World(seed) as world:
        (keeper, _), (script,) = world.spawn(2), world.spawn(names=["script"], data=None)
        kept, space = (each.node.space("s", replicas=2) for each in (keeper, script))
        world.run_for(5.0)
        with world.latency(0.05):
            space.counter("n").increment()
            stopping = world.start_in(script, script.node.stop())
            world.run_for(0.02)
            with pytest.raises(Closed, match="is stopping"):
                space.counter("n").increment()
            world.run_until(stopping.done, within=10.0)
        assert kept.counter("n").value == 1


@pytest.mark.parametrize(("seed", "count", "slowest_s"), [(20, 3, 0.06), (34, 3, 0.06), (13, 6, 0.15), (23, 6, 0.15)])
def test_newcomers_do_not_take_each_others_directory_for_that_of_the_mesh(seed, count, slowest_s) -> None:
    async def write(node) -> None:
        space = node.space("orders", replicas=1)
        await space.ready()
        space.map("m")["base"] = 1
        await space.confirm()
        await space.close()

    async def read(node) -> bool:
        space = node.space("orders", replicas=1)
        await space.ready()
        return "base" in space.map("m")

    async def join_together() -> list[bool]:
        new = [world.spawn()[0] for _ in range(count)]
        while not all(each.answers for each in new):  # noqa: ASYNC110
            await asyncio.sleep(0.0005)
        return await asyncio.gather(*[world.start_in(each, read(each.node)) for each in new])

    with World(seed, latency=(0.02, slowest_s)) as world:
        *_, author = world.spawn(3)
        world.run_for(5.0)
        world.run_in(author, write(author.node))
        world.run_for(5.0)
        assert all(world.run(join_together()))
