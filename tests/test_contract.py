"""The public names, typed as an outsider would type them: what stands here never changes its shape.

One page: each thing once, in its plainest spelling. What happens in the corners is tested where it lives. The first
test reads the page as a user's editor would: the types of all that is to be completed stand here too.
"""

from __future__ import annotations

import asyncio
import inspect
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any, assert_type

import pytest

import gossamer
from gossamer import (
    AmbiguousName,
    Member,
    MemberDown,
    MemberUp,
    Message,
    Node,
    NodeConfig,
    NodeId,
    PartitionHealed,
    PartitionSuspected,
    Request,
    Space,
    TopicMessage,
    UnknownMember,
)
from gossamer.crdt import Change, CrdtError, Document, Event, HistoryCut, List, Map, Set, Text, VectorClock
from gossamer.mesh.base import errors
from gossamer.mesh.protocol import facts
from gossamer.sim import World, check_clocks, converged
from tests.lan.lan import free_ports

SIMULATOR = Path(__file__).parent / "sim" / "test_contract_of_worlds.py"  # the page goes on there
LOCAL: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}


@pytest.mark.slow
def test_an_editor_knows_the_types_on_this_page() -> None:
    pytest.importorskip("mypy", reason="mypy is not installed (extra `dev`)")
    done = subprocess.run(
        [sys.executable, "-m", "mypy", __file__, str(SIMULATOR)],
        cwd=Path(__file__).parent.parent,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr


# -- a node ------------------------------------------------------------------------------------------------------------


async def test_a_node_in_three_words() -> None:
    async with Node() as node:
        assert_type(node.id, NodeId)
        assert len(str(node.id)) == 52 and node.name
        assert all(each.startswith("127.0.0.1:") for each in node.addresses)  # no secret, not open: this machine only
        me = {each.id: each for each in await node.wait_for_members(1)}[node.id]  # others of this machine may run
        assert_type(me, Member)
        assert (me.id, me.name, me.state, me.addresses) == (node.id, node.name, "alive", node.addresses)
        assert me.incarnation > 0 and me.rtt_ms == 0.0
        assert assert_type(node.explain(), list[dict[str, Any]])
        with pytest.raises(TimeoutError, match="2 members"):
            await node.wait_for_members(2, timeout=0.01)


async def test_a_fixed_port_then_the_next_free_one() -> None:
    (port,) = free_ports(1)
    config = NodeConfig(port=port)
    async with Node("a", discovery=False, config=config) as a, Node("b", discovery=False, config=config) as b:
        assert a.addresses == (f"127.0.0.1:{port}",)
        assert b.addresses[0] in {f"127.0.0.1:{port + step}" for step in range(1, 10)}


async def test_secrets_admit_and_addresses_are_bootstraps(tmp_path: Path) -> None:
    async with AsyncExitStack() as nodes:
        a = await nodes.enter_async_context(Node("a", mesh="lab", secret="s3cret", data=tmp_path, **LOCAL))
        b = await nodes.enter_async_context(Node("b", mesh="lab", secret=b" s3cret\n", bootstrap=a.addresses, **LOCAL))
        c = await nodes.enter_async_context(Node("c", mesh="lab", secret="other", bootstrap=a.addresses[0], **LOCAL))
        await b.wait_for_members(2, timeout=60.0)
        a.counter("n").increment()
        assert [each.name for each in c.members()] == ["c"]
        kept = a.id
    async with Node("a", data=str(tmp_path), **LOCAL) as a:
        assert a.id == kept and a.counter("n").value == 1  # who it is, and what it knows


def test_members_come_go_and_are_told_of() -> None:
    with World(seed=1) as world:
        a, b, c = world.spawn(3)
        seen: list[object] = []

        async def watch(node: Node) -> None:
            async for event in node.events():
                seen.append(event)

        world.start(watch(a.node))
        world.run(a.node.wait_for_members(3, timeout=5.0))
        with world.partition([a], [b, c]):
            world.run_for(10.0)
            assert [each.state for each in a.node.members()].count("down") == 2
        world.run(a.node.wait_for_members(3, timeout=15.0))
        world.run_for(1.0)
        c.stop()
        world.run_until(lambda: {each.name: each.state for each in a.node.members()}["n3"] == "left")
        assert {MemberUp, MemberDown, PartitionSuspected, PartitionHealed} <= {type(each) for each in seen}
        assert [each.cause for each in seen if isinstance(each, MemberDown)][-1] == "left"


def test_without_discovery_there_are_bootstrap_and_whom_one_knew() -> None:
    with World(seed=1) as world:
        hub, lone = world.spawn(2, discovery=False)
        a, b = world.spawn(2, discovery=False, bootstrap=hub.node.addresses)
        world.run(a.node.wait_for_members(3, timeout=5.0))
        world.run_for(3.0)
        assert len(lone.node.members()) == 1
        for each in (hub, a, b):
            each.crash()
        a.restart()
        b.restart()  # the only one they were told of is gone, but they remember each other
        world.run(a.node.wait_for_members(2, timeout=5.0))


def test_all_that_a_node_raises_or_tells_is_public() -> None:
    for module, root in ((errors, errors.MeshError), (facts, facts.Fact)):
        defined = {name for name, each in vars(module).items() if isinstance(each, type) and issubclass(each, root)}
        assert defined <= set(module.__all__) and all(getattr(gossamer, each) for each in defined)


# -- shared state: a space, and a document -----------------------------------------------------------------------------


@pytest.fixture(params=["document", "space"])
def place(request: pytest.FixtureRequest) -> Iterator[Document | Space]:
    """The same handles, with and without a network."""
    if request.param == "document":
        yield Document(actor="a", clock_ms=None, on_change=None)
        return
    with World(seed=2) as world:
        yield world.spawn(1)[0].node.space("main")


def test_absent_is_none_0_false_or_empty(place: Document | Space) -> None:
    assert [place.counter("k").value, place.bounded_counter("k").value, place.register("k").value] == [0, 0, None]
    assert [place.multi_value("k").value, place.set("k").value, place.flag("k").value] == [[], [], False]
    assert [place.map("k").value, place.list("k").value, place.text("k").value] == [{}, [], ""]
    assert place.value == {} and not place.clock  # asking for a handle writes nothing


def test_every_handle_as_the_page_has_it(place: Document | Space) -> None:
    place.counter("hits").increment(3)
    place.counter("hits").decrement(1)
    b = place.bounded_counter("b")
    b.increment(10)
    b.decrement(3)
    assert assert_type(b.rights, int) == 7
    with pytest.raises(CrdtError, match="7"):
        b.decrement(8)
    place.register("title").set("x")
    assert place.register("title").conflicts() == []
    place.multi_value("m").set("x")
    s = place.set("s", remove_wins=False)
    for each in (True, 1.0, "a", 1):
        s.add(each)
    s.discard("b")
    assert "a" in s and len(s) == 4 and [repr(each) for each in s] == ["1", "'a'", "True", "1.0"]  # by their bytes
    place.flag("f", disable_wins=False).enable()
    place.flag("g").disable()
    m = place.map("lights")
    m["hall"], m["porch"] = "on", "off"
    del m["porch"]
    m.counter("n").increment()
    m.map("child")["x"] = None
    m.set("tags").add("t")
    assert m.get("hall") == "on" and m.get("porch") is None and list(m) == ["n", "hall", "tags", "child"]
    l = place.list("l")
    l.insert(0, "x")
    l.append("y")
    l.append("z")
    del l[2]
    l.move(0, 1)
    assert l[0] == "y" and len(l) == 2
    t = place.text("t")
    t.insert(0, "hi 🙂!")
    t.delete(0, 3)
    assert str(t) == "🙂!" and len(t) == 2
    place.list("gone").append(1)
    place.delete("gone")
    assert assert_type(place.value, dict[str, Any]) == {
        "hits": 2, "b": 7, "title": "x", "m": ["x"], "s": [1, "a", True, 1.0], "f": True, "l": ["y", "x"], "t": "🙂!",
        "lights": {"hall": "on", "n": 1, "child": {"x": None}, "tags": ["t"]},
    }  # fmt: skip
    assert place.conflicts() == [] and assert_type(place.digest(), str)


@dataclass
class Card:
    title: str


def test_a_table_has_the_type_of_its_records(place: Document | Space) -> None:
    cards = place.table("cards", Card, index=("title",))
    id = cards.add(Card("tea"))
    with cards.edit(id) as card:
        assert_type(card, Card).title = "milk"
    assert assert_type(cards[id], Card) == assert_type(cards.get(id), Card | None) == Card("milk")
    assert assert_type(cards.where(title="milk"), dict[str, Card]) == {id: Card("milk")}


def test_handles_are_compared_and_combined_as_pythons_own(place: Document | Space) -> None:
    tags, lights, steps, note, hits = (
        place.set("s"),
        place.map("m"),
        place.list("l"),
        place.text("t"),
        place.counter("n"),
    )
    tags |= {"a", "b"}
    lights.update({"hall": "on"}, porch="off")
    steps += ["x", "y"]
    note += "hi"
    hits += 3
    assert_type(tags, Set), assert_type(lights, Map), assert_type(steps, List), assert_type(note, Text)  # not rebound
    assert tags == {"a", "b"} and tags - {"a"} == {"b"} and lights == {"hall": "on", "porch": "off"}
    assert steps == ["x", "y"] and note == "hi" and hits == 3 and hits < 4 and not place.counter("none")
    assert {tags: "by place"}[place.set("s")] == "by place"


def test_a_transaction_is_one_change_or_nothing(place: Document | Space) -> None:
    with place.transaction():
        place.counter("a").increment()
        place.counter("b").increment()
    with pytest.raises(KeyError), place.transaction():
        place.counter("a").increment()
        raise KeyError
    assert place.value == {"a": 1, "b": 1} and list(place.clock.values()) == [2]


def test_a_space_is_watched_flushed_and_confirmed() -> None:
    with World(seed=3) as world:
        a, b, c = world.spawn(3)
        world.run(a.node.wait_for_members(3, timeout=5.0))
        events: list[Event] = []

        async def watch(space: Space, key: str | None) -> None:
            async for event in space.watch(key=key):
                events.append(event)

        world.start(watch(b.node.space("main"), None))
        world.start(watch(b.node.space("main"), "other"))
        world.run_for(0.1)
        b.node.counter("hits").increment()
        a.node.space("main").map("m").map("child").counter("n").increment(2)  # node.map(k) is node.space("main").map(k)
        world.run(a.node.space("main").flush())
        world.run(a.node.space("main").confirm("quorum", timeout=2.0))
        world.run_until(lambda: converged(world))
        assert [(each.key, each.path, each.type, each.value, each.local) for each in events] == [
            ("hits", (), "counter", 1, True), ("m", ("child", "n"), "counter", 2, False)
        ]  # fmt: skip
        assert events[0].origin.startswith(str(b.node.id)) and events[1].origin.startswith(str(a.node.id))
        assert c.node.space("main").clock == {each.origin: 1 for each in events}
        a.node.bounded_counter("quota").increment(5)
        a.node.bounded_counter("quota").transfer(2, to=str(b.node.id))
        world.run_until(lambda: b.node.bounded_counter("quota").rights == 2)
        with world.partition([a], [b, c]):
            a.node.counter("hits").increment()
            with pytest.raises(TimeoutError, match="not confirmed"):
                world.run(a.node.space("main").confirm("quorum", timeout=2.0))
            for _ in range(9):
                b.node.counter("hits").increment()
                world.run_for(0.3)
                check_clocks(world)  # equal clocks, equal digests, at any time
        world.run(a.node.space("main").confirm("all", timeout=20.0))
        world.run_until(lambda: [each.node.counter("hits").value for each in world.nodes] == [11] * 3)


def test_a_document_without_a_network() -> None:
    told: list[Change] = []
    a, b = Document(actor="a", on_change=told.append), Document("b")
    a.counter("n").increment()
    a.map("m")["x"] = [1]
    assert a.changes_since({}) == told == [Change.decode(each.encode()) for each in told]
    assert a.changes_since({"a": 1}) == a.changes_since(VectorClock({"a": 1})) == told[1:]
    assert b.apply(told[1:]) == []  # it waits for the first
    events = b.apply(told[:1])
    assert [(each.key, each.path, each.type, each.value) for each in events] == [
        ("n", (), "counter", 1), ("m", ("x",), "register", [1])
    ]  # fmt: skip
    assert b.apply(told) == [] and b.value == a.value and b.digest() == a.digest()
    b.counter("n").increment()
    assert [each.value for each in a.join(b.snapshot())] == [2] and a.join(b.snapshot()) == []
    assert a.clock == VectorClock({"a": 2, "b": 1}) == {"a": 2, "b": 1}
    c = Document.load(a.snapshot(), actor="c", clock_ms=None, on_change=None)
    assert (c.value, c.clock, c.digest()) == (a.value, a.clock, a.digest())
    a.compact(b.clock)
    with pytest.raises(HistoryCut):
        a.changes_since({})
    assert a.changes_since(b.clock) == []


# -- messages ----------------------------------------------------------------------------------------------------------


def test_messages_of_every_kind() -> None:
    with World(seed=4) as world:
        a, b, c = (each.node for each in world.spawn(3))
        world.run(a.wait_for_members(3, timeout=5.0))
        heard: list[Message[Any]] = []
        b.on_message(heard.append)

        @b.on("sum")
        async def add(request: Request[Any]) -> int:
            assert request.sender == a.id and request.deadline is not None
            return sum(request.body)

        @b.on("count")
        async def count(request: Request[int]) -> AsyncIterator[int]:
            for number in range(request.body):
                yield number

        @b.on("never")
        async def never(request: Request[Any]) -> None:
            await asyncio.Event().wait()

        async def talk() -> None:
            await a.send(b.id, {"n": 1}, durable=False, ttl=None, priority="normal")
            await a.send("n2", [2], durable=True)
            await c.broadcast(b"3")
            assert await a.request("n2", "sum", [1, 2], timeout=10.0) == 3
            assert await a.request(b.id, "sum", [], timeout=float("inf")) == 0
            assert [each async for each in a.stream(str(b.id), "count", 3)] == [0, 1, 2]
            with pytest.raises(TimeoutError):
                await a.request(b.id, "never", timeout=0.1)
            with pytest.raises(UnknownMember):
                await a.send("nobody", 1)
            async with b.subscribe("orders.*.new") as messages:
                await asyncio.sleep(0.5)  # of the world's time: the others learn who reads
                for topic in ("orders.eu.new", "orders.eu.old", "orders.us.new"):
                    await c.publish(topic, {"at": topic}, on_full="wait")
                message = await anext(messages)
                assert_type(message, TopicMessage)
                assert (message.topic, message.body) == ("orders.eu.new", {"at": "orders.eu.new"})
                assert message.sender == c.id and message.id != (await anext(messages)).id
                assert messages.dropped == 0

        world.run(talk())
        world.run_until(lambda: len(heard) == 3)
        assert sorted(str(each.body) for each in heard) == ["[2]", "b'3'", "{'n': 1}"]
        assert a.dropped == {"no_handler": 1} and c.dropped == {}  # nobody at ``a`` listens to broadcasts
        world.spawn(1, program=lambda name, **options: Node("n2", secret="the secret of a world", **options))
        world.run(a.wait_for_members(4, timeout=5.0))
        with pytest.raises(AmbiguousName):
            world.run(a.send("n2", 1))


def test_what_was_not_handled_is_a_dead_letter_and_can_be_sent_again() -> None:
    with World(seed=5) as world:
        a, b = (each.node for each in world.spawn(2))
        world.run(a.wait_for_members(2, timeout=5.0))
        heard: list[Any] = []

        @b.on_message
        async def fail(message: Message[Any]) -> None:
            raise RuntimeError("not today")

        world.run(a.send("n2", "hello", durable=True))
        world.run_until(lambda: bool(a.dead_letters()), within=120.0)
        b.on_message(lambda message: heard.append(message.body))
        world.run(a.redeliver(a.dead_letters()[0].id))
        world.run_until(lambda: heard == ["hello"])
        assert a.dead_letters() == [] and sum(a.dropped.values()) == 1


def test_no_error_that_may_follow_a_write_invites_a_blind_repeat() -> None:
    public = [getattr(gossamer, name) for name in gossamer.__all__]
    repeatable = [kind for kind in public if isinstance(kind, type) and issubclass(kind, gossamer.TryAgain)]
    assert gossamer.Busy in repeatable
    for kind in repeatable:
        assert not issubclass(kind, gossamer.MayHaveHappened)
        assert "may_take_effect" not in inspect.getsource(kind)
