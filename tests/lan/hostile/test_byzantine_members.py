"""A member that lies: thrown out, or its word counts for nothing."""

from __future__ import annotations

import asyncio
import contextlib
import random

import pytest

from gossamer.mesh.base import messages as m
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol import record
from gossamer.transport.base import FRAME_BYTES_MAX, Lane
from gossamer.transport.frame import parse
from gossamer.transport.identity import Identity, NodeId
from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.byzantine_member import Liar, vector_of
from tests.lan.hostile.outsider import BOMBS, secret_mesh
from tests.lan.hostile.victim import unmoved
from tests.lan.lan import SECRET, Loopback, eventually


@pytest.mark.slow
async def test_bombs_from_a_member_cost_it_the_link(shared: Loopback, env: SystemEnv) -> None:
    """As link messages, as frames, as entries of a conduit message: thrown out, one line, nothing else."""
    victim, mesh = shared.hosts[0], secret_mesh(shared.mesh, SECRET)
    identity = Identity(b"b" * 32)
    async with unmoved(shared):
        for bomb in [
            *(each for each in BOMBS if each),
            b"\x91" * 500_000,
            b"\x92\x02\xdd\x00\x0f\xff\xff" + b"\xc0" * 900_000,
        ]:
            liar = await Liar(env, mesh, identity).join(victim.address)
            liar.say(bomb)
            assert await liar.thrown_out() == "closed"
        for entry in (
            b"\x00\xff\xff\xff\xff\x0f",
            b"\x07\x01x",
            b"\x11\x01",
            b"\x00\x00",
            b"\x01\x85",
            bytes([0x80] * 30),
        ):
            liar = await Liar(env, mesh, identity).join(victim.address)
            liar.raw(entry)
            assert await liar.thrown_out() == "closed"
    told = [each for each in victim.events() if each["event"] == "peer.misbehaved"]
    assert told


async def test_credit_is_not_optional(shared: Loopback, env: SystemEnv) -> None:
    """More bytes on a lane than it was allowed, in one breath: hung up on before they are kept."""
    victim, mesh = shared.hosts[0], secret_mesh(shared.mesh, SECRET)
    async with unmoved(shared):
        for lane in (1, 2, 3):
            liar = await Liar(env, mesh).join(victim.address)
            frame = b"\x01" + bytes(FRAME_BYTES_MAX - 1)
            for _ in range(20):
                liar.raw(bytes((lane,)) + b"\x80\x80\x40" + frame)
            assert await liar.thrown_out() == "closed"


async def test_forged_mutated_and_foreign_frames(shared: Loopback, env: SystemEnv) -> None:
    """A frame of another with one bit changed, under another key, of another mesh, of another kind: never applied."""
    victim, mesh = shared.hosts[0], secret_mesh(shared.mesh, SECRET)
    reader = await Liar(env, mesh).join(victim.address)
    reader.say(m.Digest(bytes(16), True))
    await reader.until(lambda: vector_of(reader, victim))
    for entry in vector_of(reader, victim):
        reader.say(m.Want(entry.stream, entry.origin, 0))
    await reader.until(lambda: reader.frames)
    real = parse(reader.frames[0])
    reader.leave()
    rng = random.Random(3)
    forged: list[bytes] = []
    for _ in range(12):
        raw = bytearray(real.raw)
        raw[rng.randrange(1, len(raw))] ^= 1 << rng.randrange(8)
        forged.append(bytes(raw))
    liar = Liar(env, mesh)
    mine = liar.frame(1, None, "forged", "x")
    stranger = Liar(env, secret_mesh(shared.mesh, "another"))
    forged.append(mine.raw[:10] + real.raw[10:50] + mine.raw[50:])  # my words under its name
    forged.append(stranger.frame(1, None, "forged", "x").raw)
    forged.append(bytes((1, 9)) + mine.raw[2:])
    forged.append(b"\x01" + bytes(200))
    async with unmoved(shared):
        for raw in forged:
            liar = await Liar(env, mesh).join(victim.address)
            liar.say(raw, Lane.BROADCAST)
            liar.say(m.Probe(5))
            with contextlib.suppress(TimeoutError):  # a flip in what it cannot know (a log id) is merely unknown
                await liar.thrown_out(2.0)
            assert not liar.is_linked, raw[:60].hex()
    assert victim.value("forged") is None


@pytest.mark.slow
async def test_a_member_that_equivocates_loses_its_log_everywhere(pair: Loopback, env: SystemEnv) -> None:
    """One sequence, two frames, one for each node: all drop it from there on, keep the proof, and agree again."""
    first, second = pair.hosts
    mesh = secret_mesh(pair.mesh, SECRET)
    liar = await Liar(env, mesh).join(first.address)
    other = await Liar(env, mesh, liar.identity).join(second.address)
    start = liar.frame(1, None, "common", "said to both")
    one, two = liar.frame(2, start, "lie", "to the first"), liar.frame(2, start, "lie", "to the second")
    for link, frame in ((liar, one), (other, two)):
        link.say(start.raw, Lane.BROADCAST)
        link.say(frame.raw, Lane.BROADCAST)

    def convicted() -> bool:
        return all(any(each["event"] == "log.forked" for each in host.events()) for host in pair.hosts)

    await asyncio.to_thread(eventually, convicted, 10.0)
    await asyncio.to_thread(pair.equal, 5.0)
    for host in pair.hosts:
        assert host.value("lie") is None
        assert host.value("common") == "said to both"
    later = liar.frame(3, one, "lie", "later")
    for link in (liar, other):
        link.say(later.raw, Lane.BROADCAST)
        link.leave()
    for host in pair.hosts:
        assert await asyncio.to_thread(host.leave) == 0
    await asyncio.to_thread(pair.start)  # the proof outlives a restart
    await asyncio.to_thread(pair.all_alive, 5.0)
    again = await Liar(env, mesh, liar.identity).join(first.address)
    for frame in (start, one, two, later):
        again.say(frame.raw, Lane.BROADCAST)
    again.say(m.Probe(9))
    await again.until(lambda: encode(m.ProbeAck(9)) in again.messages)
    await asyncio.to_thread(pair.equal, 5.0)
    assert [host.value("lie") for host in pair.hosts] == [None, None]
    again.leave()


async def test_nobody_is_buried_by_a_liar(shared: Loopback, env: SystemEnv) -> None:
    """Rumours that an honest member is down, at its own and at invented incarnations; records in its name."""
    victim, other = shared.hosts
    mesh = secret_mesh(shared.mesh, SECRET)
    target = NodeId.parse(other.id)
    async with unmoved(shared, suspicion=True):
        liar = await Liar(env, mesh).join(victim.address)
        me = liar.identity.id
        known = next(each["incarnation"] for each in victim.ask("members") if each["name"] == other.name)
        for incarnation in (0, known, known + 1, 1 << 40, (1 << 62) - 1, (1 << 63) - 1):
            for down in (False, True):
                liar.say(m.Rumour(target, incarnation, down, me, "timeout"))
                liar.say(m.Rumour(NodeId.parse(victim.id), incarnation, down, me, "left"))
        liar.say(m.Rumour(target, known, True, me, "left"))
        liar.say(m.Probe(1))
        await liar.until(lambda: encode(m.ProbeAck(1)) in liar.messages)
        mine = record.sign(
            liar.identity, mesh, name="liar", incarnation=record.INCARNATION_MAX, left=False, addresses=("x:1",),
            durable=True,
        )  # fmt: skip
        liar.say(m.Records([mine.raw]))
        forged = mine.raw.replace(bytes(me), bytes(target))
        liar.say(m.Records([forged]))
        await liar.thrown_out()
    assert {victim.states()[other.name], other.states()[victim.name]} == {"alive"}
