"""``Client`` in the simulator, and in real processes. The scenario "clients" has the faults."""

from __future__ import annotations

import asyncio
import gc
import inspect
import json
import subprocess
import sys
from annotationlib import Format
from dataclasses import dataclass
from pathlib import Path

import msgspec
import pytest

import gossamer
from gossamer import Agent, Call, Client, Conversation, MeshUnreachable, Node, NodeId, TaskContext
from gossamer.mesh.base import error_values
from gossamer.mesh.control.client.failover import Failover, Memory, locate_by_address
from gossamer.mesh.control.server import client_server
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.wire import Place
from gossamer.mesh.extensions.tasks import client_requests
from gossamer.sim import World
from gossamer.transport.system_env import SystemEnv
from tests import inside
from tests.mesh.cli.nodes import Nodes, read_until, until
from tests.mesh.extensions.tasks.support import SECRET, start

NEVER_SENT = MeshUnreachable, gossamer.NoEndpoint, gossamer.NotAMessage, gossamer.NotSupported


@dataclass
class Point:
    x: int


def define(agent: Agent) -> None:
    @agent.capability("point")
    async def point(x: int, seconds: float = 0.0) -> Point:
        await asyncio.sleep(seconds)
        return Point(x)

    @agent.capability("count")
    async def count(to: int):
        for number in range(to):
            await asyncio.sleep(0.1)
            yield number

    @agent.capability("chat")
    async def chat(call: Call, text: str) -> list:
        call.save([*(call.saved or []), *call.observed, text])
        return call.saved

    @agent.task("job")
    async def job(ctx: TaskContext, x: int = 0, asks: bool = False) -> Point:
        if x < 0:
            raise gossamer.Fatal("below zero")
        return Point(await ctx.ask("x?", returns=int, timeout=600) if asks else x)


def connect(world: World, member, **options):
    def program(name, env, data):
        return Client(member.node.addresses, **{"secret": SECRET, **options}, env=env)

    return world.spawn(program=program)[0]


@pytest.fixture
def members(world: World):
    return start(world, 3, define)


def test_a_large_answer_on_a_slow_network_keeps_the_session(world: World) -> None:
    text = "x" * 200_000

    def define_large(agent: Agent) -> None:
        @agent.capability("large")
        async def large() -> str:
            return text

    (member,) = start(world, 1, define_large)
    user = connect(world, member)
    with world.bandwidth(20_000):
        assert world.run_in(user, user.node.call("large")) == text


async def outcomes(api) -> list:
    """What a program sees, with the names of errors in place of results."""

    async def conversation():
        talk = Conversation()
        await api.call("chat", "a", conversation=talk)
        talk.observe("b")
        return await api.call("chat", "c", conversation=talk), talk.saved, talk.observed

    async def asked():
        task = await api.submit("job", {"asks": True}, about={"who": 1})
        while not task.question:
            await task.refresh()
        seen = [task.state, task.reason, task.about, await task.note("n", [1]), await task.note("n", 2)]
        for value in ("text", 5, 6):
            seen.append(await caught(api.task(task.id).answer(value)))
        return seen, await task.result(returns=Point), [each.state async for each in task.events()]

    async def unoffered():
        task = await api.submit("nothing")
        return task.reason, await caught(task.result(0.5)), await task.cancel(), await caught(task.result())

    async def keys():
        first = await api.submit("job", {"x": 1}, key=(key := type(api).__name__))
        again = await api.submit("job", {"x": 1}, key=key)
        return first.id == again.id, first.copies > 1, await caught(api.submit("job", {"x": 2}, key=key))

    async def blobs():
        async def parts():
            for _ in range(40):
                yield type(api).__name__[0].encode() * 100_000

        ref = await api.blobs.put(parts())
        listed = ref.name in [each.name async for each in api.blobs]
        size = len(await api.blobs.get(ref))
        return ref.copies, listed, size, await api.blobs.delete(ref), await caught(api.blobs.get(ref))

    async def stream():
        answers, items = api.call("count", 30, stream=True), []
        while len(items) < 30:
            if (item := await caught(asyncio.wait_for(anext(answers), 0.07))) != "TimeoutError":
                items.append(item)
        return items, await anext(answers, "end")

    async def listed():
        found = await api.tasks(name="job", limit=2)
        return len(found), found.has_more, type(found[0]), found.silent

    works = [
        api.call("point", {"x": 1}, returns=Point), api.call("point", {"x": "a"}), api.call("nothing"),
        api.call("point", {"x": 1, "seconds": 9}, timeout=1), api.task("nothing").refresh(), api.blobs.get("no name"),
        api.submit("job", object()), conversation(), asked(), unoffered(), keys(), blobs(), stream(), listed(),
        (await api.submit("job", {"x": -1})).result(),
    ]  # fmt: skip
    agents = [(each.name, each.node.id, each.capabilities, each.tasks) for each in api.agents("point")]
    return [agents, [each.id for each in api.members()], *[await caught(each) for each in works]]


async def caught(work):
    try:
        return await work
    except Exception as error:  # noqa: BLE001
        return type(error).__name__


@pytest.mark.parametrize("readers_max", [1, 1000])
def test_a_client_sees_what_a_node_sees(world: World, members, monkeypatch, readers_max: int) -> None:
    """Also if its member drops the readers of its handles."""
    monkeypatch.setattr(client_requests, "READERS_MAX", readers_max)
    user = connect(world, members[0])
    expected = world.run_in(members[0], outcomes(members[0].node))
    assert world.run_in(user, outcomes(user.node)) == expected
    assert expected[2:6] == [Point(1), "BodyInvalid", "NoProvider", "RequestTimeout"]


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize("size", [1, 300_000])
def test_a_submit_succeeds_although_its_task_is_forgotten_before_the_answer(world: World, monkeypatch, key, size):
    runs = []

    def define_brief(agent: Agent) -> None:
        @agent.task("brief", keep=0.01)
        async def brief(ctx: TaskContext, text: str) -> None:
            runs.append(len(text))

    def slowly(create):
        async def create_slowly(*given, **named):
            return await asyncio.sleep(3.0, await create(*given, **named))

        return create_slowly

    user = connect(world, start(world, 3, define_brief)[0])
    for name in ("create", "create_unsearched"):
        monkeypatch.setattr(Records, name, slowly(getattr(Records, name)))
    task = world.run_in(user, user.node.submit("brief", {"text": "x" * size}, key=key))
    assert (runs, world.run_in(user, caught(task.result()))) == ([size], "UnknownTask")


def test_every_error_keeps_its_class_text_and_fields() -> None:
    id = NodeId(bytes(32))
    samples = {"NodeId": id, "Sequence[NodeId]": [id], "int": 3, "float": 0.5, "bool": True, "Sequence[str]": ["a"]}
    samples |= {"Mapping[NodeId, int]": {id: 1}, "Mapping[NodeId, str]": {id: "n1"}, "int | None": 3}
    samples |= {"float | timedelta": 0.5, "float | timedelta | str": 0.5}
    kinds = [each for name in gossamer.__all__ if inspect.isclass(each := getattr(gossamer, name))]
    kinds = [each for each in kinds if issubclass(each, gossamer.MeshError) and each not in NEVER_SENT]
    assert len(kinds) > 60
    for kind in kinds:
        named = (
            inspect.signature(kind, annotation_format=Format.STRING).parameters
            if inspect.isfunction(kind.__init__)
            else None
        )
        wanted = {name: each for name, each in (named or {}).items() if each.default is each.empty}
        fields = {
            name: samples.get(each.annotation, {id: 1} if "Mapping" in each.annotation else "text")
            for name, each in wanted.items()
        }
        error = kind("text") if named is None else kind(**fields)
        again = error_values.from_value(error_values.to_value(error))
        assert (type(again), str(again), vars(again)) == (kind, str(error), vars(error))


@pytest.mark.parametrize(
    ("options", "words"),
    [({"secret": "another secret"}, "node's secret is different"), ({"mesh": "m"}, "another mesh")],
)
def test_a_refusal_is_raised_at_once_with_its_cause(world: World, members, options, words) -> None:
    began = world.now
    with pytest.raises(MeshUnreachable, match=words):
        connect(world, members[0], **options)
    assert world.now - began < 1.0


def test_without_members_it_raises_after_its_timeout_and_recovers(world: World, members) -> None:
    user = connect(world, members[0], timeout=3.0)
    faults = [each.kill() for each in members]
    world.run_for(0.1)
    began = world.now
    with pytest.raises(MeshUnreachable, match=r"listens.*Nothing was sent"):
        world.run_in(user, user.node.submit("job"))
    assert world.now - began == pytest.approx(3.0, abs=0.1)
    for each in faults:
        each.remove()
    assert world.run_in(user, world.run_in(user, user.node.submit("job", {"x": 4})).result()) == {"x": 4}


@pytest.mark.parametrize(("end", "outcome"), [("begin_stop", {"x": 1}), ("kill", "AnswerLost")])
def test_a_call_is_not_repeated_and_an_orderly_stop_lets_it_finish(world: World, end: str, outcome) -> None:
    members = start(world, 3, define, workers=["n2"])
    user, seen = connect(world, members[0]), []

    async def call(seconds: float) -> None:
        seen.append(await caught(user.node.call("point", {"x": 1, "seconds": seconds})))

    world.start_in(user, call(2.0))
    world.run_for(0.5)
    getattr(members[0], end)()
    world.run_for(0.1)
    world.start_in(user, call(3.0))
    world.run_until(lambda: len(seen) == 2)
    assert seen == [outcome, {"x": 1}]


def test_a_member_with_too_many_clients_is_passed_over(world: World, members, monkeypatch) -> None:
    monkeypatch.setattr(client_server, "CLIENTS_MAX", 1)
    connect(world, members[0])
    with pytest.raises(MeshUnreachable, match="many clients"):
        connect(world, members[0], timeout=1.0)
    addresses = [*members[0].node.addresses, *members[1].node.addresses]
    (user,) = world.spawn(program=lambda name, env, data: Client(addresses, secret=SECRET, env=env))
    assert world.run_in(user, user.node.call("point", {"x": 2})) == {"x": 2}


def test_a_first_call_waits_for_the_list_of_agents(world: World, members) -> None:
    async def script(node: Node):
        return await node.call("point", {"x": 3}), await anext(node.call("count", 1, stream=True))

    (late,) = world.spawn(program=lambda name, **options: Node(name, secret=SECRET, **options))
    assert world.run_in(late, script(late.node)) == ({"x": 3}, 0)
    world.run_for(15.0)
    began = world.now
    assert world.run_in(late, caught(late.node.call("nothing"))) == "NoProvider" and world.now - began < 0.1


def test_a_client_leaves_a_member_that_is_cut_off_from_the_others(world: World, members) -> None:
    user = connect(world, members[0])
    task = world.run_in(user, user.node.submit("job", {"asks": True}))
    world.run_for(1.0)
    world.partition(members[:1], members[1:])
    world.run_for(20.0)
    world.run_in(user, task.answer(4))
    assert world.run_in(user, task.result(30.0)) == {"x": 4}


@pytest.mark.parametrize("key", [None, "a key"])
@pytest.mark.parametrize("fault", ["freeze", "cut"])
def test_a_submit_whose_member_fails_in_the_middle_makes_one_task(world: World, fault: str, key: str | None) -> None:
    """One submit is at each stage when the fault comes."""
    paid = []

    def pays(agent: Agent) -> None:
        async def pay(number: int) -> None:
            paid.append(number)

        @agent.task("pay")
        async def order(ctx: TaskContext, number: int) -> None:
            await ctx.once("pay", pay, number)

    async def submit(number: int) -> None:
        await asyncio.sleep(number * 0.0006)
        await user.node.submit("pay", {"number": number}, key=key and f"{key} {number}")

    members = start(world, 3, pays)
    user = connect(world, members[0])
    for number in range(20):
        world.start_in(user, submit(number))
    world.run_for(0.011)
    with members[0].pause() if fault == "freeze" else world.partition(members[:1]):
        world.run_for(45.0)
    world.run_for(20.0)
    tasks = world.run_in(user, user.node.tasks())
    uncertain = [each for each in tasks if each.state == "failed" and "Uncertain" in each.error]
    assert len(paid) == len({*paid}) >= 20 - len(uncertain) > 15
    assert len(tasks) == 20 and all(each.state == "completed" or each in uncertain for each in tasks)


def test_a_submit_whose_keepers_cannot_take_it_is_planned_again(world: World, monkeypatch) -> None:
    a, *others = members = start(world, 5, define)
    client, places, place = connect(world, a), [], Records.place

    def on_full_disks_first(self: Records, id: str) -> Place:
        found = place(self, id)
        keepers = found.keepers if places else tuple(bytes(each.node.id) for each in members[:3])
        places.append(msgspec.structs.replace(found, keepers=keepers))
        return places[-1]

    monkeypatch.setattr(Records, "place", on_full_disks_first)
    with others[0].failing_disk(), others[1].failing_disk():
        task = world.run_in(client, client.node.submit("job", {"asks": True}))
        world.run_for(1.0)
        kept = {header.key for each in members for header in inside.open_copies(each.node, task.id)}
    assert len(places) > 1 and kept == {places[-1].key}, "the copy of the first plan is withdrawn"
    world.run_in(client, task.answer(4))
    assert world.run_in(client, task.result()) == {"x": 4}


def test_a_client_may_call_agents_that_its_members_agents_may_not(world: World) -> None:
    (member,) = start(world, 1, define)
    private = Agent("private", callers=["manager"])
    private.capability("secret")(lambda: 7)
    member.node.add(private)
    user = connect(world, member)
    assert world.run_in(member, caught(member.node.call("secret"))) == "ProvidersBusy"
    assert world.run_in(user, user.node.call("secret")) == 7


# -- real processes --------------------------------------------------------------------------------------------------

PROGRAM = """
from gossamer import Agent, TaskContext
agent = Agent("worker")

@agent.task("job")
async def job(ctx: TaskContext, x: int, asks: bool = False) -> int:
    return await ctx.ask("x?") if asks else x
"""
FORKS = """
import asyncio, os, sys, time
from concurrent.futures import ThreadPoolExecutor
from gossamer import Client

lazy, used = Client(), Client().blocking()
early = used.submit("job", {"x": 7})

async def in_a_loop(x):
    return await (await lazy.submit("job", {"x": x}))

def in_a_thread(x):
    with lazy as client:
        return client.submit("job", {"x": x}).result() + used.submit("job", {"x": x}).result()

def work():
    with ThreadPoolExecutor(3) as pool:
        assert [*pool.map(in_a_thread, range(3))] == [0, 2, 4]
    assert [asyncio.run(in_a_loop(x)) for x in (1, 2)] == [1, 2] and early.result() == 7

asking = used.submit("job", {"x": 0, "asks": True})
while not asking.question:
    time.sleep(0.01)
if (child := os.fork()) == 0:
    used.task(asking.id).answer(5)
    deadline = time.monotonic() + 60
    while asking.state != "completed":
        assert time.monotonic() < deadline, "a handle follows its task also after a fork"
        time.sleep(0.01)
    work()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
work()
print([each.name for each in used.members()])
"""
WAITS = """
import sys
from gossamer import Client
with Client(sys.argv[1]) as client:
    task = client.submit("job", {"x": 0, "asks": True})
    print("id", task.id, flush=True)
    print("result", task.result())
"""


@pytest.fixture
def program(tmp_path: Path) -> str:
    (path := tmp_path / "worker.py").write_text(PROGRAM)
    return str(path)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="forks a process with threads")
def test_one_client_serves_forks_threads_and_loops(nodes: Nodes, program: str) -> None:
    nodes.start("ann", program=program)
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", FORKS]
    done = subprocess.run(command, env=nodes.home, text=True, capture_output=True, timeout=300, check=False)
    assert (done.stdout, done.returncode) == ("['ann']\n", 0), done.stderr
    assert not [each for each in done.stderr.splitlines() if "fork()" not in each]


@pytest.mark.slow
def test_a_wait_and_the_commands_outlive_their_member(nodes: Nodes, program: str, tmp_path: Path) -> None:
    first = nodes.start("ann", program=None)
    for name in ("ben", "cal"):
        nodes.start(name, program=program)
    nodes.wait_for_all()
    ann, ben = (nodes.ready[name]["addresses"][0] for name in ("ann", "ben"))
    assert len(nodes.json("members")) == 3, "of several nodes of one mesh, any will do"
    nodes.home["XDG_STATE_HOME"] = str(tmp_path / "a machine without a node")
    with subprocess.Popen(
        [sys.executable, "-c", WAITS, ann], env=nodes.home, text=True, stdout=subprocess.PIPE
    ) as user:
        nodes.callback(user.kill)
        id = read_until(user, "id").split()[1]
        watching = nodes.spawn("task", "watch", id, "--json", "--join", ann)
        read_until(watching, "waiting_input")
        first.kill()
        nodes.json("task", "answer", id, "5", "--join", ben)
        assert read_until(user, "result") == "result 5\n"
        assert json.loads(read_until(watching, "completed"))["value"] == 5
    ref = nodes.json("blob", "put", program, "--join", ben)["ref"]
    assert nodes.run("blob", "get", ref, "-o", str(tmp_path / "copy"), "--join", ben).returncode == 0
    assert (tmp_path / "copy").read_text() == PROGRAM
    wrong = nodes.run("agents", "--join", ben, "--mesh", "other")
    assert wrong.returncode == 3 and "another mesh" in wrong.stderr


def test_clients_remember_the_members_and_free_what_they_held() -> None:
    local = {"listen": "127.0.0.1:0", "discovery": False}
    with Node("ann", **local) as ann, Node("ben", bootstrap=ann.addresses, **local) as ben:
        ann.wait_for_members(2)
        client = Client(ann.addresses)
        asyncio.run(client.start())
        ann.stop()
        for _ in range(3):
            assert client.blocking().tasks() == []
            assert Client(ben.addresses).blocking().tasks() == []
        del client
        gc.collect()
        until(lambda: ben.run(lambda node: ClientsExtension.of(node).context.metrics.values()["clients"]) == 0)


def test_a_loop_over_a_blob_does_not_end_as_if_it_was_complete() -> None:
    with Node("ann", listen="127.0.0.1:0", discovery=False) as ann:
        with Client(ann.addresses) as client:
            parts = client.blobs.read(client.blobs.put(bytes(1 << 20)))
            next(parts)
        with pytest.raises(gossamer.Closed):
            next(parts)


@pytest.mark.parametrize(("seed", "lacking"), [*enumerate(["role", "grant", "namespace"])])
def test_a_client_keeps_its_rights_over_restarts(lacking: str, seed: int) -> None:
    with World(seed, invited=True) as world:
        able, namespace = world.spawn(2), "hr" if lacking == "namespace" else "default"
        for name in "xyz":
            world.spawn(names=[name], invite=world.invite(name, "writer" if lacking == "namespace" else "reader"))
        world.run_for(3.0)
        for name in ("n1", "n2", "web"):
            world.grant(name, "namespace", namespace, at=able[0])
        if lacking == "namespace":
            world.make_private(namespace, at=able[0])

        def program(name, env, data, invite):
            return Client([each.node.addresses[0] for each in able], invite=invite, env=env)

        def serve(member) -> None:
            define(member.node.add(Agent("worker", namespace=namespace)))
            world.run_for(10.0)

        def call() -> object:
            return world.run_in(web, web.node.call("point", {"x": 1}, namespace=namespace, retries=1))

        world.run_for(2.0)
        for each in able:
            serve(each)
        invite = world.invite("web", "reader" if lacking == "grant" else "writer")
        [web] = world.spawn(names=["web"], program=program, invite=invite)
        for down in (able[:1], able[1:], able):
            assert call() == {"x": 1}
            for each in down:
                each.kill()
            world.run_for(1.0)
            if down is able:
                with pytest.raises(MeshUnreachable, match="more rights"):
                    call()
            else:
                assert call() == {"x": 1}
            for each in down:
                each.restart()
                world.run_for(2.0)
                serve(each)
        assert call() == {"x": 1}


@pytest.mark.parametrize("seed", range(4))
def test_a_client_leaves_a_reader_for_the_one_writer_that_does_not_stop(seed: int) -> None:
    with World(seed, invited=True) as world:
        staying, *stopping = world.spawn(4)
        readers = [world.spawn(names=[name], invite=world.invite(name, "reader"))[0] for name in "xy"]
        define(staying.node.add(Agent("worker")))
        for each in stopping:

            @each.node.add(Agent(each.name)).task(each.name)
            async def long(ctx: TaskContext) -> None:
                await ctx.step("long", asyncio.sleep, 60.0)

        world.run_for(3.0)
        for each in stopping:
            world.run(staying.node.submit(each.name))
        world.run_for(1.0)
        for each in stopping:
            each.begin_stop()

        def program(name, env, data, invite):
            return Client([each.node.addresses[0] for each in readers], invite=invite, env=env)

        [web] = world.spawn(names=["web"], program=program, invite=world.invite("web", "writer"))
        assert all(each.alive for each in stopping)
        assert world.run_in(web, web.node.call("point", {"x": 1, "seconds": 20.0})) == {"x": 1}
        assert not any(each.alive for each in stopping)


@pytest.mark.parametrize("turns", range(1, 4))
async def test_a_client_that_is_cancelled_while_it_closes_still_frees_its_sockets(turns: int, monkeypatch) -> None:
    closed, close = [], SystemEnv.close

    async def counted(env: SystemEnv) -> None:
        await close(env)
        closed.append(env)

    monkeypatch.setattr(SystemEnv, "close", counted)
    async with Node("ann", listen="127.0.0.1:0", discovery=False) as ann:
        failover = Failover(None, locate_by_address(ann.addresses, None, None), 60.0, Memory())
        await failover.session()
        [life] = [each for each in asyncio.all_tasks() if each.get_name() == "client"]
        failover.drop()
        for _ in range(1 + turns):
            await asyncio.sleep(0)
        life.cancel()  # as `asyncio.run` does at its end
        await asyncio.wait([life])
        assert failover.env in closed


def invited_client(world: World, *members):
    def program(name, env, data, invite):
        return Client([each.node.addresses[0] for each in members], invite=invite, env=env)

    return world.spawn(names=["web"], program=program, invite=world.invite("web", "writer"))[0]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("change", ["revoked", "private"])
def test_a_client_waits_on_for_its_task_when_its_member_loses_the_right(change: str, seed: int) -> None:
    with World(seed, invited=True) as world:
        admins, (first,) = world.spawn(3, role="admin"), world.spawn(names=["first"])
        define(admins[0].node.add(Agent("worker", namespace="hr")))
        world.run_for(3.0)
        world.grant("web", "namespace", "hr", at=admins[0])
        web = invited_client(world, first, admins[0])
        task = world.run_in(web, web.node.submit("job", {"asks": True}, namespace="hr"))

        async def outcome() -> object:
            waiting = asyncio.ensure_future(task.result())
            await asyncio.sleep(1.0)
            if change == "private":
                world.make_private("hr", at=admins[0])
            else:
                world.revoke("first", at=admins[0])
                await asyncio.sleep(0.5)
                await task.answer(5)
            return await waiting

        if change == "private":
            with pytest.raises(gossamer.TaskFailed, match="become private"):
                world.run_in(web, outcome())
        else:
            assert world.run_in(web, outcome()) == {"x": 5}


def test_a_member_outside_does_not_tell_a_client_that_its_private_task_is_unknown() -> None:
    with World(0, invited=True) as world:
        (admin,), (outsider, *_) = world.spawn(role="admin"), world.spawn(3)
        world.run_for(3.0)
        world.grant("web", "namespace", "hr", at=admin)
        world.make_private("hr", at=admin)
        web = invited_client(world, admin, outsider)
        id = world.run_in(web, web.node.submit("job", namespace="hr")).id
        cut = world.partition([web], [admin])
        world.run_for(100.0)
        with pytest.raises(MeshUnreachable, match="all tasks"):
            world.run_in(web, web.node.task(id).refresh())
        assert not world.run_in(web, web.node.tasks()).is_complete
        cut.remove()
        world.run_for(2.0)
        world.run_in(web, web.node.task(id).refresh())
        assert [each.id for each in world.run_in(web, web.node.tasks())] == [id]
        with pytest.raises(gossamer.UnknownTask):
            world.run_in(web, web.node.task("0" * 20).refresh())
