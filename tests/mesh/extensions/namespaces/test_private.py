"""Private namespaces: each promise of docs/operations/private-namespaces.md and docs/concepts/security.md."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import nullcontext
from dataclasses import make_dataclass
from inspect import isawaitable
from typing import Any

import pytest

from gossamer import (
    AccessDenied,
    Agent,
    Client,
    Closed,
    MemoryBroker,
    MemoryRegistry,
    MeshError,
    NotPrivate,
    RouteStopped,
    TaskContext,
    TaskFailed,
    TryAgain,
    UnknownBlob,
    UnknownTask,
    WritesUndone,
)
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.outline import outline_of
from gossamer.mesh.control.requests.table_read_requests import TableRead
from gossamer.mesh.control.requests.table_requests import Target
from gossamer.mesh.control.requests.trust_requests import Cut
from gossamer.mesh.control.server.dispatch import CORE, requests_in
from gossamer.mesh.control.server.responder import authorized
from gossamer.mesh.core.control_request import ControlQuery, ControlStream, NotSo
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.extensions.agents.directory import SPACE as DIRECTORY
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.records import encode
from gossamer.mesh.trust.statements import Grant, Privacy, Withdrawal, parse
from gossamer.mesh.trust.trust import Trust
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests import inside
from tests.sim.checkers.wiretap import Wiretap, mark
from tests.sim.scenarios.private import (
    CAPABILITY,
    TASK,
    Office,
    clerk,
    grant,
    pry,
    sign,
    withdraw,
)

HR = "hr"
ORDER = {"number": 1, "text": mark("argument", 1)}


class Team:
    """ann and ben have a grant for the namespace, and out has none."""

    def __init__(self, world: World, *, is_private: bool = True, **options: Any) -> None:
        self.world, self.tap = world, Wiretap(world)
        self.ann, self.ben, self.out = world.spawn(names=["ann", "ben", "out"], **options)
        world.run_for(2.0)
        self.sign(grant("ann"), grant("ben"), *[Privacy(HR)] * is_private)

    def sign(self, *statements: Any) -> None:
        sign(self.world, self.ann, *statements)
        self.world.run_for(1.0)

    def on(self, node: SimNode, act: Callable[[Any], Awaitable[Any] | Any], then_s: float = 0.5) -> Any:
        async def run() -> Any:
            return await done if isawaitable(done := act(node.node)) else done

        result = self.world.run_in(node, run(), within=120.0)
        self.world.run_for(then_s)
        return result

    def work(self) -> tuple[str, str]:
        """The id of a finished task, and a blob."""
        self.on(self.ann, lambda it: it.add(clerk()))
        self.on(self.ann, lambda it: it.namespace(HR).space(mark("space")).register("a").set(mark("value", 1)))
        self.on(self.ben, lambda it: it.call(CAPABILITY, ORDER, namespace=HR))
        task = self.on(self.ben, lambda it: it.submit(TASK, ORDER, namespace=HR))
        assert self.on(self.ben, lambda _: task.result()) == mark("result", 1)
        return task.id, str(self.on(self.ann, lambda it: it.namespace(HR).blobs.put(mark("blob", 1).encode(), 3)))

    def client(self, name: str, member: SimNode) -> SimNode:
        def program(name: str, env: Any, data: Any, invite: str) -> Client:
            return Client(member.node.addresses, invite=invite, env=env)

        return self.world.spawn(names=[name], program=program)[0]

    def listen(self, node: SimNode, pattern: str) -> list[Any]:
        bodies: list[Any] = []

        async def read() -> None:
            async with node.node.subscribe(pattern) as messages:
                async for each in messages:
                    bodies.append(each.body)

        self.world.start_in(node, read())
        self.world.run_for(1.0)
        return bodies


@pytest.fixture
def world() -> Iterator[World]:
    with World(seed=1, invited=True) as made:
        yield made


@pytest.fixture
def team(world: World) -> Team:
    return Team(world)


@pytest.mark.slow
def test_the_search_finds_the_values_of_a_namespace_that_is_not_private() -> None:
    with World(seed=0) as world:
        office = Office(world, is_private=False)
        office.round(0)
        everything = set().union(*(office.tap.kinds(each.name) for each in office.inside))
        assert {"agent", "value", "message", "blob", "argument", "step", "result", "quota", "schedule"} < everything
        assert office.tap.kinds("spy") >= everything - {"call", "answer"}, "only these never reach a third member"


def test_an_outsider_cannot_list_call_or_read(team: Team) -> None:
    id, ref = team.work()
    out = team.out
    assert (out.node.agents(), out.node.spaces(), team.on(out, lambda it: it.tasks())) == ([], [], [])
    for act in (
        lambda it: it.namespace(HR),
        lambda it: it.space("hr/main"),
        lambda it: it.subscribe("hr.*"),
        lambda it: it.publish("hr.news", 1),
        lambda it: it.call("any", namespace=HR),
        lambda it: it.submit("any", namespace=HR),
        lambda it: it.tasks(namespace=HR),
        lambda it: it.add(Agent("any", namespace=HR)),
    ):
        with pytest.raises(AccessDenied, match="gossamer grant give out --namespace hr"):
            team.on(out, act)
    with pytest.raises(UnknownTask):
        team.on(out, lambda it: it.task(id).refresh())
    with pytest.raises(UnknownBlob):
        team.on(out, lambda it: it.blobs.get(ref))
    assert not team.tap.kinds("out")
    assert team.ben.node.spaces() == [f"hr/{mark('space')}"]
    assert id in [each.id for each in team.on(team.ann, lambda it: it.tasks())]


def test_a_pattern_for_spaces_or_tasks_does_not_reach_inside(team: Team) -> None:
    team.sign(Grant("out", "space", "*", "write", 0), Grant("out", "capability", "*", "write", 0))
    team.work()
    with pytest.raises(AccessDenied):
        team.on(team.out, lambda it: it.request("ann", f"hr/{mark('agent')}/{CAPABILITY}", [ORDER]))


@pytest.mark.parametrize("is_altered", [False, True])
@pytest.mark.parametrize("was_inside", [False, True])
def test_a_grant_for_spaces_writes_only_while_its_member_is_inside(
    world: World, was_inside: bool, is_altered: bool
) -> None:
    team = Team(world, is_private=False)
    (guest,) = world.spawn(names=["guest"], role="reader")
    team.sign(Grant("guest", "space", "*", "write", 0))
    counter, cuts = guest.node.space("hr/staff").counter("n"), team.ann.inside.spaces.cutoffs

    def count(amount: int) -> int:
        team.on(guest, lambda _: counter.increment(amount), then_s=2.0)
        return team.ben.node.space("hr/staff").counter("n").value

    def believed() -> Trust:
        (trust := Trust(world.admin.charter, world.suite)).add(guest.inside.trust.statements())
        return trust

    assert count(1) == 1
    before, ending = believed(), Privacy(HR, *team.on(team.ann, lambda _: cuts.of_namespace(HR, {})))
    if was_inside:
        team.sign(ending, reading := grant("guest", "read"))
        assert count(1) == 2
        cut = team.on(team.ann, lambda _: cuts.of_keys([guest.node.id]))
        before, ending = believed(), Withdrawal(parse(world.admin.sign(reading)).id, cut)
    if is_altered:  # it writes on by the former statements
        inside.write_rights(guest.inside).trust = before
    team.sign(ending)
    with nullcontext() if is_altered else pytest.raises(AccessDenied, match="grant give guest --namespace hr"):
        count(1000)
    team.sign(grant("guest", "read", 1))
    world.run_for(10.0)
    assert count(10) == 1 + was_inside + (0 if is_altered else 10)


def test_a_node_outside_makes_no_cut_of_a_former_member(team: Team) -> None:
    team.ben.stop()
    team.ben.restart(invite=team.world.invite("benno"))
    team.world.run_for(2.0)
    with pytest.raises(NotSo, match=r"not in.*namespace"):
        team.on(team.out, Cut(keys=[bytes(team.ben.node.id)]).answer)


def test_a_client_has_its_own_rights_and_not_those_of_its_member(team: Team) -> None:
    id, _ = team.work()
    guest = team.client("guest", team.ann)
    assert (team.on(guest, lambda it: it.agents()), team.on(guest, lambda it: it.tasks())) == ([], [])
    with pytest.raises(UnknownTask):
        team.on(guest, lambda it: it.task(id).refresh())
    with pytest.raises(AccessDenied):
        team.on(guest, lambda it: it.submit(TASK, ORDER, namespace=HR))
    team.sign(grant("guest"))
    assert len(team.on(guest, lambda it: it.agents())) == 1
    task = team.on(guest, lambda it: it.submit(TASK, ORDER, namespace=HR))
    assert team.on(guest, lambda _: task.result()) == mark("result", 1)
    assert not team.tap.kinds("out")


def test_no_request_of_the_page_or_a_client_shows_private_data(world: World) -> None:
    team = Team(world, archive=True, archive_calls="bodies")
    id, ref = team.work()
    known = {"id": id, "ref": ref, "pattern": "**", "filters": {}, "since_ms": 0, "key": "a", "reader": ""}
    known |= {"space": f"hr/{mark('space')}", "what": "page"}
    known |= {"ids": [id], "field": "added", "statement": "SELECT * FROM notes"}
    known |= {"fields": ("text",), "records": [{"text": "a guess"}], "level": "one", "timeout_s": 1.0, "disks": 0}
    known |= {"name": "notes", "names": frozenset({"notes"})}
    known["request"] = {"do": "drop-space", "space": known["space"]}
    note = make_dataclass("Note", [("text", str)])
    team.ann.node.space(known["space"]).table("notes", note)[id] = note(mark("value"))
    table = Target(known["space"], "notes", outline_of(model_of(note)).encode(), opened_strict=None)

    async def ask(caller: str, request: Any) -> None:
        node = team.ann.node
        try:
            async with asyncio.timeout(4.0), authorized(AgentsExtension.of(node).context, request, caller):
                if isinstance(request, ControlStream):
                    async for each in request.items(node):
                        team.tap.search(caller, repr(each).encode())
                else:
                    team.tap.search(caller, repr(await request.answer(node)).encode())
        except (MeshError, NotSo, TimeoutError) as refused:
            team.tap.search(caller, str(refused).replace(known["space"], "").encode())

    async def ask_all(caller: str) -> None:
        requests = []
        for tag, kind in requests_in((*CORE, *Extension.control_of(team.ann.node))).items():
            is_read = issubclass(kind, ControlQuery) or tag in {"subscribe", "client-read"}
            if is_read and not tag.startswith(("consensus.", "trust.", "voters.")):
                fields = {name: known[name] for name in kind.__struct_fields__ if name in known}
                if tag == "task-list":
                    del fields["key"]  # it would match no task
                if "table" in kind.__struct_fields__:
                    fields["table"] = table if issubclass(kind, TableRead) else "notes"
                requests.append(kind(**fields))
                if "namespace" in kind.__struct_fields__:
                    requests.append(kind(**fields, namespace=HR))
        await asyncio.gather(*(ask(caller, each) for each in requests), publish())

    async def publish() -> None:
        await asyncio.sleep(1.0)
        await team.ann.node.publish("hr.news", mark("message"))

    team.sign(grant("friend", "read"))
    for caller in ("friend", "stranger"):
        team.on(team.ann, lambda _, caller=caller: ask_all(caller))
    assert team.tap.kinds("friend") >= {"agent", "value", "message", "blob", "result", "space"}
    assert not team.tap.kinds("stranger")
    assert not team.on(team.out, lambda it: it.history(kind="call"))


def test_a_read_only_grant_reads_all_and_writes_nothing(team: Team) -> None:
    id, ref = team.work()
    team.sign(grant("out", "read"))
    out = team.out
    assert team.on(out, lambda it: it.task(id).result()) == mark("result", 1)
    assert team.on(out, lambda it: it.namespace(HR).blobs.get(ref)) == mark("blob", 1).encode()
    assert team.on(out, lambda it: it.namespace(HR).space(mark("space")).value) == {"a": mark("value", 1)}
    with pytest.raises(AccessDenied):
        team.on(out, lambda it: it.submit(TASK, ORDER, namespace=HR))
    team.sign(Grant("out", "task", TASK, "write", 0))
    task = team.on(out, lambda it: it.submit(TASK, ORDER, namespace=HR))
    assert (task.copies, team.on(out, lambda _: task.result())) == (2, mark("result", 1))
    pry(team.world, out)
    team.on(out, lambda it: asyncio.gather(it.namespace(HR).blobs.delete(ref), return_exceptions=True), then_s=10.0)
    assert team.on(team.ben, lambda it: it.namespace(HR).blobs.get(ref))


def test_an_outsider_cannot_attract_calls(team: Team) -> None:
    entries = encode([clerk().entry()])
    team.on(team.out, lambda it: it.space(DIRECTORY).register(str(it.id)).set(entries))
    assert team.ann.node.space(DIRECTORY).live_keys()
    assert team.on(team.ann, lambda it: it.agents()) == []


def test_an_outsider_cannot_drop_a_private_space(team: Team) -> None:
    team.on(team.ann, lambda it: it.space("hr/main").register("a").set(1))
    team.on(team.out, lambda it: it.space("gossamer.decisions").multi_value("space hr/main").set(1))
    assert team.ben.node.space("gossamer.decisions").value == {"space hr/main": [1]}
    assert team.ben.node.space("hr/main").value == {"a": 1}
    with pytest.raises(ValueError, match="its keys"):
        team.on(team.ann, lambda it: it.drop_space("hr/main"))


def test_private_and_public_messages_stay_in_order(team: Team) -> None:
    heard, overheard = team.listen(team.ben, "**"), team.listen(team.out, "**")

    async def publish(node: Any) -> None:
        for number in range(6):
            await node.publish("hr.news" if number % 2 else "news", number)

    team.on(team.ann, publish)
    assert (heard, overheard) == ([0, 1, 2, 3, 4, 5], [0, 2, 4])
    assert not team.out.node.dropped


def test_an_envelope_opens_only_for_its_members_and_under_its_author(team: Team) -> None:
    ann, ben, out = (inside.envelopes(each.inside) for each in (team.ann, team.ben, team.out))
    author, raw = team.ann.node.id, ann.seal("hr.sealed", b"item")
    assert ben.open(author, "hr.sealed", raw) == b"item"
    assert out.open(author, "hr.sealed", raw) is ben.open(team.out.node.id, "hr.sealed", raw) is None
    for at in range(len(raw)):
        assert ben.open(author, "hr.sealed", raw[:at]) is None
        assert ben.open(author, "hr.sealed", raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]) in (None, b"item")
    known = inside.topic_key(team.ann.inside, "hr.sealed")
    withdraw(team.world, team.ann, "ben")
    assert ben.open(author, "hr.sealed", ann.seal("hr.sealed", b"item")) is None
    assert inside.topic_key(team.ann.inside, "hr.sealed") != known


@pytest.mark.parametrize("is_client", [False, True])
def test_an_open_stream_ends_with_the_grant(team: Team, is_client: bool) -> None:
    agent, seen = Agent("clock", namespace=HR), list[float]()

    @agent.capability("ticks")
    async def ticks() -> AsyncIterator[float]:
        while True:
            await asyncio.sleep(0.3)
            yield team.world.now

    async def read(node: Any) -> None:
        async for each in node.call("ticks", namespace=HR, stream=True):
            seen.append(each)

    async def fail(node: Any) -> None:
        with pytest.raises(MeshError, match=r"lost.*right"):
            await read(node)

    team.sign(grant("guest"))
    team.on(team.ann, lambda it: it.add(agent))
    reader = team.client("guest", team.ann) if is_client else team.ben
    reading = team.world.start_in(reader, fail(reader.node))
    team.world.run_until(lambda: len(seen) > 2)
    withdraw(team.world, team.ann, reader.name)
    ended = team.world.now
    team.world.run_until(reading.done)
    assert max(seen) <= ended


@pytest.mark.parametrize("is_revoked", [False, True])
def test_what_listens_on_a_removed_member_ends_with_the_cause(team: Team, is_revoked: bool) -> None:
    seen, space = list[Any](), team.on(team.ben, lambda it: it.namespace(HR).space("staff"))

    async def watch() -> None:
        async for each in space.watch():
            seen.append(each.key)

    async def subscribe() -> None:
        async with team.ben.node.subscribe("hr.*") as messages:
            async for each in messages:
                seen.append(each.body)

    async def forward() -> None:
        await team.ben.node.bridge("topic:hr.news", MemoryBroker("news")).wait()

    async def fail(listen: Any) -> None:
        with pytest.raises((AccessDenied, RouteStopped), match="revoked" if is_revoked else "give ben --namespace hr"):
            await listen()

    async def receive() -> None:
        with pytest.raises(RouteStopped, match=r"removed.*'hr'"):
            await team.ben.node.bridge(MemoryBroker("orders"), "task:any?namespace=hr").wait()

    everything = team.listen(team.ben, "**")
    listening = [
        team.world.start_in(team.ben, each) for each in (fail(watch), fail(subscribe), fail(forward), receive())
    ]
    team.world.run_for(1.0)
    team.on(team.ann, lambda it: it.namespace(HR).space("staff").register("key").set(1))
    team.on(team.ann, lambda it: it.publish("hr.news", "body"))
    if is_revoked:
        team.world.revoke("ben", at=team.ann)
    else:
        withdraw(team.world, team.ann, "ben")
    team.world.run_until(lambda: all(each.done() for each in listening))
    assert seen == ["key", "body"]
    team.world.run_in(team.ben, fail(watch))
    team.on(team.ann, lambda it: it.publish("public", "more"))
    assert everything == ["body", *["more"] * (not is_revoked)]


def test_a_task_continues_when_its_node_is_removed_and_that_node_can_return(team: Team) -> None:
    def asker() -> Agent:
        agent = Agent("asker", namespace=HR)

        @agent.task("ask")
        async def ask(ctx: TaskContext) -> Any:
            return await ctx.ask("which?")

        return agent

    team.on(team.ben, lambda it: it.add(asker()))
    task = team.on(team.ann, lambda it: it.submit("ask", namespace=HR))
    blobs, handle = team.on(team.ben, lambda it: it.namespace(HR).blobs), team.ben.node.task(task.id)
    team.on(team.ben, lambda _: handle.refresh())
    withdraw(team.world, team.ann, "ben")
    team.on(team.ann, lambda it: it.add(asker()), then_s=15.0)
    for act in (lambda _: blobs.get("blob-" + "a" * 32), lambda _: handle.result()):
        with pytest.raises((AccessDenied, UnknownTask)):
            team.on(team.ben, act)
    team.on(team.ann, lambda it: it.task(task.id).answer(mark("answer")))
    assert team.on(team.ann, lambda _: task.result()) == mark("answer")
    assert (team.tap.kinds("ben"), team.ben.node.agents()) == (set(), [])
    team.sign(grant("ben", at_ms=1))
    assert team.on(team.ben, lambda it: it.task(task.id).result(), then_s=5.0) == mark("answer")
    assert len(team.ann.node.agents()) == len(team.ben.node.agents()) == 2


def test_a_handle_from_before_a_withdrawal_names_the_way_to_a_new_one(team: Team) -> None:
    team.on(team.ann, lambda it: it.add(clerk()))
    task = team.on(team.ben, lambda it: it.submit(TASK, ORDER, namespace=HR, delay=3600))
    withdraw(team.world, team.ann, "ben")
    team.world.run_for(1.0)
    team.sign(grant("ben", at_ms=1))
    with pytest.raises(Closed, match=r"withdrawn.*node\.task"):
        team.on(team.ben, lambda _: task.cancel())
    task = team.ben.node.task(task.id)
    team.on(team.ben, lambda _: task.refresh())
    with pytest.raises(Closed, match=r"not running|node stopped"):
        team.on(team.ben, lambda it: asyncio.gather(task.result(), it.stop()))


def test_a_namespace_in_use_becomes_private(world: World) -> None:
    team = Team(world, is_private=False)
    team.on(team.ben, lambda it: it.add(clerk()))
    team.on(team.out, lambda it: it.drop_space(it.space("hr/main").name))
    team.on(team.out, lambda it: it.space("hr/main").register("old").set(1))
    waiting = team.on(team.ann, lambda it: it.submit("part", {"number": 2}, namespace=HR, delay=3600))
    running = team.on(team.ann, lambda it: it.submit(TASK, {"number": 2, "text": ""}, namespace=HR), then_s=0.1)
    team.sign(Privacy(HR, *team.on(team.ann, Cut(namespace=HR).answer, then_s=0.0)))
    for task in (waiting, running):
        with pytest.raises(TaskFailed, match=r"become private.*submit.*again$"):
            team.on(team.ann, lambda _, task=task: task.result())
        with pytest.raises(MeshError, match=r"submit.*again"):
            team.on(team.ann, lambda _, task=task: task.retry())
    team.on(team.ann, lambda it: it.space("hr/main").register("new").set(mark("value", 1)))
    team.work()
    assert team.ben.node.space("hr/main").value == {"old": 1, "new": mark("value", 1)}
    assert len(team.ann.node.agents()) == 2
    assert (team.tap.kinds("out", since=1), team.out.node.agents(), team.out.node.spaces()) == (set(), [], [])


def test_a_node_that_has_not_heard_of_it_gets_and_leaks_nothing(world: World) -> None:
    team = Team(world, is_private=False)
    add, team.ben.inside.trust.add = team.ben.inside.trust.add, lambda statements: []
    team.sign(Privacy(HR))
    team.on(team.ann, lambda it: it.add(clerk()))
    team.on(team.ann, lambda it: it.space("hr/main").register("a").set(mark("value")))
    team.on(team.ann, lambda it: it.publish("hr.news", mark("message")))
    team.on(team.ann, lambda it: it.namespace(HR).blobs.put(mark("blob").encode(), 3))
    team.on(team.ann, lambda it: asyncio.gather(it.submit(TASK, ORDER, namespace=HR), return_exceptions=True))
    for act in (lambda it: it.namespace(HR, private=True), lambda it: it.add(Agent("a", namespace=HR, private=True))):
        with pytest.raises(NotPrivate):
            team.on(team.ben, act)
    assert not team.tap.kinds("out")
    team.on(team.ben, lambda _: add(team.ann.inside.trust.statements()))
    world.run_until(lambda: team.ben.node.namespace(HR, private=True).space().value, within=60.0)


@pytest.mark.parametrize(
    "act",
    [
        lambda it: it.namespace(HR).blobs.put(mark("blob").encode(), 3),
        lambda it: it.submit(TASK, ORDER, namespace=HR),
    ],
    ids=["blob", "task"],
)
def test_a_node_that_first_starts_during_an_outage_leaks_nothing(team: Team, act: Callable[[Any], Any]) -> None:
    members = (team.ann, team.ben, team.out)
    team.sign(grant("late"))
    for member in members:
        member.stop()
    (late,) = team.world.spawn(names=["late"])
    with pytest.raises(TryAgain, match="has not reached its mesh"):
        team.on(late, act)
    for member in reversed(members):  # the outsider is the first that it meets
        member.restart()
        team.world.run_for(20.0)
    team.world.run_until(lambda: HR in late.inside.trust.private, within=60.0)
    team.on(late, act, then_s=30.0)
    assert not team.tap.kinds("out")


@pytest.mark.parametrize("is_new", [False, True])
def test_a_node_hears_of_it_before_its_agents_start(world: World, is_new: bool) -> None:
    def program(name: str, **options: Any) -> Any:
        node = type(team.ann.node)(name, **options)
        if HR in team.ann.inside.trust.private:
            node.add(clerk())
        return node

    team = Team(world, is_private=False)
    if not is_new:
        (late,) = world.spawn(names=["late"], program=program)
        world.run_for(1.0)
        late.stop()
    team.sign(Privacy(HR), grant("late"))
    world.spawn(names=["late"], program=program) if is_new else late.restart()
    world.run_for(2.0)
    assert len(team.on(team.ann, lambda it: it.agents())) == 1
    assert not team.tap.kinds("out")


def test_a_child_cannot_cross_the_border(team: Team) -> None:
    agent = Agent("public")

    @agent.task("parent", retries=0)
    async def parent(ctx: TaskContext) -> Any:
        return await (await ctx.submit(TASK, ORDER, namespace=HR))

    team.on(team.ann, lambda it: [it.add(agent), it.add(clerk())])
    task = team.on(team.ann, lambda it: it.submit("parent"))
    with pytest.raises(TaskFailed, match="is private"):
        team.on(team.ann, lambda _: task.result())
    assert not team.tap.kinds("out", since=1)


def test_a_member_inside_is_not_removed_through_a_node_outside(team: Team) -> None:
    request = Cut([bytes(team.ben.node.id)])
    with pytest.raises(NotSo, match="undone"):
        team.on(team.out, request.answer)
    assert team.on(team.ann, request.answer)


def test_readers_and_revoked_members_keep_nothing(world: World) -> None:
    team = Team(world, is_private=False)
    world.spawn(names=["reader"], role="reader")
    world.revoke("out", at=team.ann)
    world.run_for(3.0)
    assert team.on(team.ann, lambda it: it.submit("any", mark("argument"))).copies == 2
    assert team.on(team.ann, lambda it: it.blobs.put(mark("blob").encode(), 4)).copies == 2
    team.ben.stop()
    world.run_for(70.0)
    assert team.tap.kinds("reader") == team.tap.kinds("out") == set()


def test_registries_and_routes_name_nothing_private(world: World) -> None:
    team = Team(world, bootstrap=[registry := MemoryRegistry()])
    team.on(team.ann, lambda it: [it.add(clerk()), it.add(Agent("public"))])
    team.on(team.ann, lambda it: [it.bridge(MemoryBroker("orders"), f"task:{TASK}?namespace=hr")])
    team.on(team.ann, lambda it: [it.bridge(f"topic:hr.{mark('route')}", MemoryBroker("news"))], then_s=30.0)
    assert [name for each in world.run(registry.entries()) for name in each.agents] == ["public"]
    assert "route" in team.tap.kinds("ben")
    assert not team.tap.kinds("out")


def test_quotas_and_schedules_work_inside_and_outlast_a_restart(team: Team) -> None:
    id, ref = team.work()
    team.on(team.ann, lambda it: it.namespace(HR).quota(mark("quota")).grant(5))
    team.on(team.ben, lambda it: it.namespace(HR).quota(mark("quota")).take(2), then_s=65.0)
    for fault in [each.kill() for each in (team.ann, team.ben)]:
        fault.remove()
    team.world.run_for(5.0)
    assert team.on(team.ann, lambda it: it.namespace(HR).quota(mark("quota")).limit) == 3
    assert len(team.on(team.ben, lambda it: it.tasks(name=mark("schedule"), state="completed"))) == 1
    assert team.on(team.ben, lambda it: it.task(id).result()) == mark("result", 1)
    assert team.on(team.ben, lambda it: it.namespace(HR).blobs.get(ref))
    assert not team.tap.kinds("out")
    withdraw(team.world, team.ann, "ben")
    team.world.run_for(1.0)
    assert not team.ben.inside.facts.counts["access.denied"], "its quotas end without another look at their space"


@pytest.mark.soak
def test_a_private_namespace_in_a_large_mesh(team: Team) -> None:
    """Subscriptions are listed for all, and messages go only to their subscribers."""
    others = [team.out, *team.world.spawn(24)]
    team.world.run_for(20.0)
    for sender, reader, pattern in ((team.ann, team.ben, "*.news.*"), (team.ben, team.ann, f"hr.*.{mark('pattern')}")):
        heard = team.listen(reader, pattern)
        team.on(sender, lambda it: it.publish(f"hr.news.{mark('pattern')}", mark("message")), then_s=2.0)
        assert heard == [mark("message")]
    team.on(team.ann, lambda it: it.add(Agent("first", namespace=HR)), then_s=2.0)
    team.work()
    assert not any(team.tap.kinds(each.name) for each in others)


@pytest.mark.parametrize("is_relayed", [False, True])
def test_the_search_sees_what_is_only_received(team: Team, is_relayed: bool) -> None:
    if is_relayed:
        team.world.partition([team.ann], [team.ben])
        team.world.run_for(8.0)
    team.on(team.ann, lambda it: it.send("ben", mark("message") * 1000), then_s=5.0)
    assert (team.tap.kinds("ben"), team.tap.kinds("out")) == ({"message"}, set())


def test_a_blob_handle_from_before_privacy_stores_nothing_in_public(world: World) -> None:
    team = Team(world, is_private=False)
    inner, outer = (team.on(each, lambda it: it.namespace(HR).blobs) for each in (team.ben, team.out))
    old = team.on(team.ben, lambda _: inner.put(b"old"))

    async def slowly() -> AsyncIterator[bytes]:
        team.ben.inside.trust.add([world.admin.sign(Privacy(HR))])
        yield await asyncio.sleep(1.0, mark("blob", 1).encode())

    for node, blobs, error in ((team.ben, inner, Closed), (team.out, outer, AccessDenied)):
        for act, argument in ((blobs.put, slowly() if blobs is inner else b""), (blobs.get, old), (blobs.delete, old)):
            with pytest.raises(error):
                world.run_in(node, act(argument))
    assert team.on(team.out, lambda it: it.blobs.get(old)) == b"old" and not team.tap.kinds("out")


def test_other_handles_from_before_privacy_continue_in_private(world: World) -> None:
    team = Team(world, is_private=False)
    team.on(team.ann, lambda it: it.add(clerk()))
    hr, outside = (team.on(each, lambda it: it.namespace(HR)) for each in (team.ben, team.out))
    value, outer, heard = hr.space().register("a"), outside.space().register("a"), team.listen(team.ann, "hr.news")
    team.sign(Privacy(HR))
    team.on(team.ben, lambda _: value.set(mark("value", 1)))
    team.on(team.ben, lambda _: hr.publish("news", mark("message", 1)))
    team.on(team.ben, lambda _: hr.call(CAPABILITY, ORDER))
    with pytest.raises(AccessDenied):
        team.on(team.out, lambda _: outer.set(2))
    assert (heard, team.ann.node.space("hr/main").value) == ([mark("message", 1)], {"a": mark("value", 1)})
    assert not team.tap.kinds("out", since=1)


@pytest.mark.parametrize("per", [None, 3600])
def test_a_quota_from_before_privacy_gives_no_more_units(world: World, per: int | None) -> None:
    team = Team(world, is_private=False)
    inner, outer = (team.on(each, lambda it: it.namespace(HR).quota("q", per=per)) for each in (team.ben, team.out))
    team.on(team.ben, lambda _: inner.grant(10))
    team.sign(Privacy(HR))
    for node, quota, error in ((team.ben, inner, Closed), (team.out, outer, AccessDenied)):
        for act in (quota.take, quota.grant):
            with pytest.raises(error):
                team.on(node, lambda _, act=act: act(1))


def test_a_task_from_before_privacy_takes_no_answer(world: World) -> None:
    team, agent = Team(world, is_private=False), Agent("asker", namespace=HR)

    @agent.task("ask")
    async def ask(ctx: TaskContext) -> str:
        return await ctx.ask("What?", returns=str)

    team.on(team.ben, lambda it: it.add(agent))
    task = team.on(team.ann, lambda it: it.submit("ask", namespace=HR), then_s=1.0)
    sign(world, team.ann, Privacy(HR))
    with pytest.raises(MeshError, match="submit it again"):
        team.on(team.ann, lambda _: task.answer(mark("answer", 1)))
    assert not team.tap.kinds("out")


def test_a_namespace_with_a_dot_does_not_use_the_topics_of_another(team: Team) -> None:
    for node in (team.ann, team.out):
        team.on(node, lambda it: it.namespace("hr.eu").space().counter("n").increment())
        for act in (lambda it: it.namespace("hr.eu").publish("a", 1), lambda it: it.namespace("hr.eu").subscribe("a")):
            with pytest.raises(ValueError, match="hr-eu"):
                team.on(node, act)


@pytest.mark.parametrize("is_invited", [False, True])
def test_a_namespace_with_a_dot_has_topics_while_a_secret_admits(is_invited: bool) -> None:
    with World(seed=1, invited=is_invited) as world:
        (only,) = world.spawn()
        if is_invited:
            only.inside.trust.had_secret = True

        async def echo() -> str:
            async with only.node.namespace("hr.eu").subscribe("a") as messages:
                await only.node.namespace("hr.eu").publish("a", 1)
                return (await anext(messages)).topic

        assert world.run_in(only, echo()) == "hr.eu.a"


def test_an_earlier_task_is_known_only_inside(world: World) -> None:
    team = Team(world, is_private=False)
    id, _ = team.work()
    team.sign(Privacy(HR, *team.on(team.ann, Cut(namespace=HR).answer)))
    for each in (team.out, team.client("guest", team.ann)):
        with pytest.raises(UnknownTask):
            team.on(each, lambda it: it.task(id).result())
    assert team.on(team.ben, lambda it: it.task(id).result()) == mark("result", 1)
    later = team.on(team.ben, lambda it: it.submit(TASK, ORDER, namespace=HR))
    assert [each.id for each in team.on(team.ben, lambda it: it.tasks(namespace=HR, name=TASK))] == [later.id, id]


def test_a_node_that_is_refused_as_revoked_stops_waiting_for_private_data(team: Team) -> None:
    world, ended = team.world, []
    opens = (lambda it: nullcontext(it.space("hr/main").watch()), lambda it: it.subscribe("hr.*"))

    async def wait(open: Callable[[Any], Any]) -> None:
        with pytest.raises(AccessDenied, match="revoked"):
            async with open(team.ben.node) as items:
                await anext(items)
        ended.append(open)

    team.ben.node.agents()  # the node's own watches must not fail
    for each in opens:
        world.start_in(team.ben, wait(each))
    with world.partition([team.ben], [team.ann, team.out]):
        world.run_for(60.0)
        world.revoke("ben", at=team.ann)
        world.run_for(1.0)
        assert not ended
    world.run_for(120.0)
    assert len(ended) == 2
    for each in opens:
        world.run_in(team.ben, wait(each))


@pytest.mark.parametrize("is_granted", [True, False])
def test_a_write_before_the_node_learns_of_the_privacy_survives_if_it_has_a_grant(is_granted: bool) -> None:
    with World(0, invited=True) as world:
        ann, ben = world.spawn(names=["ann", "ben"])
        world.run_for(2.0)
        with world.partition([ann], [ben]):
            sign(world, ann, grant("ann"), Privacy(HR), *[grant("ben")] * is_granted)
            files = ben.node.namespace(HR).space("files")
            for _ in range(2):
                files.counter("visits").increment()
                files.list("notes").append("home visit")
                world.run(files.flush())
                world.run_for(10.0)
        world.run_for(60.0)
        value = ann.node.namespace(HR).space("files").value
        if is_granted:
            world.run(files.confirm("all"))
            assert value == files.value == {"visits": 2, "notes": ["home visit"] * 2}
            assert not files.rejected_writes()
        else:
            assert value == {}
            with pytest.raises(WritesUndone):
                world.run(files.confirm("all"))
