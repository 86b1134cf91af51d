"""A script starts a node, does something, and stops it. The result does not depend on how long the node has run."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from gossamer import Agent, Node, NotConfirmed
from gossamer.mesh.extensions.quotas.quota import Quota
from gossamer.mesh.protocol.joining import DISCOVERY_S, JOIN_S
from gossamer.sim import World
from gossamer.sim.node import SimNode
from gossamer.sim.world import DATA


def quota(node: Node) -> Quota:
    return node.namespace().quota("q")


async def serve(node: Node) -> None:
    """What the member that stays has before the script starts. It counts all messages in "n"."""
    agent = Agent("echo")

    @agent.task("echo")
    async def echo() -> None:
        node.counter("n").increment()

    node.add(agent)
    node.on_message(lambda message: node.counter("n").increment())
    node.space("partial", replicas=1).counter("n").increment()
    node.space("old").counter("n").increment()
    quota(node).grant(10)
    await quota(node).take(4)
    async with node.subscribe("news") as messages:
        async for _ in messages:
            node.counter("n").increment()


def is_counted(node: Node, result: Any) -> bool:
    return node.counter("n").value == 1


def is_partial_counted(node: Node, result: Any) -> bool:
    return node.space("partial").counter("n").value == 2


async def has_units(node: Node, units: int) -> bool:
    await quota(node).take(units)
    return quota(node).limit == 0


# What the script does with its node and the member's id, and what then holds for that member and the script's result.
ACTS: dict[str, tuple[Callable[[Node, Any], Any], Callable[[Node, Any], Any]]] = {
    "write": (lambda node, to: node.counter("n").increment(), is_counted),
    "write partial": (lambda node, to: node.space("partial", replicas=1).counter("n").increment(), is_partial_counted),
    "write unaware": (lambda node, to: node.space("partial").counter("n").increment(), is_partial_counted),
    "drop": (lambda node, to: node.drop_space("old"), lambda node, _: node.space("old").counter("n").value == 0),
    "publish": (lambda node, to: node.publish("news", 1), is_counted),
    "broadcast": (lambda node, to: node.broadcast(1), is_counted),
    "send durable": (lambda node, to: node.send(to, 1, durable=True), is_counted),
    "submit": (lambda node, to: node.submit("echo"), is_counted),
    "put": (lambda node, to: node.blobs.put(b"tea", copies=1), lambda node, ref: node.blobs.get(ref)),
    "grant": (lambda node, to: quota(node).grant(100), lambda node, _: has_units(node, 106)),
    "take": (lambda node, to: quota(node).take(1), lambda node, _: has_units(node, 5)),
    "give back": (lambda node, to: quota(node).give_back(3), lambda node, _: has_units(node, 9)),
}


def run(world: World, node: SimNode, act: Callable[..., Any], *arguments: Any) -> Any:
    async def call() -> Any:
        result = act(node.node, *arguments)
        return await result if asyncio.iscoroutine(result) else result

    return world.run_in(node, call())


@pytest.mark.parametrize("delay_s", [0.0, 0.2])
@pytest.mark.parametrize(("data", "discovers"), [(None, False), (DATA, False), (None, True)])
@pytest.mark.parametrize("name", ACTS)
def test_what_a_script_does_reaches_the_mesh(name: str, data: str | None, delay_s: float, discovers: bool) -> None:
    act, has_arrived = ACTS[name]
    with World(seed=1) as world:
        member, *_ = world.spawn(1 if data is None else 2)  # one alone has never had a link
        world.start_in(member, serve(member.node))
        world.run_for(2.0)
        if delay_s:
            world.latency(0.01, least=delay_s)
        (script,) = world.spawn(1, data=data, bootstrap=() if discovers else member.node.addresses, discovery=discovers)
        result = run(world, script, act, member.node.id)
        script.stop()
        world.run_for(5.0)
        assert run(world, member, has_arrived, result)


@pytest.mark.parametrize("seed", range(8))
def test_a_script_waits_for_a_member_that_it_has_discovered_on_a_slow_link(seed: int) -> None:
    with World(seed) as world:
        (member,) = world.spawn(1)
        member.node.map("settings")["tax"] = 7
        world.run_for(5.0)
        world.latency(0.005, least=0.05 * (1 + seed % 8))
        (script,) = world.spawn(1, data=None)
        world.run_in(script, script.node.space().ready(timeout=30))
        assert script.node.map("settings")["tax"] == 7
        script.stop()
        (script,) = world.spawn(1, data=None)
        script.node.counter("n").increment()
        world.run_in(script, script.node.space().confirm("all", timeout=30))
        assert member.node.counter("n").value == 1


@pytest.mark.parametrize("replicas", [None, 1])
@pytest.mark.parametrize("level", ["one", "quorum", "all"])
def test_a_script_that_has_not_reached_its_mesh_confirms_nothing(level: str, replicas: int | None) -> None:
    with World(seed=1) as world:
        (member,) = world.spawn(1, discovery=False)
        addresses = member.node.addresses
        member.kill()
        (script,) = world.spawn(1, data=None, bootstrap=addresses, discovery=False)
        space = script.node.space("orders", replicas=replicas)
        space.counter("n").increment()
        with pytest.raises(NotConfirmed):
            world.run_in(script, space.confirm(level, timeout=JOIN_S + 5))
        member.restart()
        world.run_in(script, space.confirm(level, timeout=50))
        assert member.node.space("orders").counter("n").value == 1


@pytest.mark.parametrize("data", [None, DATA])
def test_a_script_says_so_if_its_writes_end_with_it(data: str | None, caplog: pytest.LogCaptureFixture) -> None:
    with World(seed=1) as world:
        (script,) = world.spawn(1, data=data)
        script.node.counter("n").increment()
        script.stop()
    assert caplog.text.count("its writes to 'main' are lost") == (data is None)


def test_nodes_that_restart_and_stop_at_once_hand_over_what_they_have_stored() -> None:
    with World(seed=1) as world:
        *leaving, member = world.spawn(3)
        world.run_for(2.0)
        refs = [world.run_in(member, member.node.blobs.put(bytes([each]), copies=1)) for each in range(12)]
        for each in leaving:
            each.kill()
        world.run_for(3.0)
        for each in leaving:
            each.restart()
        stops = [each.begin_stop() for each in leaving]
        world.run_until(lambda: all(each.done() for each in stops), within=5.0)
        assert b"".join(world.run_in(member, member.node.blobs.get(each)) for each in refs) == bytes(range(12))


@pytest.mark.parametrize("data", [None, DATA])
@pytest.mark.parametrize("units", [0, 7])
def test_only_a_node_that_holds_something_waits_for_a_silent_mesh(
    data: str | None, units: int, caplog: pytest.LogCaptureFixture
) -> None:
    with World(seed=1) as world:
        (member,) = world.spawn(1)
        addresses = member.node.addresses
        member.crash()
        (script,) = world.spawn(1, data=data, bootstrap=addresses)
        began = world.now
        assert (script.node.counter("n").value, quota(script.node).free) == (0, 0)
        if units:
            quota(script.node).grant(units)
        script.stop()
        assert DISCOVERY_S <= world.now - began < JOIN_S + 0.1 if units else world.now - began < 0.1
        assert ("7 units of the quota 'default/q': they are lost" in caplog.text) == (units > 0 and data is None)


def test_an_early_give_back_does_not_undo_a_later_take(caplog: pytest.LogCaptureFixture) -> None:
    with World(seed=1) as world:
        (script,) = world.spawn(1)
        quota(script.node).grant(10)
        quota(script.node).give_back(5)
        world.run_in(script, quota(script.node).take(3))
        world.run_for(2.0)
        assert quota(script.node).limit == 7 and "5 units" in caplog.text and "given back" in caplog.text


@pytest.mark.parametrize("how", [{"open": True}, {"secret": "correct horse battery staple"}], ids=["open", "secret"])
@pytest.mark.parametrize(
    ("runs", "delivered"),
    [
        ("write write write write write", 5),
        ("read read write read read write", 2),
        ("read read read read", 0),
        ("write write ready write write", 5),
        ("alone alone alone alone", 0),
    ],
)
def test_a_short_script_with_a_disk_delivers_its_writes(runs: str, delivered: int, how: dict[str, Any]) -> None:
    async def serve() -> None:
        async with Node("server", data="server", **how) as node:
            servers.append(node)
            await asyncio.Future()

    async def script(run: str) -> float:
        began = asyncio.get_running_loop().time()
        async with Node("script", data="script", discovery=run != "alone", **how) as node:
            if run == "ready":
                await node.space().ready()
            if run != "read":
                node.counter("n").increment()
        return asyncio.get_running_loop().time() - began

    servers: list[Node] = []
    with World(seed=1) as world:
        world.host("server", serve)
        host = world.host("laptop")
        world.run_for(5)
        for run in runs.split():
            took_s = world.run_in(host, script(run))
            assert took_s < DISCOVERY_S / 2 or "ready" in runs
            world.run_for(60)
        assert servers[0].counter("n").value == delivered
