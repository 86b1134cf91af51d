"""Silence is not being alone: the states of a node that joins, and what its calls say in each."""

import asyncio

import pytest

from gossamer import (
    Agent,
    KeepersUnreachable,
    NoProvider,
    NoQuorum,
    NotConfirmed,
    QuotaExceeded,
    SpaceNotReady,
    UnknownMember,
)
from gossamer.sim import World
from gossamer.sim.world import DATA

agent = Agent("echo")


@agent.task("echo")
@agent.capability("echo")
async def echo() -> str:
    return "echo"


async def pong(request):
    return "pong"


def states_of(world, machine, seconds):
    """The states through which the node passes."""
    states = []
    for _ in range(round(seconds * 20)):
        if states[-1:] != [machine.node.join_state]:
            states.append(machine.node.join_state)
        world.run_for(0.05)
    return states


async def count(request):
    yield 1


async def read_stream(node):
    return [number async for number in node.stream("server", "count")]


async def serve(node):
    node.on("count")(count)
    node.add(agent)
    node.on("ping")(pong)


async def fill(node):
    """Give the mesh one thing of each kind. Returns the task and the blob."""
    await serve(node)
    node.map("settings")["tax"] = 7
    node.namespace().quota("seats").grant(5)
    await node.voters.found(node.name)
    await node.kv("shop").put("colour", "red")
    task = await node.submit("echo")
    await task
    return task.id, await node.blobs.put(b"tea", copies=1)


async def read_tax(node):
    await node.space().ready()
    return node.map("settings").get("tax")


async def write(node):
    node.counter("runs").increment()
    await node.space().confirm("all", timeout=20)


async def read_colour(node):
    return await node.kv("shop").get("colour")


async def result_of(node, task):
    handle = node.task(task)
    await handle.refresh()
    return await handle


# Each call, its result in the mesh, and its error without it.
CALLS = {
    "ready": (lambda node, task, blob: read_tax(node), 7, SpaceNotReady),
    "confirm": (lambda node, task, blob: write(node), None, NotConfirmed),
    "request": (lambda node, task, blob: node.request("server", "ping", timeout=20), "pong", UnknownMember),
    "stream": (lambda node, task, blob: read_stream(node), [1], UnknownMember),
    "call": (lambda node, task, blob: node.call("echo", timeout=20), "echo", NoProvider),
    "quota": (lambda node, task, blob: node.namespace().quota("seats").take(1), None, QuotaExceeded),
    "kv": (lambda node, task, blob: read_colour(node), "red", NoQuorum),
    "task": (lambda node, task, blob: result_of(node, task), "echo", KeepersUnreachable),
    "blob": (lambda node, task, blob: node.blobs.get(blob), b"tea", KeepersUnreachable),
}


@pytest.fixture
def world():
    with World(seed=1) as world:
        yield world


@pytest.fixture
def things(world):
    (server,) = world.spawn(names=["server"])
    return world.run_in(server, fill(server.node))


@pytest.mark.parametrize(
    ("options", "end"),
    [
        ({}, "alone"),
        ({"data": None}, "alone"),
        ({"bootstrap": "10.0.0.9:17470"}, "alone"),
        ({"bootstrap": "10.0.0.9:17470", "data": None}, "unreached"),
        ({"alone": False}, "unreached"),
    ],
)
def test_a_node_that_meets_nobody(world, options, end):
    (machine,) = world.spawn(1, **options)
    assert states_of(world, machine, 11) == ["searching", end]


def test_a_node_joins_a_busy_mesh_loses_it_and_remembers_it(world):
    async def keep_writing():
        while True:
            server.node.counter("n").increment()
            await asyncio.sleep(0.02)

    (server,) = world.spawn(1)
    world.start_in(server, keep_writing())
    world.latency(0.01, least=0.1)
    (laptop,) = world.spawn(1)
    assert states_of(world, laptop, 5) == ["searching", "syncing", "joined"]

    server.kill()
    assert states_of(world, laptop, 10) == ["joined", "unreached"]
    laptop.stop()
    laptop.restart()
    assert states_of(world, laptop, 11)[-1] == "unreached"
    assert world.run_in(laptop, read_tax(laptop.node)) is None  # it works offline


@pytest.mark.parametrize("name", CALLS)
def test_the_first_call_of_a_script_on_a_slow_link_finds_what_exists(world, things, name):
    call, result, _ = CALLS[name]
    world.latency(0.01, least=0.2)
    (script,) = world.spawn(1, data=None)
    assert world.run_in(script, call(script.node, *things)) == result


@pytest.mark.parametrize("data", [None, DATA])
@pytest.mark.parametrize("name", CALLS)
def test_a_node_that_may_not_be_alone_names_the_unreached_mesh_and_waits_for_it(world, things, name, data):
    call, result, error = CALLS[name]
    world.named("server").kill()
    (script,) = world.spawn(1, data=data, alone=False)
    with pytest.raises(error, match=r"reaches no (other )?member"):
        world.run_in(script, call(script.node, *things))

    waiting = world.start_in(script, call(script.node, *things))
    world.run_for(2)
    server = world.named("server")
    server.restart()
    world.run_in(server, serve(server.node))
    world.run_until(waiting.done, within=30)
    assert waiting.result() == result


def test_lists_are_marked_while_the_mesh_is_unreached(world, caplog):
    async def lists(node):
        assert not (await node.tasks()).is_complete
        assert (await node.history()).silent
        assert [blob async for blob in node.blobs] == []
        await node.space().ready()

    (script,) = world.spawn(1, data=None, bootstrap="10.0.0.9:17470")
    world.run_in(script, lists(script.node))
    assert caplog.text.count("reaches no member of its mesh") == 2


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_a_script_whose_mesh_has_gone_confirms_nothing_and_warns(world, things, how, caplog):
    (script,) = world.spawn(1, data=None)
    world.run_in(script, write(script.node))
    getattr(world.named("server"), how)()
    world.run_for(10)
    with pytest.raises(NotConfirmed, match="reaches no member"):
        world.run_in(script, write(script.node))

    caplog.clear()
    script.stop()
    assert caplog.text.count(" lost") == 1


@pytest.mark.parametrize("delay_s", [0.001, 0.3])
def test_scripts_that_overlap_are_not_the_mesh_for_each_other(world, things, delay_s):
    server = world.named("server")
    server.stop()
    script, _ = world.spawn(2, data=None, alone=False)
    node = script.node
    for call in (write(node), read_tax(node), node.submit("echo"), node.blobs.put(b"coffee")):
        with pytest.raises((NotConfirmed, SpaceNotReady, KeepersUnreachable)):
            world.run_in(script, call)
    assert len(node.members()) == 2
    assert node.join_state == "unreached"

    world.latency(0.01, least=delay_s)
    server.restart()
    assert world.run_in(script, read_tax(node)) == 7


@pytest.mark.parametrize("alone", [True, False])
def test_an_outsider_is_not_the_mesh_of_a_private_space(alone):
    with World(seed=1, invited=True) as world:
        insider, _ = world.spawn(2)
        world.run_for(3)
        for name in (insider.name, "script"):
            world.grant(name, "namespace", "hr", at=insider)
        world.make_private("hr", at=insider)
        world.run_for(3)
        insider.stop()
        (script,) = world.spawn(names=["script"], data=None, alone=alone)
        world.run_for(3)

        space = script.node.namespace("hr", private=True).space("pay")
        space.counter("n").increment()
        with pytest.raises(NotConfirmed):
            world.run_in(script, space.confirm("quorum", timeout=5))
        insider.restart()
        world.run_in(script, space.confirm("quorum"))
        assert insider.node.namespace("hr", private=True).space("pay").counter("n").value == 1


def test_an_app_with_a_disk_is_ready_offline_within_a_short_timeout(world, things):
    server = world.named("server")
    (app,) = world.spawn(1, bootstrap=server.node.addresses)
    world.run_for(3)
    app.stop()
    server.stop()
    app.restart()
    world.run_in(app, app.node.space().ready(timeout=3))
    assert app.node.map("settings")["tax"] == 7


def test_a_script_that_has_met_only_another_script_warns_of_its_lost_writes(world, caplog):
    script, _ = world.spawn(2, data=None, alone=False)
    world.run_until(lambda: len(script.node.members()) == 2, within=5)
    script.node.counter("runs").increment()
    script.stop()
    assert caplog.text.count("its writes to 'main' are lost") == 1


@pytest.mark.parametrize("name", ["request", "stream"])
@pytest.mark.parametrize(("discovery", "search_s"), [(False, 0.0), (True, 1.0)])
def test_a_single_node_waits_for_an_unknown_name_only_while_it_searches(world, name, discovery, search_s):
    call, _, error = CALLS[name]
    (single,) = world.spawn(1, discovery=discovery)
    began = world.now
    for _ in range(2):
        with pytest.raises(error):
            world.run_in(single, call(single.node, None, None))
    assert world.now - began == pytest.approx(search_s, abs=0.1)


@pytest.mark.parametrize("how", ["stop", "crash"])
def test_a_script_waits_for_the_disk_that_a_member_without_one_knows_of(world, how):
    (server,) = world.spawn(names=["server"])
    world.spawn(1, data=None)
    world.run_for(3)
    getattr(server, how)()
    world.run_for(20)
    (script,) = world.spawn(1, data=None, alone=False)
    script.node.counter("runs").increment()
    with pytest.raises(NotConfirmed, match=r"from server.*no disk"):
        world.run_in(script, script.node.space().confirm("quorum", timeout=5))
    server.restart()
    world.run_in(script, script.node.space().confirm("all"))
    assert server.node.counter("runs").value == 1


@pytest.mark.parametrize("disks", [0, 1])
def test_the_last_member_warns_of_writes_that_no_disk_has(world, caplog, disks):
    servers = world.spawn(1) if disks else []
    (last,) = world.spawn(1, data=None)
    (script,) = world.spawn(1, data=None, alone=False)
    script.node.counter("runs").increment()
    world.run_in(script, script.node.space().confirm("all"))
    for machine in (script, *servers, last):
        machine.stop()
        world.run_for(1)
    assert caplog.text.count("writes to 'main' have reached no disk") == 1 - disks


@pytest.mark.parametrize("level", ["quorum", "all"])
@pytest.mark.parametrize("seed", range(6))
def test_confirm_counts_a_newcomer_that_already_lists_this_node(seed, level):
    with World(seed=seed) as world:
        (first,) = world.spawn(1, data=None)
        world.run_for(5)
        (second,) = world.spawn(1, data=None, discovery=False, bootstrap=first.node.addresses)
        world.run_in(second, second.node.wait_for_members(2))
        first.node.counter("n").increment()
        world.run_in(first, first.node.space().confirm(level))
        assert second.node.counter("n").value == 1


def test_a_restarted_node_lists_the_absent_member_that_it_waits_for(world):
    desk, laptop = world.spawn(names=["desk", "laptop"])
    world.run_for(10)

    def states():
        return [(member.name, member.state) for member in desk.node.members()]

    laptop.crash()
    world.run_for(30)
    desk.stop()
    desk.restart()
    world.run_for(30)
    assert states() == [("desk", "alive"), ("laptop", "down")]
    laptop.restart()
    world.run_until(lambda: states() == [("desk", "alive"), ("laptop", "alive")], within=60)
