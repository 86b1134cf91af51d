"""Floods from a member, one of each kind of message: users wait no longer, and memory stays."""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from typing import Any

import pytest

from gossamer.mesh.base import messages as m
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol import record
from gossamer.transport.base import Lane
from gossamer.transport.identity import Identity, Origin
from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.byzantine_member import Liar
from tests.lan.hostile.outsider import secret_mesh
from tests.lan.hostile.victim import unmoved
from tests.lan.lan import SECRET, Host, Loopback

FLOODS: dict[str, Any] = {}
MESSAGES_MIN = 4 * m.OPEN_OFFERS_MAX  # so that a slow machine also reaches the limit on open offers


def flood(name: str) -> Any:
    def register(make: Any) -> Any:
        FLOODS[name] = make
        return make

    return register


def _invented(rng: random.Random) -> Origin:
    return Origin(rng.randbytes(40))


@flood("rumours")
def _rumours(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.Rumour(rng.randbytes(32), 1, True, rng.randbytes(32), "timeout"))


@flood("ihave")
def _ihave(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.IHave([m.Have("main", _invented(rng), 7, bytes(16)) for _ in range(100)]))


@flood("vectors")
def _vectors(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.Vector([m.Have(f"s{rng.randrange(9)}", _invented(rng), 7, bytes(16))] * 50, False))


@flood("wants")
def _wants(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    clock = host.ask("dump")["clock"]
    origins = [Origin.parse(each) for each in clock]
    for origin in itertools.cycle(origins):
        yield encode(m.Want("main", origin, 0))


@flood("grafts and prunes")
def _grafts(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.Graft("main", _invented(rng), 0))
        yield encode(m.Prune(_invented(rng)))


@flood("digests")
def _digests(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.Digest(rng.randbytes(16), True))


@flood("records")
def _records(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        who = Identity(rng.randbytes(32))
        one = record.sign(who, liar.mesh, name="crowd", incarnation=1, left=True, addresses=(), durable=False)
        yield encode(m.Records([one.raw]))


@flood("probes for others")
def _probes(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.ProbeFor(rng.randrange(1 << 40), rng.randbytes(32)))


@flood("confirmations")
def _confirmations(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.ConfirmAsk(rng.randrange(1 << 40), "main", _invented(rng), 9))
        yield encode(m.Durable(0, [m.Have("main", _invented(rng), 7, bytes(16)) for _ in range(50)]))


@flood("questions")
def _questions(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        yield encode(m.Request(rng.randrange(1 << 40), "nothing", 1000, b"\xc0"))
        yield encode(m.Send(b"\xc0"))


@flood("shuffles")
def _shuffles(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    while True:
        contacts = [m.Contact(rng.randbytes(32), ["127.0.0.1:1"]) for _ in range(64)]
        yield encode(m.Shuffle(contacts, False))


@flood("snapshot offers")
def _offers(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    for number in itertools.count():
        chunks = [(rng.randbytes(16), 1000) for _ in range(m.OFFERED_CHUNKS_MAX)]
        yield encode(m.SnapshotOffer(f"s{number % 50}", b"", chunks))


@flood("snapshot data")
def _data(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    yield encode(m.SnapshotOffer("main", b"", [(bytes(16), m.CHUNK_BYTES_MAX)]))
    for number in itertools.count():
        yield encode(m.BlockData("main", number, 0, bytes(m.BLOCK_DATA_BYTES)))


@flood("block requests")
def _requests(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    for number in itertools.count():
        yield encode(m.BlockRequest("main", number, [rng.randbytes(16)] * m.REQUESTED_BLOCKS_MAX))
        yield encode(m.SnapshotDone(f"s{number}", True))


@flood("snapshots of nothing")
def _nothing(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    for number in itertools.count():
        yield encode(m.SnapshotOffer(f"s{number % 3000}", rng.randbytes(200), []))


@flood("evidence of nothing")
def _evidence(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    frame = liar.frame(1, None, "k", "v").stub()
    while True:
        yield encode(m.Evidence(frame, frame))


@flood("frames without a beginning")
def _early(liar: Liar, rng: random.Random, host: Host) -> Iterator[bytes]:
    before = liar.frame(1, None, "k", "v")
    big = "x" * 60_000
    for number in itertools.count(3):
        yield liar.frame(number, before, "k", big, stream=f"spare{number % 20}").raw


@pytest.mark.parametrize("name", FLOODS)
@pytest.mark.slow
async def test_floods_from_a_member(shared: Loopback, env: SystemEnv, name: str) -> None:
    """As fast as its link takes it, for half a second: users wait no longer, and memory stays."""
    victim, mesh = shared.hosts[0], secret_mesh(shared.mesh, SECRET)
    liar = await Liar(env, mesh).join(victim.address)
    lane = Lane.SYNC if "snapshot" in name else Lane.BROADCAST if "frames" in name else Lane.CONTROL
    async with unmoved(shared):
        sent = await liar.flood(FLOODS[name](liar, random.Random(4), victim), lane, count_min=MESSAGES_MIN)
        print(f"{name}: {sent} sent, {liar.bytes} bytes came back, linked: {liar.is_linked}")
        liar.vanish()
    assert sent
