"""Members that return after weeks, devices that arrive late, and issuers that stay away."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

import pytest

from gossamer import NoQuorum, NotAdmitted
from gossamer.mesh.extensions.observe.web.control import Readiness
from gossamer.mesh.trust import gate
from gossamer.mesh.trust.statements import Witness, sign
from gossamer.mesh.trust.witnesses import chain_of
from gossamer.sim import World
from gossamer.transport.identity import Identity
from tests.mesh.trust.test_admission import LIFE_S, alive, invited, meet, through
from tests.mesh.trust.test_replicas import SEEDS, findings

DAY_S = 86_400


@pytest.fixture
def world() -> Iterator[World]:
    with invited() as made:
        yield made


def switch_off(world: World, nodes: list, days: int) -> None:
    for node in nodes:
        node.stop()
    world.run_for(days * DAY_S)
    for node in nodes:
        node.restart()


@pytest.mark.parametrize("seed", SEEDS)
def test_a_returning_member_accepts_those_that_joined_and_no_expired_invitation(seed: int) -> None:
    rng = Random(seed)
    role = rng.choice(["admin", "writer"])
    with World(seed, invited=True) as world:
        servers = world.spawn(role=role, discovery=False)
        (laptop,) = world.spawn(**through(servers[0]))
        world.run_for(2.0)
        laptop.stop()
        unused = world.invite("thief", role, replicas=rng.choice([None, 2]))
        generations = rng.randint(1, 4)
        for generation in range(generations):
            former = servers
            shared = {"invite": world.invite(f"set{generation}", role, replicas=2)}
            servers = world.spawn(rng.randint(1, 2), **rng.choice([shared, {"role": role}]), **through(former[0]))
            world.run_for(3.0)
            for server in former:
                server.stop()
                if rng.random() < 0.5:
                    world.revoke(server.node.name, at=servers[0])
            switch_off(world, servers, days=8)

        laptop.restart()
        world.on_boot.append(lambda node: node.skew(-generations * 8 * DAY_S))
        with pytest.raises(NotAdmitted, match="expired"):
            world.spawn(invite=unused, **through(laptop))
        world.on_boot.pop()
        laptop.node.counter("n").increment()
        laptop.stop()
        server = rng.choice(servers)
        laptop.restart(**through(server))
        world.run_until(lambda: server.node.counter("n").value == 1, within=10.0)


@pytest.mark.parametrize("flaw", [None, "copied", "own", "revoked", "other ticket", "forged"])
def test_only_a_member_is_a_witness(world: World, flaw: str | None, monkeypatch) -> None:
    member, other = world.spawn(2)
    meet(world, member, other)
    line = world.invite("late", expires=1)
    world.run_for(3.0)
    if flaw == "revoked":
        world.revoke("n2", at=member)
    honest = gate.Gate.credential

    def credential(own: gate.Gate) -> bytes:
        key = own.identity.id
        ticket = bytes(32) if flaw == "other ticket" else own.trust.invitees[key].ticket
        signer = own.identity if flaw in ("own", "forged") else other.inside.identity
        chain = [sign(signer, own.trust.id, Witness(key, ticket, 0))]
        if flaw == "forged":
            chain = [other.node.id + chain[0][32:]]
        elif flaw == "copied":
            chain = chain_of(member.inside.trust, other.node.id)
        monkeypatch.setattr(gate, "chain_of", lambda trust, key: chain)
        return honest(own)

    monkeypatch.setattr(gate.Gate, "credential", credential)
    if flaw is None:
        meet(world, member, *world.spawn(invite=line, **through(member)))
    else:
        with pytest.raises(NotAdmitted, match="expired"):
            world.spawn(invite=line, **through(member))


@pytest.mark.parametrize("days", [7, 30])
def test_a_device_that_was_set_up_offline_arrives_on_day_nine(days: int) -> None:
    with World(invited=True) as world:
        (office,) = world.spawn(role="admin", discovery=False)
        (device,) = world.spawn(invite=world.invite("n2", expires=days * DAY_S), discovery=False)
        device.node.counter("n").increment()
        assert f"expires in {days * 24}.0 h" in findings(device, "note")[-1]
        switch_off(world, [office, device], days=9)
        device.stop()
        device.restart(**through(office))
        if days == 7:
            world.run_for(10.0)
            assert alive(office) == {"n1"} and "has expired" in findings(device, "note")[-1]
            device.stop()
            device.restart(invite=world.invite("n2"))
        world.run_until(lambda: office.node.counter("n").value == 1, within=10.0)


def test_a_node_without_an_invitation_refuses_a_late_device() -> None:
    with World(invited=True) as world:
        (office,) = world.spawn(role="admin", discovery=False)
        (device,) = world.spawn(invite=world.invite("n2", expires=DAY_S), discovery=False)
        late_ms = device.inside.trust.invitation_of(device.node.id).expires_ms + 1
        shown = gate.Gate(device.inside.identity, device.inside.trust, bytes(16), lambda: late_ms).credential()
        uninvited = gate.Gate(Identity(bytes(32)), office.inside.trust, bytes(16), lambda: late_ms)
        with pytest.raises(gate.Expired):
            uninvited.check(device.node.id, shown, dialed=False, is_for_client=False)


def test_the_end_of_a_certificate_shows_in_metrics_probes_and_errors(world: World) -> None:
    (issuer,), (a, voter) = world.spawn(role="admin"), world.spawn(2)
    meet(world, *world.nodes)
    world.run_in(voter, voter.node.voters.found("n3"))

    def remaining(node) -> list[float]:
        lines = node.node.metrics().splitlines()
        return [float(line.split()[1]) for line in lines if line.startswith("gossamer_certificate_remaining")]

    def readiness() -> str:
        return world.run_in(a, Readiness().answer(a.node))

    assert not remaining(issuer) and remaining(a)[0] > LIFE_S / 2
    issuer.kill()
    world.run_for(LIFE_S * 0.6)
    assert 0 < remaining(a)[0] < LIFE_S / 2 and findings(a, "bad") and not readiness()
    world.run_for(LIFE_S)
    assert remaining(a) == [0] and "certificate has expired" in readiness()
    with pytest.raises(NoQuorum, match="expired certificate"):
        world.run_in(a, a.node.kv("k").get("key"))
    issuer.restart()
    meet(world, *world.nodes)
    assert not readiness()
    world.revoke("n2", at=issuer)
    world.run_for(5.0)
    assert "revoked" in readiness()
