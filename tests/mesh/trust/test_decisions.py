"""Who may do what, who gets a link, and how far a log counts, decided from the statements alone."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest

from gossamer.mesh.messaging.content.guard import Guard
from gossamer.mesh.state.base.rights import OWN_ENTRIES, UNLIMITED, WriteRights
from gossamer.mesh.trust import cutoff, privacy
from gossamer.mesh.trust import statements as st
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.gate import Gate
from gossamer.mesh.trust.invite import Invite
from gossamer.mesh.trust.policy import Need, request_need, space_need
from gossamer.mesh.trust.principal import Principal
from gossamer.mesh.trust.trust import Trust
from gossamer.mesh.trust.witnesses import is_witnessed
from gossamer.transport.errors import BadCertificate, Expired, HandshakeError, InvitationUsed, Revoked
from gossamer.transport.identity import LOG_BEGINS, Identity, NodeId, Origin
from tests.core_node import QuickSuite
from tests.fake_env import FakeEnv

pytestmark = pytest.mark.pure

SUITE = QuickSuite()
LIFETIME_MS = 1000
STRANGER = NodeId(bytes(32))


class Mesh:
    """An administrator, and the statements that one node holds."""

    def __init__(self, *, had_secret: bool = False) -> None:
        self.entropy = Random(0).randbytes
        self.admin, self.spare = AdminKey.create("home", self.entropy, SUITE, LIFETIME_MS)
        self.trust = Trust(self.admin.charter, SUITE, had_secret=had_secret)
        self.guard = Guard(FakeEnv(), STRANGER, self.trust, repr)
        self.rights = WriteRights(self.trust, max)

    def invite(self, name: str, role: st.Role = "writer", at_ms: int = 0, **options: int) -> Invite:
        return self.admin.invite(name, role, at_ms, self.entropy, **options)

    def key(self) -> Identity:
        return Identity(self.entropy(32), SUITE)

    def join(self, name: str, role: st.Role = "writer", invite: Invite | None = None) -> Identity:
        key = self.key()
        self.trust.add((invite or self.invite(name, role)).accept(key, 0))
        return key

    def sign(self, statement: st.Statement) -> bytes:
        self.trust.add([raw := self.admin.sign(statement)])
        return st.parse(raw).id

    def revoke(self, member: str | NodeId, cut: bytes = b"", at_ms: int = 1) -> None:
        self.trust.add([self.admin.revoke(member, self.trust, at_ms, lambda _: cut)])

    def refusal(self, me: Identity, peer: Identity, shown: list[bytes], now_ms: int = 0, **options: object) -> object:
        """Return the class of the error with which ``me`` refuses a peer that holds the statements ``shown``."""
        theirs = Trust(self.admin.charter, SUITE)
        theirs.add(shown)
        credential = Gate(peer, theirs, theirs.id, int).credential()
        gate = Gate(me, self.trust, theirs.id, lambda: now_ms, **options)
        try:
            gate.check(peer.id, credential, dialed=False, is_for_client=False)
        except HandshakeError as error:
            return type(error)
        return None


# Rights


@pytest.mark.parametrize("seed", range(6))
def test_rights_follow_from_roles_grants_withdrawals_privacy_and_revocations(seed: int) -> None:
    rng, mesh = Random(seed), Mesh(had_secret=seed % 2 == 1)
    trust, guard, insiders = mesh.trust, mesh.guard, privacy.Insiders(mesh.trust)
    keys = {role: mesh.join(role, role).id for role in st.ROLES} | {"stranger": STRANGER}
    grants: dict[bytes, st.Grant] = {}
    private, revoked, is_mixed = set(), set(), seed % 2 == 1

    def has_grant(who: str, kind: str, name: str, access: str) -> bool:
        own = [each for each in grants.values() if (each.name, each.kind) == (who, kind)]
        return any(each.pattern in (name, "*") and access in (each.access, "read") for each in own)

    def may(who: str, need: Need) -> bool:
        if who in revoked or who == "admin":
            return who not in revoked
        if need.kind is None:
            return need.role != "admin" and (is_mixed or who in ("writer", need.role))
        namespace = need.name if need.kind == "namespace" else need.namespace
        if namespace not in private:
            if is_mixed or who == "writer" or (who == "reader" and need.access == "read"):
                return True
        elif not has_grant(who, "namespace", namespace, "read"):
            return False
        by_namespace = namespace is not None and has_grant(who, "namespace", namespace, need.access)
        return by_namespace or has_grant(who, need.kind, need.name, need.access)

    needs = [Need(None, "act", role=role) for role in st.ROLES]
    for namespace, access in product(("hr", "it"), ("read", "write")):
        needs += [Need("namespace", namespace, None, access), Need("topic", "news", namespace, access)]
        needs += [Need("space", "notes", namespace, access), Need("space", "notes", None, access)]
    for now in range(1, 25):
        who = rng.choice(["reader", "writer"])
        if now in (4, 14):
            private.add(namespace := "hr" if now == 4 else "it")
            mesh.sign(st.Privacy(namespace))
        elif now == 8:
            is_mixed = False
            mesh.sign(st.Closure(b""))
        elif now > 21:
            revoked.add(who := st.ROLES[(now + seed) % 3])
            mesh.revoke(who)
        elif grants and rng.random() < 0.35:
            id, named = rng.choice([*grants.items()])
            is_all = rng.random() < 0.3
            mesh.sign(st.Withdrawal(id, b"", trust.next_grant_ms(named.name, 0), is_all))
            for id, each in [*grants.items()]:
                if each.name == named.name and (is_all or (each.kind, each.pattern) == (named.kind, named.pattern)):
                    del grants[id]
        else:
            kind = rng.choice(["namespace", "namespace", "space", "topic"])
            pattern = rng.choice(["*", "hr", "it"] if kind == "namespace" else ["*", "notes", "news"])
            grant = st.Grant(who, kind, pattern, rng.choice(["read", "write"]), trust.next_grant_ms(who, 0))
            grants[mesh.sign(grant)] = grant
        for who, key in keys.items():
            assert [need for need in needs if guard.allows(key, need) != may(who, need)] == [], (now, who)
            is_keeper = who in ("writer", "admin") and who not in revoked
            assert privacy.may_keep(trust, key, None) == (is_keeper or (who == "stranger" and is_mixed))
            assert privacy.may_write(trust, key, None) == may(who, Need(None, "write"))
            for namespace in private:
                assert (key in insiders.of(namespace)) == may(who, Need("namespace", namespace, access="read"))
                assert privacy.may_write(trust, key, namespace) == (
                    is_keeper and may(who, Need("namespace", namespace))
                )


def test_each_request_and_topic_needs_the_right_for_its_namespace() -> None:
    mesh = Mesh()
    keys = {role: mesh.join(role, role).id for role in st.ROLES} | {"guest": mesh.join("guest", "reader").id}
    mesh.guard.topic("hr.eu.pay")  # before the change
    for statement in (
        st.Privacy("hr"),
        st.Privacy("hr.eu"),
        st.Grant("guest", "namespace", "hr", "read", 0),
        st.Grant("writer", "namespace", "hr.eu", "write", 0),
        st.Grant("reader", "space", "*", "write", 0),
        st.Grant("reader", "capability", "ping", "write", 0),
    ):
        mesh.sign(statement)
    for need, allowed in (
        (request_need("mesh/compact"), ""),
        (request_need("mesh/heads"), "reader writer guest"),
        (request_need("mesh/other"), "writer"),
        (request_need("mesh/heads@hr"), "guest"),
        (request_need("mesh/other@hr"), ""),
        (request_need("it/agent/ping"), "reader writer"),
        (request_need("hr/agent/ping"), ""),
        (request_need(""), "writer"),
        (mesh.guard.topic("hr.pay"), ""),
        (mesh.guard.topic("hr.eu.pay"), "writer"),
        (mesh.guard.topic("hrm.pay"), "writer"),
        (space_need("hr"), "reader writer"),
        (space_need("hr/pay", "read"), "guest"),
        *((space_need(own), "writer") for own in ("groups", "gossamer.decisions", "mesh.tasks", "it/mesh.tasks")),
    ):
        assert {who for who, key in keys.items() if mesh.guard.allows(key, need)} == {"admin", *allowed.split()}, need


def test_a_member_lends_no_higher_role_than_its_own_and_a_revoked_name_has_none() -> None:
    mesh = Mesh()
    reader, writer, admin = (mesh.join(role, role).id for role in st.ROLES)
    assert mesh.guard.principal(writer, admin) == Principal("admin", "writer", "writer")
    assert mesh.guard.principal(admin, "unknown") == Principal("unknown", "reader", "admin")
    assert mesh.guard.principal(reader, admin) == Principal("reader", "reader")
    assert mesh.guard.allows("admin", space_need("notes"))
    mesh.revoke("admin")
    assert not mesh.guard.allows("admin", space_need("notes", "read")) and not mesh.trust.issuers


def test_a_revocation_ends_earlier_invitations_that_it_has_not_seen_and_no_others() -> None:
    mesh = Mesh()
    invites = [mesh.invite("ann", at_ms=4), mesh.invite("ann", at_ms=5), mesh.invite("bob", at_ms=4)]
    mesh.revoke("ann", at_ms=5)
    shared = mesh.invite("web", replicas=3)
    keys = [mesh.join("", invite=invite).id for invite in (*invites, shared, shared)]
    mesh.revoke(keys[3])
    mesh.trust.add([mesh.admin.revoke_unused(name, mesh.trust, 9) for name in ("web", "bob")])
    keys.append(mesh.join("", invite=shared).id)
    assert [mesh.trust.is_member(key) for key in keys] == [False, True, True, False, True, False]


def test_a_revoked_key_does_not_return_with_a_new_invitation() -> None:
    mesh = Mesh()
    key = mesh.join("ann", "reader")
    mesh.revoke("ann")
    mesh.trust.add(mesh.invite("bob", "admin", 5).accept(key, 5))
    assert not mesh.trust.is_member(key.id)


# Links


def test_a_link_needs_an_invitation_that_is_unused_in_time_and_neither_revoked_nor_void() -> None:
    mesh = Mesh()
    me, peer = mesh.join("me"), mesh.key()
    invite = mesh.invite("ann", valid_ms=100)
    shown = invite.accept(peer, 0)
    assert [mesh.refusal(me, peer, shown, now) for now in (100, 101)] == [None, Expired]
    assert mesh.refusal(me, invite.ticket, invite.accept(invite.ticket, 0)) is BadCertificate  # a client as a node
    first = mesh.join("", invite=invite)
    assert mesh.refusal(me, peer, shown) is InvitationUsed
    assert mesh.refusal(me, first, mesh.trust.chain(first.id), 101) is None
    unseen = mesh.invite("bob").accept(peer, 0)
    mesh.revoke("bob")
    assert mesh.refusal(me, peer, unseen) is Revoked
    unseen = mesh.invite("eve").accept(peer, 0)
    mesh.trust.add(mesh.spare.replace_admins(mesh.trust, mesh.entropy)[1])
    assert mesh.refusal(me, peer, unseen) is Revoked


def test_a_certificate_ends_by_its_date_or_its_age_and_only_a_valid_issuer_renews_it() -> None:
    mesh = Mesh()
    me, peer, issuer, former = mesh.join("me"), mesh.join("ann"), mesh.join("one", "admin"), mesh.join("two", "admin")
    held = mesh.trust.statements()
    mesh.revoke("two")

    def renewal(signer: Identity) -> bytes:
        return st.sign(signer, mesh.trust.id, st.Certificate(peer.id, 5000, mesh.trust.invitee(peer.id).ticket))

    assert [mesh.refusal(me, peer, held, now) for now in (LIFETIME_MS, LIFETIME_MS + 1)] == [None, Expired]
    assert mesh.refusal(issuer, peer, held, 2000) is None
    assert [mesh.refusal(me, peer, [*held, renewal(issuer)], now) for now in (5000, 5001)] == [None, Expired]
    mesh.trust.add([renewal(former)])
    assert mesh.refusal(me, peer, [*held, renewal(former)], 2000) is Expired
    mesh.trust.add([renewal(issuer)])
    shown = [*held, renewal(issuer)]
    ages = (LIFETIME_MS, LIFETIME_MS + 1)
    assert [mesh.refusal(me, peer, shown, 2000, age_ms=lambda _, age=age: age) for age in ages] == [None, Expired]


def test_witnesses_count_only_in_an_unbroken_chain_to_another_valid_member() -> None:
    mesh = Mesh()
    known, revoked, between, late = mesh.join("known"), mesh.join("revoked"), mesh.key(), mesh.key()
    ticket = mesh.key().id
    mesh.revoke("revoked")

    def witness(signer: Identity, subject: Identity, ticket: bytes = ticket, charter: bytes = mesh.trust.id) -> bytes:
        return st.sign(signer, charter, st.Witness(subject.id, ticket, 0))

    assert is_witnessed(mesh.trust, late.id, ticket, [witness(between, late), witness(known, between)])
    for subject, chain in (
        (late, [witness(between, late)]),
        (late, [witness(known, between)]),
        (late, [witness(revoked, late)]),
        (late, [witness(known, late, ticket=STRANGER)]),
        (late, [witness(known, late, charter=bytes(16))]),
        (known, [witness(between, known), witness(known, between)]),
    ):
        assert not is_witnessed(mesh.trust, subject.id, ticket, chain)


# Logs


def log_of(key: Identity, prefix: bytes = LOG_BEGINS) -> Origin:
    return Origin.of(key.id, prefix.ljust(8, b"\0"))


def cut(log: Origin, seq: int, space: str = "notes") -> bytes:
    return cutoff.pack([log.node], [(space, log, seq)])


def test_a_log_ends_at_the_lowest_cutoff_that_names_its_writer() -> None:
    mesh = Mesh()
    writer, reader = mesh.join("ann"), mesh.join("bob", "reader")
    log, own = log_of(writer), log_of(reader, OWN_ENTRIES)
    assert [mesh.rights.limit("notes", each) for each in (log, log_of(reader), own)] == [UNLIMITED, 0, 0]
    assert mesh.rights.limit("groups", own) == UNLIMITED
    for signed, limit in ((cut(log, 7), 7), (cut(log, 9), 7), (cut(own, 1), 7), (cut(log, 5), 5)):
        mesh.revoke("ann", signed)
        assert (mesh.rights.limit("notes", log), mesh.rights.limit("other", log)) == (limit, 0)
    assert mesh.rights.log_prefixes(writer.id, "notes") == []
    merged = [cutoff.pack([log.node], [("notes", log, seq)], [cut(log, 5)]) for seq in (3, 8)]
    assert [cutoff.position([each], "notes", log) for each in merged] == [5, 8]


@pytest.mark.parametrize(("other_at_ms", "limit"), [(4, UNLIMITED), (5, 7)])
def test_a_log_ends_with_its_grant_unless_an_earlier_one_covers_the_space(other_at_ms: int, limit: int) -> None:
    mesh = Mesh()
    key = mesh.join("ann", "reader")
    grant = mesh.sign(st.Grant("ann", "space", "notes", "write", 1))
    log = log_of(key, *mesh.rights.log_prefixes(key.id, "notes"))
    assert (mesh.rights.limit("notes", log), mesh.rights.limit("other", log)) == (UNLIMITED, 0)
    mesh.sign(st.Grant("ann", "space", "n*", "read", 2))
    mesh.sign(st.Withdrawal(grant, cut(log, 7), 5))
    assert (mesh.rights.limit("notes", log), mesh.rights.log_prefixes(key.id, "notes")) == (7, [])
    assert not mesh.rights.vouches(key.id, "notes") and mesh.rights.may_have_written(key.id, "notes")
    mesh.sign(st.Grant("ann", "space", "*", "write", other_at_ms))
    assert mesh.rights.limit("notes", log) == limit


@pytest.mark.parametrize("role", ["reader", "writer"])
def test_a_log_ends_when_its_namespace_becomes_private_and_a_later_one_with_either_grant(role: st.Role) -> None:
    mesh = Mesh()
    key = mesh.join("ann", role)
    mesh.sign(st.Grant("ann", "space", "*", "write", 1))
    before = log_of(key, *mesh.rights.log_prefixes(key.id, "hr/pay"))
    mesh.sign(st.Privacy("hr", cut(before, 3, "hr/pay")))
    assert mesh.rights.log_prefixes(key.id, "hr/pay") == [] and mesh.rights.read_denial(key.id, "hr/pay")
    inside = mesh.sign(st.Grant("ann", "namespace", "hr", "read", 2))
    after = log_of(key, *mesh.rights.log_prefixes(key.id, "hr/pay"))
    assert [mesh.rights.limit("hr/pay", log) for log in (before, after)] == [3, UNLIMITED]
    mesh.sign(st.Withdrawal(inside, cut(after, 7, "hr/pay"), 3))
    assert [mesh.rights.limit("hr/pay", log) for log in (before, after)] == [3, 7]


def test_the_log_of_a_key_without_an_invitation_ends_with_the_former_secret() -> None:
    mesh = Mesh(had_secret=True)
    log = log_of(mesh.key())
    assert mesh.rights.limit("notes", log) == UNLIMITED
    mesh.sign(st.Closure(cut(log, 4)))
    assert mesh.rights.limit("notes", log) == 4
