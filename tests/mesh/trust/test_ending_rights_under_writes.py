"""The commands that end a right, while the author goes on writing."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from gossamer import AccessDenied, NotConfirmed, WritesUndone
from gossamer.mesh.cli.commands.admin import Revoker
from gossamer.mesh.control.requests.trust_requests import Cut, Publish
from gossamer.mesh.control.server.log_positions import POSITIONS
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.state.base.rights import WriteRights
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.notice import Notice
from gossamer.mesh.trust.statements import Closure, Grant, Privacy, Withdrawal, parse
from gossamer.mesh.trust.trust import Trust
from gossamer.sim import World
from gossamer.transport.base import ignore
from gossamer.transport.identity import Origin

SEEDS = [*range(3), *(pytest.param(it, marks=pytest.mark.soak) for it in range(3, 18))]


def end(world: World, at, command: str, delay_s: float, pattern: str | None = None) -> None:
    """Run a command against the member "author". Each of its requests takes ``delay_s`` to reach ``at``."""

    def ask(request: str, **fields: Any) -> Any:
        world.run_for(delay_s)
        return world.run_in(at, {"trust.cut": Cut, "trust.publish": Publish}[request](**fields).answer(at.node))

    key, trust = world.admin, at.inside.trust
    revoker = Revoker(SimpleNamespace(ask=ask), key, trust, force=False)
    if command == "revoke":
        revoker.publish(key.revoke("author", trust, 0, revoker.cut))
    elif command == "close":
        revoker.publish(key.sign(Closure(revoker.cut())))
    elif command == "private":
        revoker.publish(key.sign(Privacy("hr", *revoker.cut(namespace="hr"))))
    else:
        grants = [each.id for each in trust.rights("author") if pattern in (None, each.grant.pattern)]
        made, before_ms = revoker.cut(trust.keys("author"), grants), trust.next_grant_ms("author", 0)
        for each in grants:
            revoker.publish(key.sign(Withdrawal(each, made, before_ms)))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("command", "replicas"),
    [("private", None), *((it, k) for it in ("revoke", "withdraw", "close") for k in (None, 2))],
)
def test_what_is_confirmed_while_a_right_ends_stays(command: str, replicas: int | None, seed: int) -> None:
    rng, confirmed = Random(seed), [0]
    with World(seed, invited=True) as world:
        secret = {"secret": "ours"} if command == "close" else {}
        a, b = world.spawn(2, names=["a", "b"], role="admin", **secret)
        (reader,) = world.spawn(names=["reader"], role="reader", **secret)
        how = {"invite": None, **secret} if secret else {"role": "reader" if command == "withdraw" else "writer"}
        (author,) = world.spawn(names=["author"], **how)
        for pattern in ("hr/s", "hr/*") if command == "withdraw" else ():
            world.grant("author", "space", pattern, at=a)
        world.run_for(3.0)
        kept = [each.node.space("hr/s", replicas=replicas) for each in (a, b)]
        space = author.node.space("hr/s", replicas=replicas)
        world.run_for(2.0)

        async def write() -> None:
            with suppress(AccessDenied, NotConfirmed, WritesUndone):
                while True:
                    space.counter("n").increment()
                    await space.confirm("all", timeout=5.0)
                    confirmed[0] += 1
                    await asyncio.sleep(0.03)

        with world.latency(rng.choice([0.002, 0.02])):
            world.start_in(author, write())
            at = (reader, a, author if command in ("private", "withdraw") else b)[seed % 3]
            end(world, at, command, rng.uniform(0.4, 1.0))
        world.run_for(6.0)
        assert kept[0].counter("n").value == kept[1].counter("n").value >= confirmed[0] > 0


@pytest.mark.parametrize("seed", SEEDS)
def test_a_write_that_no_insider_has_when_its_namespace_becomes_private_is_returned(seed: int) -> None:
    rng, written = Random(seed), [0]
    with World(seed, invited=True) as world:
        (admin,), (at, author) = world.spawn(names=["a"], role="admin"), world.spawn(2, names=["b", "author"])
        world.run_for(3.0)
        space = author.node.space("hr/s")

        async def write() -> None:
            with suppress(AccessDenied):
                while True:
                    space.counter("n").increment()
                    written[0] += 1
                    await asyncio.sleep(0.005)

        with world.latency(0.02, tail=0.05):
            world.start_in(author, write())
            end(world, at, "private", rng.uniform(0.2, 0.5))
        world.run_for(6.0)
        kept = admin.node.space("hr/s").counter("n").value
        assert 0 < kept == written[0] - len(author.node.rejected_writes("hr/s"))


@pytest.mark.parametrize("remedy", ["start", "grant"])
def test_a_namespace_with_data_needs_a_running_insider_to_become_private(remedy: str) -> None:
    with World(0, invited=True) as world:
        (admin,), (at, author) = world.spawn(names=["a"], role="admin"), world.spawn(2, names=["b", "author"])
        world.run_for(3.0)
        admin.stop()
        author.node.space("hr/s").counter("n").increment()
        world.run_in(author, author.node.space("hr/s").confirm("all"))
        with pytest.raises(NotSo, match=r"no member.*inside"):
            end(world, at, "private", 0.1)
        if remedy == "start":
            admin.restart()
        else:
            world.grant("b", "namespace", "hr", at=at)
        end(world, at, "private", 0.1)
        if remedy == "grant":
            admin.restart()
        world.run_until(lambda: admin.node.space("hr/s").counter("n").value == 1, within=10.0)


def test_only_an_administrator_has_writes_held_back_and_only_once() -> None:
    with World(0, invited=True) as world:
        (a, author), (reader,) = world.spawn(2, names=["a", "author"]), world.spawn(role="reader")
        world.run_for(2.0)
        keys, trust = (bytes(author.node.id),), a.inside.trust

        def is_held_back(raw: bytes) -> bool:
            context = Process.of(reader.node).context
            world.run_in(reader, context.request(a.node.id, POSITIONS, (keys, [], raw), timeout=1.0))
            with suppress(NotSo):
                world.run_in(a, Cut([*keys], notice=raw).answer(a.node))
            author.node.counter("n").increment()
            world.run_for(1.0)
            return a.node.counter("n").value < author.node.counter("n").value

        notice = Notice(b"", keys)
        genuine = world.admin.announce(notice, trust)
        other = AdminKey.create("other", Random(0).randbytes, world.suite)[0]
        foreign = other.announce(notice, trust)
        assert not any(map(is_held_back, (b"", b"junk", foreign, genuine[:32] + foreign[32:])))
        assert is_held_back(genuine)
        world.run_until(lambda: a.node.counter("n").value == 5, within=30.0)
        assert not is_held_back(genuine)
        with pytest.raises(NotSo, match="so long"):
            end(world, a, "revoke", 11.0)
        assert not trust.is_revoked(author.node.id)


@pytest.mark.parametrize(
    ("role", "grants", "commands"),
    [
        ("writer", ["hr"], ["private"]),
        ("reader", ["hr/s", "hr"], ["private", "withdraw"]),
        ("reader", ["hr/s", "hr"], ["withdraw", "private"]),
        ("reader", ["hr/s", "hr/*"], ["withdraw"]),
    ],
)
def test_a_member_that_keeps_the_right_keeps_its_writes_and_units(role, grants, commands) -> None:
    with World(0, invited=True) as world:
        (a,), (author,) = world.spawn(names=["a"], role="admin"), world.spawn(names=["author"], role=role)

        def stock(member) -> Any:
            return member.node.space("hr/s").bounded_counter("stock")

        async def write() -> None:
            for _ in range(30):
                stock(author).increment()
                await asyncio.sleep(0.1)

        for pattern in grants:
            world.grant("author", "space" if "/" in pattern else "namespace", pattern, at=a)
            world.run_for(2.0)
            stock(author).increment()
        world.start_in(author, write())
        for command in commands:
            end(world, a, command, 0.5, "hr/s")
        world.run_for(3.0)
        author.stop()
        author.restart()
        stock(author).decrement(29 + len(grants))
        world.run_until(lambda: stock(a).value == 1, within=10.0)

        # The log ends with the last grant, in any order of arrival, and a new grant does not revive it.
        space = author.node.space("hr/s")
        log, seq = Origin.parse(space.actor), space.clock[space.actor]
        end(world, a, "withdraw", 0.5, grants[-1])
        world.grant("author", "namespace", "hr", at=a)
        held = a.inside.trust.statements()
        late = [each for each in held if isinstance(parse(each).statement, Grant | Withdrawal | Privacy)]
        for seed in range(10):
            (trust := Trust(held[0], world.suite)).add(each for each in held if each not in late)
            rights = WriteRights(trust, ignore)
            for each in Random(seed).sample(late, len(late)):
                trust.add([each])
                limit = rights.limit("hr/s", log)
            assert limit == seq
