"""One invitation admits several nodes."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from gossamer import AccessDenied, InvitationReused, Node, NotAdmitted
from gossamer.mesh.core.diagnosis import _trust
from gossamer.mesh.integrations.registries.memory import MemoryRegistry
from gossamer.mesh.trust import gate
from gossamer.sim import World
from tests.mesh.trust.test_admission import alive, events, invited, meet, publish, through

SEEDS = [*range(2), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))]


@pytest.fixture
def world() -> Iterator[World]:
    with invited() as made:
        yield made


def findings(node, level: str) -> list[str]:
    (row,) = (row for row in node.node.explain() if row["kind"] == "trust")
    return [finding.text for finding in _trust(row) if finding.level == level]


class Replica(Node):
    """Keeps its refusal, so that several can start at once."""

    refusal = None

    async def start(self) -> None:
        try:
            await super().start()
        except NotAdmitted as refused:
            self.refusal = refused.reason


def start_together(world: World, count: int, line: str, members: list, rng: Random) -> list:
    """Return those that were admitted. Each joins through a drawn member, or finds all nodes on the LAN."""
    is_on_lan = not members or rng.random() < 0.3

    def program(name, **options):
        return Replica(name, **options, **({} if is_on_lan else through(rng.choice(members))))

    started = world.spawn(count, program=program, invite=line, data=rng.choice([None, "data"]))
    for replica in started:
        if replica.node.refusal:
            assert replica.node.refusal == "invitation-full"
            replica.exit()
    return [replica for replica in started if replica.alive]


@pytest.mark.parametrize("seed", SEEDS)
def test_exactly_the_free_places_are_filled(seed: int) -> None:
    rng = Random(seed)
    with World(seed, invited=True) as world:
        members = world.spawn(rng.randint(0, 2), role="admin")
        meet(world, *members)
        limit = rng.randint(1, 3)
        line = world.invite("worker", replicas=limit)
        running = []
        for _ in range(3):
            count = rng.randint(1, 3)
            expected = min(limit, len(running) + count)
            running += start_together(world, count, line, members, rng)
            assert len(running) == expected
            present = [*members, *running]
            names = {each.node.name for each in present}
            assert len(names) == len(present)
            world.run_until(lambda present=present, names=names: all(alive(each) == names for each in present))
            ended = running.pop(rng.randrange(len(running)))
            rng.choice([ended.stop, ended.kill, ended.crash])()


def test_a_replica_without_a_volume_restarts_again_and_again(world: World) -> None:
    (office,) = world.spawn(role="admin")
    reused = events(office, InvitationReused)
    line = world.invite("worker", replicas=1)
    (replica,) = world.spawn(program=lambda name, **options: Node(**options), invite=line, **through(office))
    for run in range(1, 11):
        assert replica.node.name == f"worker-{replica.node.id.short}"
        replica.node.counter("n").increment()
        world.run_until(lambda run=run: office.node.counter("n").value == run)
        replica.crash("replaced")
        replica.restart()
    assert not reused and not findings(office, "bad")


def test_a_surplus_after_a_cut_keeps_its_writes_and_is_reported(world: World) -> None:
    a, b = world.spawn(2)
    meet(world, a, b)
    line = world.invite("worker", replicas=1)
    with world.partition([a, "n3"], [b, "n4"]):
        for replica in world.spawn(2, invite=line):
            replica.node.counter("n").increment()
        world.run_for(5.0)
    meet(world, *world.nodes)
    world.run_until(lambda: a.node.counter("n").value == 2)
    assert findings(a, "bad") == ["2 of 1 replicas of worker run"]
    replica.stop()
    world.run_until(lambda: not findings(a, "bad"))


def test_two_full_groups_become_one_mesh(world: World) -> None:
    with world.partition(["n1", "n2"], ["n3", "n4"]):
        replicas = world.spawn(4, invite=world.invite("worker", replicas=2))
    meet(world, *replicas)


@pytest.mark.parametrize("former", [{}, {"secret": "ours"}])
def test_replicas_that_join_through_a_registry_are_counted(world: World, former: dict) -> None:
    options = {"bootstrap": MemoryRegistry(), "discovery": False}
    (office,) = world.spawn(**options, **former)
    line = world.invite("worker", replicas=1)
    replicas = world.spawn(3, program=Replica, invite=line, **options)
    (admitted,) = (replica for replica in replicas if not replica.node.refusal)
    admitted.crash("replaced")
    admitted.restart()
    meet(world, office, admitted)


def test_replicas_share_grants_and_are_revoked_alone_or_together(world: World) -> None:
    (office,) = world.spawn(role="admin")
    options = {"invite": world.invite("worker", "reader", replicas=2), **through(office)}
    first, second = world.spawn(names=["worker-0", "hall"], **options)
    with pytest.raises(AccessDenied, match="grant give worker --space"):
        first.node.space("s").counter("n").increment()
    world.grant("worker", "space", "s", at=office)
    world.run_for(1.0)
    for replica in (first, second):
        replica.node.space("s").counter("n").increment()
    world.run_until(lambda: office.node.space("s").counter("n").value == 2)

    world.revoke("worker-0", at=office)
    (third,) = world.spawn(**options)
    assert alive(office) == {"n1", "worker-hall", "worker-n4"}

    third.stop()
    publish(office, world.admin.revoke_unused("worker", office.inside.trust, 0))
    with pytest.raises(NotAdmitted, match="revoked"):
        world.spawn(**options)
    third.restart()
    second.stop()
    second.restart(invite=world.invite("worker", "reader", replicas=2))
    meet(world, office, second, third)

    world.revoke("worker", at=office)
    world.run_for(1.0)
    assert alive(office) == {"n1"} and office.node.space("s").counter("n").value == 2


@pytest.mark.parametrize("reason", ["expired", "invitation-used"])
def test_an_invitation_that_is_over_admits_only_its_former_replicas(world: World, reason: str, monkeypatch) -> None:
    (office,) = world.spawn(role="admin")
    options = {"invite": world.invite("worker", expires=10, replicas=3), **through(office)}
    (replica,) = world.spawn(**options)
    replica.stop()
    if reason == "expired":
        world.run_for(12.0)
        world.on_boot.append(lambda node: node.skew(-10))
    else:
        monkeypatch.setattr(gate, "REPLICA_KEYS_MAX", 1)
    with pytest.raises(NotAdmitted, match=reason):
        world.spawn(**options)
    replica.restart()
    meet(world, office, replica)


def test_a_replica_cannot_take_the_name_of_another_member(world: World) -> None:
    (member,) = world.spawn(names=["worker-db"])
    with pytest.raises(NotAdmitted, match=r"invited.*'worker-db'"):
        world.spawn(names=["db"], invite=world.invite("worker", replicas=2), **through(member))
    assert len(member.node.members()) == 1
