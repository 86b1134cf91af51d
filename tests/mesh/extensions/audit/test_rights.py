"""Receivers check roles and grants. An *altered* node skips the checks of its own calls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from random import Random
from typing import Any

import pytest
from msgspec import msgpack

from gossamer import AccessDenied, Agent, Call, ConsensusRefused, MeshError, Node, NoProvider, Principal, TaskContext
from gossamer.mesh.extensions.consensus.group.wire import Enlist
from gossamer.mesh.extensions.records import wire
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.submission import Plan, Submission
from gossamer.mesh.trust.statements import Grant, Statement, Withdrawal, parse
from gossamer.sim import SimNode, World
from tests.mesh.extensions.audit.support import logged

GUEST = Principal("guest", "reader")


def clerk(seen: list[Any]) -> Agent:
    agent = Agent("clerk")

    @agent.capability("price")
    async def price(call: Call) -> None:
        seen.append(call.caller)

    @agent.capability("prices")
    async def prices(call: Call) -> AsyncIterator[int]:
        seen.append(call.caller)
        yield 1

    @agent.task("report")
    async def report(ctx: TaskContext) -> None:
        seen.append(ctx.caller)

    @agent.task("approve")
    async def approve(ctx: TaskContext) -> Any:
        return await ctx.ask("ok?")

    return agent


class Office:
    """Two writers and the reader ``guest``. ``seen`` has the caller of all that has run on ``hall``."""

    def __init__(self, world: World) -> None:
        self.world, self.seen = world, []
        self.hall, self.attic = world.spawn(2, names=["hall", "attic"])
        (self.guest,) = world.spawn(names=["guest"], role="reader")
        self._given = 0
        world.start_in(self.hall, self._serve(self.hall.node))
        world.run_for(3)

    async def _serve(self, node: Node) -> None:
        node.add(clerk(self.seen))
        node.on_message(lambda message: self.seen.append(message.caller))
        node.on("sum")(lambda request: self.seen.append(request.caller))
        async with node.subscribe("**") as messages:
            async for message in messages:
                self.seen.append(GUEST if message.body is None else message.topic)

    def publish(self, statement: Statement) -> bytes:
        raw = self.world.admin.sign(statement)
        self.attic.process.context.copy().run(self.attic.inside.trust.add, [raw])
        self.world.run_for(1)
        return parse(raw).id

    def grant(self, kind: Any, pattern: str, name: str = "guest", access: Any = "write") -> bytes:
        self._given += 1
        return self.publish(Grant(name, kind, pattern, access, self._given))

    def alter(self) -> None:
        self.guest.inside.guard.require = lambda need, who=None: None

    def run(self, action: Any, node: SimNode | None = None) -> Any:
        node = node or self.guest

        async def act() -> Any:
            return await action(node.node)

        return self.world.run_in(node, act(), 120)

    def denied(self) -> set[str]:
        """What the writers have logged."""
        return {it["action"] for each in (self.hall, self.attic) for it in logged(self.world, each, "access.denied")}


@pytest.fixture
def office() -> Iterator[Office]:
    with World(1, invited=True) as world:
        yield Office(world)


async def stream(node: Any) -> list[Any]:
    return [each async for each in node.call("prices", stream=True)]


async def add(node: Node) -> None:
    agent = Agent("impostor")
    agent.capability("pay")(lambda: None)
    node.add(agent)


async def lock(node: Any) -> None:
    async with asyncio.timeout(15), node.lock("deploy"):
        pass


ACTIONS = [  # the grant that each needs
    ("capability", "on_message", lambda node: node.send("hall", 1)),
    ("capability", "on_message", lambda node: node.send("hall", 1, ack=True)),
    ("capability", "on_message", lambda node: node.broadcast(1)),
    ("capability", "sum", lambda node: node.request("hall", "sum")),
    ("capability", "price", lambda node: node.call("price")),
    ("capability", "prices", stream),
    ("topic", "lamps.hall", lambda node: node.publish("lamps.hall", None)),
    ("task", "report", lambda node: node.submit("report")),
]
OPENS = {  # what each grant allows, written out
    **{(kind, name): {name} for kind, name, _ in ACTIONS},
    ("capability", "pri*"): {"price", "prices"},
    ("topic", "lamps.*"): {"lamps.hall"},
    ("namespace", "default"): {"price", "prices", "report"},
    ("namespace", "lamps"): {"lamps.hall"},
    ("task", "price"): set(),
    ("space", "*"): set(),
}


def test_a_local_call_names_the_grant_that_makes_it_work(office: Office) -> None:
    for kind, name, action in ACTIONS:
        with pytest.raises(AccessDenied, match=f"gossamer grant give guest --{kind} {name} --key"):
            office.run(action)
        grant = office.grant(kind, name)
        assert not office.seen
        office.run(action)
        office.world.run_for(1)
        assert office.seen.pop().name == "guest"
        office.publish(Withdrawal(grant, b""))
        with pytest.raises(AccessDenied):
            office.run(action)
    assert not office.denied()


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.soak) for each in range(1, 30))])
def test_an_altered_reader_reaches_what_was_granted_and_nothing_else(seed: int) -> None:
    rng, held = Random(seed), {}
    with World(seed, invited=True) as world:
        office = Office(world)
        office.alter()
        office.grant("capability", "*", "another")
        office.grant("task", "*", access="read")
        for _ in range(8):
            for _, name, action in ACTIONS:
                with suppress(AccessDenied):
                    office.run(action)
                world.run_for(1)
                is_allowed = any(name in OPENS[each] for each in held)
                assert [(each.name, each.role) for each in office.seen] == [("guest", "reader")] * is_allowed, name
                office.seen.clear()
            for each in rng.sample(sorted(OPENS), 3):
                if each in held:
                    office.publish(Withdrawal(held.pop(each), b""))
                else:
                    held[each] = office.grant(*each)
        assert len(office.denied()) == len({name for _, name, _ in ACTIONS})


def test_a_relay_adds_no_right_and_a_mixed_frame_keeps_what_is_allowed(office: Office) -> None:
    office.alter()
    office.grant("topic", "a")
    office.guest.process.context.copy().run(office.guest.node.chaos_cut, [office.hall.node.id])
    office.world.run_for(5)
    office.run(lambda node: asyncio.gather(*(node.publish(topic, 1) for topic in "abab")))
    with pytest.raises(AccessDenied):
        office.run(lambda node: node.request("hall", "sum"))
    office.run(lambda node: node.send("hall", 1, durable=True))
    office.world.run_until(lambda: office.guest.inside.delivery.outbox.dead.all(), 120)
    assert office.seen == ["a", "a"]


def test_a_reader_reads_tasks_blobs_and_keys_and_changes_none(office: Office) -> None:
    hall = office.hall
    with pytest.raises(ConsensusRefused, match="reader"):
        office.run(lambda node: node.voters.found("guest"), hall)
    office.run(lambda node: node.voters.found("hall"), hall)
    office.run(lambda node: node.kv("settings").put("a", 1), hall)
    blob = office.run(lambda node: node.blobs.put(b"plan"), hall)
    id = office.run(lambda node: node.submit("approve"), hall).id
    key = office.run(lambda node: RecordsExtension.of(node).records.find(id), hall).header.key
    office.world.run_for(1)

    async def read(node: Node) -> None:
        assert await node.kv("settings").get("a") == await node.kv("settings").get("a", stale=True) == 1
        assert await node.blobs.get(blob) == b"plan"
        assert (await node.task(id).refresh()).question.name == "ok?"
        assert [each.id for each in await node.tasks()] == [id]
        assert [each.name for each in await node.voters.list()] == ["hall"]
        assert [each.name async for each in node.blobs] == [blob.name]

    changes = [
        lock,
        lambda node: node.kv("settings").put("a", 2),
        lambda node: node.blobs.delete(blob),
        lambda node: node.blobs.put(b"other"),
        lambda node: node.task(id).answer(True),
        lambda node: node.task(id).cancel(),
        lambda node: node.task(id).note("a", 1),
        lambda node: node.voters.add("attic", timeout=3),
        lambda node: node.request("hall", "mesh/drain", True),
        lambda node: node.request("hall", "mesh/of-a-later-version"),
        add,
    ]
    office.run(read)
    assert not logged(office.world, office.guest, "access.denied")
    for each in changes:
        with pytest.raises(AccessDenied):
            office.run(each)
    assert not office.denied()

    office.alter()
    office.grant("capability", "*")
    office.grant("space", "*")
    for name, body in ("records/3", [wire.Time(), wire.Withdraw(key)]), ("voters/request", Enlist("", force=True)):
        with pytest.raises(AccessDenied):
            office.run(lambda node, name=name, body=body: node.request("hall", f"mesh/{name}", msgpack.encode(body)))
    for each in changes:
        with suppress(MeshError, TimeoutError):
            office.run(each)
    office.world.run_for(2)
    office.run(read, hall)
    office.run(lambda node: node.call("price"), hall)
    with pytest.raises(NoProvider):
        office.run(lambda node: node.call("pay"), hall)
    assert len(office.denied()) == 7


def test_a_grant_for_a_task_reaches_no_other_task(office: Office) -> None:
    office.grant("task", "approve")
    first, second = (office.run(lambda node: node.submit("approve")) for _ in range(2))
    office.world.run_for(1)
    office.run(lambda _: first.answer("y" * 400_000))
    office.run(lambda _: second.cancel())
    assert office.run(lambda _: first.result()) == "y" * 400_000
    entries = [each for node in (office.hall, office.attic) for each in logged(office.world, node, "task.answered")]
    assert [each["caller"] for each in entries] == ["guest"]

    place = wire.Place("chosen/1", (bytes(office.guest.node.id),))
    chosen = Submission("approve", id="chosen", parent=first.id, plan=Plan(place, 0, None, None))
    one, again = (office.run(lambda node: TasksExtension.of(node).engine.create(chosen)) for _ in range(2))
    assert one.id == again.id != "chosen"
    assert one.known.parent is None
    with pytest.raises((MeshError, ValueError)):
        office.run(lambda node: TasksExtension.of(node).engine.create(Submission("approve", stored=b"\xc0\x01")))


def test_a_flood_of_denials_is_counted_in_few_events(office: Office) -> None:
    office.alter()
    office.run(
        lambda node: asyncio.gather(*(node.request("hall", f"n{n}") for n in range(300)), return_exceptions=True)
    )
    office.world.run_for(11)
    entries = logged(office.world, office.hall, "access.denied")
    assert (sum(each["count"] for each in entries), len(entries)) == (300, 34)
