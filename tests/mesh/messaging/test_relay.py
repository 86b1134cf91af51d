"""Asked and answered without a link: over others, sealed, so that they read the header only."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from gossamer.mesh.base.errors import NotReached, UnknownMember
from gossamer.mesh.base.messages import Relayed, Send
from gossamer.mesh.base.wire import encode
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.extensions.observe.tracing.control import ListTraces
from gossamer.mesh.extensions.tasks.control import TaskList
from gossamer.mesh.messaging.routing import relay
from gossamer.mesh.protocol.hyparview import HyParViewConfig
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.sim.world import SimNode, World
from gossamer.transport.base import Lane
from gossamer.transport.codec import encode_value
from gossamer.transport.identity import ED25519, Identity, NodeId
from tests import inside
from tests.mesh.messaging.conftest import Start


def eavesdrop(node: SimNode) -> list[Relayed]:
    """What ``node`` is handed to relay, or gets."""
    there, seen = inside.relay(node.node), []
    on_message = there.on_message

    def listen(peer: NodeId, message: Relayed, raw: bytes) -> None:
        seen.append(message)
        on_message(peer, message, raw)

    there.on_message = listen
    return seen


@pytest.mark.parametrize("has_written", [False, True])
def test_around_a_cut_link_and_back(world: World, start: Start, has_written: bool) -> None:
    """With a way known from frames that came, and without one."""
    a, b, c = start(3)
    heard = eavesdrop(c)

    @b.node.on("double")
    async def double(request: Any) -> Any:
        assert request.sender == a.node.id
        return ["secret", request.body * 2]

    got: list[Any] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append((message.body, message.sender))

    with world.partition([a], [b]):
        world.run_for(30.0)
        assert b.node.id not in inside.links(a.node)
        if has_written:
            b.node.counter("n").increment()
            world.run_for(1.0)
        assert world.run(a.node.request(b.node.id, "double", 21)) == ["secret", 42]
        world.run(a.node.send(b.node.id, "hello"))
        world.run_for(1.0)
    assert got == [("hello", a.node.id)]
    assert heard and all(b"secret" not in each.box and b"hello" not in each.box for each in heard)
    assert all(each.node.dropped == {} for each in (a, b, c))


def test_letters_go_over_others_one_at_a_time_in_order(world: World, start: Start) -> None:
    a, b, c = start(3)
    got: list[Any] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append(message.body)

    async def send() -> None:
        for each in range(30):
            await a.node.send(b.node.id, each, durable=True)

    with world.partition([a], [b]):
        world.run_for(30.0)
        world.run(send())
        world.run_until(lambda world: len(got) == 30, within=10.0)
        c.crash("kept")  # the way on is gone; another comes
        world.run_for(1.0)
        world.run(send())
        world.run_for(10.0)
        c.restart()
        world.run_until(lambda world: len(got) == 60, within=60.0)
    world.run_for(10.0)
    assert got == [*range(30), *range(30)]
    assert not inside.boxes(inside.outbox(a.node))


def test_in_a_mesh_too_large_for_links_to_all_everybody_reaches_everybody(world: World) -> None:
    overlay = HyParViewConfig(full_members_max=3, active_min=3, active_max=3, links_max=4)
    nodes = list(world.spawn(9, config=NodeConfig(stack=StackConfig(hyparview=overlay))))
    world.run_until(lambda world: all(len(each.node.members()) == 9 for each in nodes), within=60.0)
    world.run_for(10.0)
    for each in nodes:

        @each.node.on("name")
        async def name(request: Any, own: str = each.name) -> str:
            return own

    unlinked = 0
    for each in nodes[:3]:
        for other in nodes:
            if other is not each:
                unlinked += other.node.id not in inside.links(each.node)
                assert world.run(each.node.request(other.node.id, "name")) == other.name
    assert unlinked > 0


def test_who_is_gone_is_not_reached_by_others_either(world: World, start: Start) -> None:
    a, b, _ = start(3)
    there = b.node.id
    b.stop()
    world.run_for(5.0)
    with pytest.raises(NotReached):
        world.run(a.node.send(there, 1))
    with pytest.raises(UnknownMember):
        world.run(a.node.send(NodeId(b"?" * 32), 1))


def test_what_was_changed_repeated_or_forged_on_the_way_is_not_delivered(world: World, start: Start) -> None:
    a, b, c = start(3)
    heard, got = eavesdrop(c), []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append(message.body)

    with world.partition([a], [b]):
        world.run_for(30.0)
        world.run(a.node.send(b.node.id, 1))
        world.run_for(1.0)
        assert got == [1]
        one = next(each for each in heard if each.to == b.node.id)
        link = inside.links(c.node)[b.node.id]
        forged = [
            one,
            Relayed(one.to, one.sender, one.number + 1, 5, one.box),
            Relayed(one.to, bytes(c.node.id), one.number, 5, one.box),
            Relayed(one.to, one.sender, one.number + 2, 5, one.box[:-1] + bytes((one.box[-1] ^ 1,))),
            Relayed(one.to, one.sender, one.number + 3, 5, b""),
            Relayed(bytes(a.node.id), one.sender, one.number + 4, 1, b"no way on: a is not linked, and hops are up"),
        ]
        for each in forged:
            link.try_send(Lane.DIRECT, encode(each))
        world.run_for(1.0)
    assert got == [1]
    assert b.node.dropped == {"seal_broken": 4, "no_route": 1}
    assert c.node.id in inside.links(b.node)  # who handed it on is not to blame


def test_a_sealed_message_of_a_newer_version_is_counted_and_hurts_nobody(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b, _ = start(3)
    with world.partition([a], [b]):
        world.run_for(30.0)
        newer = msgspec.msgpack.encode([99, "of tomorrow"])
        monkeypatch.setattr(relay, "encode", lambda each: newer if isinstance(each, Send) else encode(each))
        world.run(a.node.send(b.node.id, "x"))
        world.run_for(1.0)
    assert b.node.dropped == {"unknown_kind": 1}


def test_what_finds_no_room_is_not_sealed(world: World, start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    """A flood over a slow neighbour cost a seal for each refusal."""
    a, b, c = start(3)
    there, sealed = b.node.id, 0
    seal = relay.sodium.crypto_aead_xchacha20poly1305_ietf_encrypt

    def count(*what: Any) -> Any:
        nonlocal sealed
        sealed += len(what[0]) > 100_000
        return seal(*what)

    async def flood() -> None:
        refused = sum(not inside.relay(a.node).send(there, Send(encode_value(bytes(100_000)))) for _ in range(100))
        assert refused > 50 and sealed == 100 - refused

    monkeypatch.setattr(relay.sodium, "crypto_aead_xchacha20poly1305_ietf_encrypt", count)
    with world.partition([a], [b]):
        world.run_for(30.0)
        sealed = 0
        with world.bandwidth(3_000_000, between=(a, c)):
            world.run(flood())
            world.run_for(5.0)
            world.run(a.node.send(there, "there is room again"))


@pytest.mark.parametrize("cause", ["evicted", "closed"])
def test_what_waited_for_a_link_that_ended_goes_over_others_or_is_counted(
    world: World, start: Start, cause: str
) -> None:
    a, b, _ = start(3)
    got: list[int] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append(message.body[0])

    async def send() -> None:
        for each in range(300):
            await a.node.send(b.node.id, [each, bytes(5000)])

    link = inside.links(a.node)[b.node.id]
    with world.bandwidth(100_000, between=(a, b)):
        world.run(send())
        world.run_for(0.5)
        link.close(cause)
        world.run_for(5.0)
    waited = len(link.unsent(Lane.DIRECT))  # the rest was on its way, and may be lost with the link
    assert waited > 100
    if cause == "evicted":
        assert set(range(300 - waited, 300)) <= set(got) and a.node.dropped == {}
    else:
        assert a.node.dropped == {"link_ended": waited}
    assert len(set(got)) == len(got)


def test_real_keys_agree_and_strangers_do_not() -> None:
    one, other, third = (Identity(bytes((each,)) * 32, ED25519) for each in (1, 2, 3))
    key = one.agree(b"p", b"m" * 16, other.id)
    assert key is not None and key == other.agree(b"p", b"m" * 16, one.id)
    others = [
        third.agree(b"p", b"m" * 16, one.id),
        one.agree(b"q", b"m" * 16, other.id),
        one.agree(b"p", b"n" * 16, other.id),
    ]
    assert key not in others and len(set(others)) == 3
    assert one.agree(b"p", b"m" * 16, NodeId(bytes(32))) is None  # a point of small order


@pytest.mark.parametrize("path", ["circle", "too long"])
def test_a_remembered_path_that_fails_ends_in_a_flood(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    """Found with 100 members, of which some were missing from each list."""
    a, b, c, d, far = start(5)
    far.node.on("name")(_name)
    with world.partition([a, b, c], [far]):
        world.run_for(30.0)
        ways = [(a, b), (b, c), (c, a if path == "circle" else d)]
        monkeypatch.setattr(relay, "PATH_HOPS_MAX", 16 if path == "circle" else 2)
        for each, neighbour in ways:
            inside.relay(each.node).heard(far.node.id, neighbour.node.id)
        assert world.run(a.node.request(far.node.id, "name", timeout=1.0)) == "far"


async def _name(request: Any) -> str:
    return "far"


@pytest.mark.parametrize("asked", [TaskList(), ListTraces()])
def test_a_question_to_all_members_is_repeated_after_a_loss(world: World, start: Start, asked: Any) -> None:
    a, b, c = start(3)
    there, lost = inside.relay(c.node), list[Relayed]()
    on_message, to_b = there.on_message, list[Relayed]()

    def lose_one(peer: NodeId, message: Relayed, raw: bytes) -> None:
        to_b.extend([message] if message.to == b.node.id else [])
        if not lost and len(to_b) == (2 if isinstance(asked, TaskList) else 1):  # a list begins with another request
            lost.append(message)
        else:
            on_message(peer, message, raw)

    with world.partition([a], [b]):
        world.run_for(30.0)
        there.on_message = lose_one
        answer = world.run(asked.answer(a.node))
    assert lost and answer.get("silent", answer.get("missing")) == []
