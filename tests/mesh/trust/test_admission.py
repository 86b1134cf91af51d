"""Real nodes in a simulated world are invited, refused, renewed and revoked."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

import pytest

from gossamer import CertificateExpiring, Client, InvitationReused, MeshUnreachable, NotAdmitted, PeerRefused
from gossamer.mesh.base.messages import Records
from gossamer.mesh.protocol import record
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.gate import Gate
from gossamer.mesh.trust.statements import Closure, Withdrawal
from gossamer.sim import World
from gossamer.transport.identity import Identity
from tests import inside

LIFE_S, YEAR_S = 32, 365 * 86_400


@contextmanager
def invited(seed: int = 0) -> Iterator[World]:
    with World(seed, invited=True) as world:
        world.admin, world.spare = AdminKey.create("default", Random(seed).randbytes, world.suite, LIFE_S * 1000)
        yield world


@pytest.fixture(params=[0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 6))])
def seed(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def world(seed: int) -> Iterator[World]:
    with invited(seed) as made:
        yield made


def alive(node) -> set[str]:
    return {each.name for each in node.node.members() if each.state == "alive"}


def linked(one, other) -> bool:
    return other.node.id in inside.links(one.node)


def meet(world: World, *nodes, within: float = 90.0) -> None:
    world.run_until(
        lambda: all(linked(a, b) and b.node.name in alive(a) for a in nodes for b in nodes if a is not b), within
    )


def events(node, kind: type) -> list:
    seen = []
    node.node.observe(lambda event: seen.append(event) if isinstance(event, kind) else None)
    return seen


def publish(node, *statements: bytes) -> None:
    assert node.process.context.copy().run(node.inside.trust.add, statements)


def through(node) -> dict:
    return {"bootstrap": node.node.addresses, "discovery": False}


def connect(world: World, member, invite: str | None, **options):
    def program(name, env, data, invite):
        return Client(member.node.addresses, invite=invite, env=env, **options)

    return world.spawn(program=program, invite=invite)[0]


@pytest.mark.parametrize(
    "reason", ["not-invited", "expired", "revoked", "wrong-mesh", "bad-certificate", "invitation-used"]
)
def test_each_refusal_has_its_reason_and_reads_nothing(world: World, reason: str, monkeypatch) -> None:
    (member,) = world.spawn(discovery=False)
    member.node.counter("n").increment()
    line = world.invite("hall", "reader", expires=1 if reason == "expired" else 100)
    world.run_for(2.0)
    match reason:
        case "not-invited":
            line = None
        case "revoked":
            world.revoke("hall", at=member)
        case "wrong-mesh":
            other = AdminKey.create("default", Random(99).randbytes, world.suite)[0]
            line = other.invite("hall", "admin", 1 << 42, Random(98).randbytes).text
        case "bad-certificate":
            honest = Gate.credential
            monkeypatch.setattr(Gate, "credential", lambda gate: honest(gate).replace(b"reader", b"writer"))
        case "invitation-used":
            world.spawn(names=["hall"], invite=line, **through(member))[0].stop()
            world.run_for(1.0)
    refused, sent = events(member, PeerRefused), inside.dialer(member.node).traffic.sent
    if reason in ("not-invited", "wrong-mesh"):
        world.spawn(invite=line, open=line is None, **through(member))
    else:
        with pytest.raises(NotAdmitted, match=reason):
            world.spawn(invite=line, **through(member))
    world.run_for(3.0)
    assert {each.reason for each in refused} == {reason}
    assert inside.dialer(member.node).traffic.sent == sent and alive(member) == {"n1"}


def test_a_refused_node_can_try_another_invitation(world: World) -> None:
    (hall,) = world.spawn(names=["hall"], invite=(line := world.invite("hall")))
    with pytest.raises(NotAdmitted, match="invitation-used"):
        world.spawn(invite=line, **through(hall))
    world.nodes[1].restart(invite=world.invite("n2"))
    meet(world, *world.nodes)
    assert [each["reused"] for each in hall.node.explain() if each["kind"] == "trust"] == [[]]


def test_a_clock_that_is_set_back_does_not_revive_an_invitation(world: World) -> None:
    line, (member,) = world.invite("n2", expires=5), world.spawn()
    world.run_for(10.0)
    world.on_boot.append(lambda node: node.skew(-9))
    with pytest.raises(NotAdmitted, match="expired"):
        world.spawn(invite=line, **through(member))


def test_a_copied_credential_admits_no_other_key(world: World, monkeypatch) -> None:
    (member,) = world.spawn()
    copied = member.inside.admission.gate.credential()
    monkeypatch.setattr(Gate, "credential", lambda gate: copied)
    with pytest.raises(NotAdmitted, match="bad-certificate"):
        world.spawn(**through(member))


def test_a_mesh_of_writers_stays_together(world: World) -> None:
    a, b = (world.spawn(invite=world.invite(name, expires=5))[0] for name in ("n1", "n2"))
    world.run_for(3 * LIFE_S)
    b.crash()
    b.restart(invite=None)  # its disk is enough
    meet(world, a, b, *world.spawn())


def test_a_second_use_across_a_cut_is_reported(world: World) -> None:
    a, b = world.spawn(2)
    meet(world, a, b)
    line, reports = world.invite("hall"), [events(each, InvitationReused) for each in (a, b)]
    with world.partition([a, "n3"], [b, "n4"]):
        twins = world.spawn(2, invite=line)
        world.run_for(5.0)
    world.run_until(lambda: all(reports), within=90.0)
    assert set(reports[0][0].keys) == {each.node.id for each in twins}
    world.revoke("hall", at=a)
    world.run_until(lambda: alive(a) == alive(b) == {"n1", "n2"}, within=60.0)


@pytest.mark.parametrize("skew", [-YEAR_S, YEAR_S])
def test_a_revoked_node_stays_out(world: World, skew: int) -> None:
    a, b, out = world.spawn(3)
    meet(world, a, b, out)
    world.revoke("n3", at=a)
    world.run_for(0.5)
    assert not inside.links(out.node) and alive(a) == alive(b) == {"n1", "n2"}
    for each in (a, b, out):
        each.crash()
        each.skew(skew)
    for each in (b, out, a):
        each.restart()
    a.node.counter("n").increment()
    world.run_for(20.0)
    assert [each.node.counter("n").value for each in (a, b, out)] == [1, 1, 0]
    assert not inside.links(out.node) and alive(a) == alive(b) == {"n1", "n2"}


def test_a_relay_does_not_bring_a_revoked_node_back(world: World) -> None:
    a, relay, out = world.spawn(3)
    meet(world, a, relay, out)
    received = []

    @a.node.on_message
    async def receive(message) -> None:
        received.append(message.body)

    for each in (relay, out):
        each.inside.trust.add = lambda statements: []
    a.node.chaos_cut([out.node.id])
    world.run_for(2.0)
    world.run_in(out, out.node.send("n1", "before"))
    world.run_until(lambda: received)
    world.revoke("n3", at=a)
    out.kill()
    out.restart()  # with a higher incarnation
    world.run_until(lambda: "n1" in alive(out))
    world.run_in(out, out.node.send("n1", "after"))
    world.run_for(5.0)
    assert received == ["before"] and a.node.dropped["not_a_member"] and "n3" in alive(relay) - alive(a)


def test_records_need_the_name_of_an_invitation(world: World) -> None:
    a, b = world.spawn(2)
    meet(world, a, b)
    for key in (b.inside.identity, Identity(bytes(32), world.suite)):
        forged = record.sign(key, b.inside.mesh, name="boss", incarnation=9, left=False, addresses=(), durable=True)
        assert inside.send(b.node, a.node.id, Records([forged.raw]))
    world.run_for(1.0)
    assert [each.name for each in a.node.members()] == ["n1", "n2"]


@pytest.mark.parametrize(("which", "skew"), [(0, 0), (0, YEAR_S), (1, YEAR_S), (1, -YEAR_S)])
def test_a_certificate_ends_where_no_revocation_arrives(world: World, which: int, skew: int) -> None:
    """Also if the clock of the issuer or of the uninformed member was wrong until then."""
    issuer, b, out = nodes = [*world.spawn(role="admin"), *world.spawn(2)]
    meet(world, *nodes)
    out.skew(-YEAR_S)  # so that it does not end the link itself
    with nodes[which].skew(skew):
        world.run_for(LIFE_S)
    world.run_for(LIFE_S * (which == 0))
    with world.partition([issuer], [b, out]):
        world.revoke("n3", at=issuer)
        world.run_for(LIFE_S / 2)
        assert linked(b, out)
        world.run_for(LIFE_S)
        for _ in range(LIFE_S):
            world.run_for(0.25)
            assert not linked(b, out)
    meet(world, issuer, b)


def test_certificates_with_a_wrong_date_are_renewed_by_an_issuer_that_often_restarts(world: World) -> None:
    (issuer,), (a, b) = world.spawn(role="admin"), world.spawn(2)
    meet(world, issuer, a, b)  # a year later, the issuer would rightly refuse an invitation that it has not seen in use
    refused = events(a, PeerRefused)
    with issuer.skew(YEAR_S):
        world.run_for(LIFE_S / 4)
    for _ in range(8):
        issuer.kill()
        issuer.restart()
        world.run_for(LIFE_S / 5)
    assert linked(a, b) and not refused


@pytest.mark.parametrize("issuers", [1, 2])
def test_a_member_that_has_missed_the_revocation_of_all_issuers_returns(world: World, issuers: int) -> None:
    admins, (a, b) = world.spawn(issuers, role="admin"), world.spawn(2)
    meet(world, *world.nodes)
    with world.partition([b]):
        world.admin, statements = world.spare.replace_admins(a.inside.trust, Random(77).randbytes)
        publish(a, *statements)
        for each in admins:
            each.kill()
            world.revoke(each.name, at=a)
        world.run_for(1.5 * LIFE_S)
    meet(world, a, b)


@pytest.mark.parametrize("is_lost", [False, True])
def test_without_its_issuer_a_mesh_warns_and_recovers(world: World, is_lost: bool) -> None:
    (issuer,), (a, b) = world.spawn(role="admin"), world.spawn(2)
    warnings, refused = events(a, CertificateExpiring), events(a, PeerRefused)
    world.run_for(2 * LIFE_S)
    assert not warnings
    issuer.kill()
    world.run_until(lambda: warnings, within=LIFE_S)
    assert linked(a, b) and warnings[0].left_s > 0
    world.run_until(lambda: "expired" in [each.reason for each in refused], within=3 * LIFE_S)
    if is_lost:
        (issuer,) = world.spawn(role="admin")
    else:
        issuer.restart()
    meet(world, issuer, a, b)


@pytest.mark.parametrize("skew", [-YEAR_S, YEAR_S])
@pytest.mark.parametrize("which", [0, 1])
def test_a_wrong_clock_locks_no_member_out(world: World, which: int, skew: int) -> None:
    nodes = [*world.spawn(role="admin"), *world.spawn(2)]
    meet(world, *nodes)
    with nodes[which].skew(skew):
        world.run_for(2 * LIFE_S)
        meet(world, *nodes, within=0.1)
        nodes[1].kill()
        nodes[1].restart()
        meet(world, *nodes)
    world.run_for(LIFE_S)
    meet(world, *nodes, within=0.1)


def test_a_client_uses_its_invitation_again_until_it_is_revoked(world: World) -> None:
    (a,), (b,) = world.spawn(role="admin"), world.spawn()
    line = world.invite("script", expires=5)
    connect(world, a, line).stop()
    world.run_for(2 * LIFE_S)
    connect(world, b, line)
    assert inside.dialer(b.node).clients
    world.revoke("script", at=a)
    world.run_for(1.0)
    assert not inside.dialer(a.node).clients and not inside.dialer(b.node).clients
    for given, why in ((line, "revoked"), (None, "not invited")):
        with pytest.raises(MeshUnreachable, match=why):
            connect(world, b, given)


def test_the_keys_of_the_administrator_and_of_a_node_are_replaced(world: World) -> None:
    a, b = world.spawn(2)
    b.node.counter("n").increment()
    world.run_until(lambda: a.node.counter("n").value)
    unused = world.invite("late")
    world.admin, statements = world.spare.replace_admins(a.inside.trust, Random(77).randbytes)
    publish(a, *statements)
    with pytest.raises(NotAdmitted, match="revoked"):
        world.spawn(invite=unused, **through(b))
    (new,) = world.spawn(invite=world.invite("n2"))
    meet(world, a, b, new)
    publish(a, world.admin.revoke(b.node.id, a.inside.trust, 0, a.inside.spaces.cutoffs.of_keys))
    world.run_for(2.0)
    assert linked(a, new) and not inside.links(b.node) and new.node.counter("n").value == 1


def test_more_statements_than_a_lane_holds_reach_a_new_member(world: World) -> None:
    (a,) = world.spawn()
    publish(a, *(world.admin.sign(Withdrawal(bytes([each]) * 16, bytes(150_000))) for each in range(12)))
    (b,) = world.spawn()
    world.run_for(2.0)
    assert a.inside.trust.digest() == b.inside.trust.digest() and linked(a, b)


def test_newcomers_that_meet_each_other_first_still_join_a_mesh_that_had_a_secret(world: World) -> None:
    (old,) = world.spawn(secret="ours")
    refused = events(old, PeerRefused)
    old.pause(0.5)
    meet(world, old, *world.spawn(2, bootstrap=old.node.addresses))
    assert not refused


def test_a_newcomer_learns_the_id_from_a_member_that_dials_it(world: World) -> None:
    (old,) = world.spawn(secret="ours")
    world.run_for(5.0)
    meet(world, old, *world.spawn(), within=5.0)


@pytest.mark.slow
def test_five_nodes_change_to_invitations_without_a_lost_write(world: World) -> None:
    *nodes, former = world.spawn(6, invite=None, secret="ours")
    former.node.counter("n").increment()
    meet(world, *nodes, former)
    world.run_for(1.0)
    no_writers = [nodes[0].node.id, former.node.id]
    former.stop()
    count = 1

    def write_and_restart(node, writers, **options) -> None:
        nonlocal count
        for each in writers:
            each.node.counter("n").increment()
            count += 1
        node.stop()
        node.restart(**options)
        world.run_until(lambda: all(each.node.counter("n").value == count for each in nodes))

    for node, role in zip(nodes, ("reader", "writer", "admin", "writer", "writer"), strict=True):
        write_and_restart(node, nodes if node is nodes[0] else nodes[1:], invite=world.invite(node.name, role))
    meet(world, *nodes)
    connect(world, nodes[1], None, secret="ours")
    publish(nodes[2], world.admin.sign(Closure(nodes[2].inside.spaces.cutoffs.of_keys(no_writers))))
    former.restart()
    former.node.counter("n").increment(1000)
    world.run_for(3.0)
    assert not inside.links(former.node) and not any(inside.dialer(each.node).clients for each in nodes)
    nodes += world.spawn(3)  # they never know the secret
    meet(world, *nodes)
    for node in nodes:
        write_and_restart(node, nodes[1:], secret=None)
    (last,) = world.spawn()
    world.run_until(lambda: last.node.counter("n").value == count)


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize("flaw", ["expired", "invitation-used", "revoked", "older"])
def test_a_member_is_refused_with_a_wrong_invitation_and_stays_what_it_was(
    world: World, flaw: str, is_known: bool
) -> None:
    older, (issuer,) = world.invite("boss", "reader"), world.spawn(role="admin")
    world.run_for(1.0)
    (member,) = world.spawn(role="reader", **through(issuer))
    world.run_for(1.0)
    if not is_known:
        member.stop()
    line = older if flaw == "older" else world.invite("boss", "admin", expires=2 if flaw == "expired" else 100)
    world.run_for(0.1)
    if flaw == "revoked":
        world.revoke("boss", at=issuer)
    elif flaw == "invitation-used":
        world.spawn(invite=line)
    world.run_for(3.0)
    if is_known:
        member.stop()
    else:
        member.skew(-3)
    with pytest.raises(NotAdmitted) as refused:
        member.restart(invite=line)
    assert refused.value.reason == ("expired" if flaw == "older" else flaw)
    member.restart(invite=None)
    meet(world, issuer, member)
    assert issuer.inside.trust.names(member.node.id) == ["n2"]


@pytest.mark.parametrize("is_used", [False, True])
def test_a_new_invitation_can_be_taken_back_until_a_member_has_accepted_it(world: World, is_used: bool) -> None:
    own, (issuer,) = world.invite("n2"), world.spawn(role="admin")
    (member,) = world.spawn(invite=own, **through(issuer))
    world.run_for(1.0)
    member.stop()
    line = world.invite("hall")
    others = [issuer, *(world.spawn(invite=line) if is_used else ())]
    with world.partition(others, [member]):
        member.restart(invite=line)
        member.stop()
        member.restart(invite=None)
        assert member.node.name == "hall"
    world.run_for(20.0)
    member.stop()
    member.restart(invite=own)
    meet(world, member, *others)
    assert member.node.name == ("n2" if is_used else "hall")


def test_a_certificate_shows_that_a_new_invitation_was_used_in_time(world: World) -> None:
    (issuer,), (member, absent) = world.spawn(role="admin"), world.spawn(2)
    meet(world, issuer, member, absent)
    for each in (absent, member):
        each.stop()
    member.restart(invite=world.invite("hall", expires=2))
    world.run_for(3.0)
    issuer.stop()
    absent.restart()
    meet(world, member, absent, within=10.0)
