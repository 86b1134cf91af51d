"""Which writes to shared state count in a mesh by invitation."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from random import Random

import pytest

from bench.rights import measure
from gossamer import AccessDenied, Dropped, WritesLost, WritesRefused, WritesUndone
from gossamer.crdt import Document
from gossamer.crdt.engine.dropped import detach
from gossamer.mesh.control.requests.trust_requests import Cut
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.state.base.rights import UNLIMITED, WriteRights
from gossamer.mesh.trust import cutoff
from gossamer.mesh.trust.statements import Closure, Grant, Privacy, Revocation, Withdrawal, parse
from gossamer.mesh.trust.trust import Trust
from gossamer.sim import World
from gossamer.sim.chaos.byzantine import corrupt
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.transport.base import ignore
from gossamer.transport.identity import NodeId, Origin
from tests.fuzz.trust import ADMIN, HALL, MEMBERS
from tests.laws import require_same
from tests.sim.scenarios import find
from tests.sim.scenarios.retired import TENDING, hear
from tests.sim.scenarios.rights import agree, grant, invited, publish, withdraw
from tests.strategies import random_steps, run, wire


@pytest.fixture(params=[0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 10))])
def seed(request: pytest.FixtureRequest) -> int:
    return request.param


@pytest.fixture
def world(seed: int) -> Iterator[World]:
    with World(seed) as made:
        yield made


def met(world: World, **roles):
    nodes = invited(world, **roles)
    world.run_until(everybody_sees_everybody, within=30.0)
    return nodes


def count(world: World, node, times: int = 1, amount: int = 1) -> None:
    for _ in range(times):
        node.node.counter("n").increment(amount)
        world.run_for(0.2)


def counts(*nodes) -> set[int]:
    return {each.node.counter("n").value for each in nodes}


def test_a_write_without_the_right_raises_and_changes_nothing(world: World) -> None:
    a, reader = met(world, a="writer", reader="reader")
    a.node.group("cooks").join()
    count(world, a)
    node, space = reader.node, reader.node.space()

    def transaction() -> None:
        with space.transaction():
            space.text("t").append("x")

    for write in (
        node.counter("n").increment,
        transaction,
        lambda: space.delete("n"),
        lambda: world.run_in(reader, node.drop_space("main")),
    ):
        with pytest.raises(AccessDenied, match="grant give reader --space main"):
            write()
    assert space.digest() == a.node.space().digest()
    node.group("cooks").join()
    grant(world, reader, "ma*", at=reader)
    count(world, reader)
    world.run_until(lambda: counts(a) == {2} and len(a.node.group("cooks").members()) == 2)
    with pytest.raises(AccessDenied):
        node.space("other").flag("f").enable()


def test_a_grant_for_all_spaces_leaves_out_those_of_the_mesh(world: World) -> None:
    a, reader = met(world, a="writer", reader="reader")
    node, granted = reader.node, grant(world, reader, "*", at=reader)
    a.node.group("cooks").join()
    count(world, reader)
    for write in (
        lambda: node.retire(a.node.id),
        lambda: world.run_in(reader, node.drop_space("main")),
        lambda: node.space("groups").set("cooks").discard(bytes(a.node.id)),
        lambda: node.space("mesh.quotas").counter("n").increment(),
    ):
        with pytest.raises(AccessDenied, match="invite reader --role writer"):
            write()
    node.group("cooks").join()
    world.run_until(lambda: counts(a, reader) == {1} and len(a.node.group("cooks").members()) == 2)
    rights, log = (
        WriteRights(a.inside.trust, ignore),
        Origin.of(node.id, granted[:4] + bytes(4)),
    )  # as altered code names it
    titles = ("main", "team/groups", "gossamer.decisions", "groups", "mesh.voters", "hr/mesh.agents")
    assert [each for each in titles if rights.limit(each, log)] == ["main", "team/groups"]


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(20))
def test_readers_with_altered_code_change_nothing(seed: int) -> None:
    find("dishonest-readers")(seed)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(500))
def test_rights_end_alike_under_cuts_crashes_and_wrong_clocks(seed: int) -> None:
    find("revocations")(seed)


def test_an_old_log_or_a_backup_brings_no_right_back(world: World) -> None:
    a, guest = met(world, a="writer", guest="reader")
    granted = grant(world, guest, "main", at=guest)
    count(world, guest, 2)
    backup, refused = guest.machine.disk.copy(), hear(a, WritesRefused)
    withdraw(world, guest, granted, at=a)
    guest.stop()
    guest.machine.disk.restore(backup)
    with world.partition([a], [guest]):
        guest.restart()
        corrupt(world, guest, "overstep")
        count(world, guest, 3, 1000)
    world.run_until(lambda: refused, within=60.0)
    count(world, guest, 3, 1000)
    assert counts(a) == {2}
    grant(world, guest, "main", at=a)
    world.run_for(10.0)
    assert counts(a) == {2}


def test_writes_beyond_a_withdrawal_are_reported_and_returned(world: World) -> None:
    a, b, guest = nodes = met(world, a="writer", b="writer", guest="reader")
    granted = grant(world, guest, "main", at=guest)
    count(world, guest, 2)
    undone, lost = hear(b, WritesRefused), hear(guest, WritesLost)
    with world.partition([a], [b, guest]):
        withdraw(world, guest, granted, at=a)
        count(world, guest, 1, 1000)
        count(world, b, 1, 10)
        assert counts(b) == {1012}
    agree(world, nodes)
    world.run_for(0.5)
    assert counts(*nodes) == {12} and undone and lost
    assert [each.fields for each in guest.node.space().rejected_writes()] == [{"amount": 1000}]


@pytest.mark.parametrize("waiting", [0, 2])
def test_confirm_raises_for_writes_that_were_undone(world: World, waiting: int) -> None:
    a, guest = met(world, a="writer", guest="reader")
    granted, space = grant(world, guest, "main", at=guest), guest.node.space()
    count(world, guest)

    async def begin() -> list[asyncio.Task[None]]:
        return [asyncio.create_task(space.confirm("all", timeout=None)) for _ in range(waiting)]

    with world.partition([a], [guest]):
        count(world, guest, 1, 1000)
        calls = world.run_in(guest, begin())
        withdraw(world, guest, granted, at=a)
    world.run_until(lambda: counts(guest) == {1}, within=60.0)
    world.run_for(0.1)
    assert [type(each.exception()) for each in calls] == [WritesUndone] * waiting
    if not waiting:
        with pytest.raises(WritesUndone, match="rejected_writes"):
            world.run_in(guest, space.confirm("all"))
    world.run_in(guest, space.confirm("all"))


@pytest.mark.parametrize("is_known", [True, False])
def test_a_write_stays_while_another_grant_covers_it(world: World, is_known: bool) -> None:
    a, guest = nodes = met(world, a="writer", guest="reader")
    granted = grant(world, guest, "main", at=guest)
    count(world, guest)
    if is_known:
        grant(world, guest, "ma*", at=a)
    with world.partition([a], [guest]):
        if not is_known:
            grant(world, guest, "ma*", at=guest)
        count(world, guest, 1, 10)
        withdraw(world, guest, granted, at=a)
        world.run_for(5.0)
    agree(world, nodes)
    count(world, guest, 1, 100)
    assert counts(*nodes) == {111} and not guest.node.space().rejected_writes()


@pytest.mark.parametrize(
    ("others", "is_private", "limit"),
    [  # kind, pattern, given at, withdrawn at; the log's own grant is withdrawn at 20, and each cut is at its date
        ([("space", "*", 19, None)], False, UNLIMITED),
        ([("space", "*", 20, None)], False, 20),
        ([("space", "other", 5, None)], False, 20),
        ([("space", "*", 5, 15)], False, 20),
        ([("space", "*", 5, 30), ("space", "hr/*", 25, 40), ("space", "hr/p", 40, None)], False, 40),
        ([("space", "*", 5, None), ("namespace", "hr", 25, None)], True, 20),
        ([("namespace", "h*", 5, 30)], True, 30),
    ],
)
def test_a_log_ends_at_the_first_gap_between_grants_in_any_order(others, is_private: bool, limit: int) -> None:
    own, *_ = grants = [("namespace", "hr", 10, 20), *others]
    ids = {each: parse(ADMIN.sign(Grant("hall", *each[:2], "write", each[2]))) for each in grants}
    log = Origin.of(HALL.id, ids[own].id[:4] + bytes(4))
    statements = [each.raw for each in ids.values()] + [ADMIN.sign(Privacy("hr"))] * is_private
    for (*_, end), given in ids.items():
        if end is not None:
            statements.append(ADMIN.sign(Withdrawal(given.id, cutoff.pack([HALL.id], [("hr/p", log, end)]), end)))
    for seed in range(3):
        (trust := Trust(ADMIN.charter)).add(MEMBERS)
        rights = WriteRights(trust, ignore)
        for each in Random(seed).sample(statements, len(statements)):
            trust.add([each])
            found = rights.limit("hr/p", log)
        assert found == limit


def test_a_change_of_name_keeps_what_was_written_under_a_grant(world: World) -> None:
    a, guest = nodes = met(world, a="writer", guest="reader")
    granted = grant(world, guest, "main", at=guest)
    count(world, guest, 2)
    guest.stop()
    guest.restart(invite=world.invite("visitor", "reader"))
    agree(world, nodes)
    assert a.inside.trust.invitee(guest.node.id).name == "visitor" and counts(*nodes) == {2}
    with pytest.raises(AccessDenied, match="grant give visitor"):
        count(world, guest)
    publish(world, a, lambda: Withdrawal(granted, a.inside.spaces.cutoffs.of_keys(a.inside.trust.keys("guest"))))
    agree(world, nodes)
    (log,) = map(Origin.parse, a.node.space().clock)
    assert counts(*nodes) == {2} and WriteRights(a.inside.trust, ignore).limit("main", log) == 2


def test_a_flush_that_a_withdrawal_overtakes_names_the_grant(world: World) -> None:
    (guest,) = met(world, guest="reader")
    granted = grant(world, guest, "main", at=guest)

    async def write() -> None:
        guest.node.counter("n").increment()
        asyncio.get_running_loop().call_soon(guest.inside.trust.add, [world.admin.sign(Withdrawal(granted, b""))])
        await guest.node.space().flush()

    with pytest.raises(AccessDenied):
        world.run_in(guest, write())
    assert counts(guest) == {0}


def test_a_drop_and_a_retirement_after_the_revocation_are_undone(world: World) -> None:
    a, b, thief = met(world, a="writer", b="writer", thief="writer")
    a.node.space("jobs").flag("f").enable()
    count(world, a)
    with world.partition([a], [b, thief]):
        world.revoke("thief", at=a)
        thief.node.retire(a.node.id)
        world.run_in(thief, thief.node.drop_space("main"))
        count(world, thief, 2, 1000)
        assert counts(b) == {2000} and b.node.space("jobs").retired
    agree(world, [a, b])
    assert counts(a, b) == {1} and not b.node.space("jobs").retired and not b.inside.spaces.is_retired(a.node.id)


def test_what_an_uninformed_writer_has_compacted_stays_on_all_members(world: World) -> None:
    a, b, thief = met(world, a="writer", b="writer", thief="writer")
    with world.partition([a], [b, thief]):
        world.revoke("thief", at=a)
        thief.node.retire(a.node.id)
        count(world, thief, 50)
        count(world, b, 1, 1000)
    agree(world, [a, b])
    assert 1000 < min(counts(a, b)) <= 1050


def test_an_uninformed_reader_fetches_again_what_it_has_compacted(world: World) -> None:
    a, reader, thief = met(world, a="writer", reader="reader", thief="writer")
    count(world, a, 2)
    with world.partition([a], [reader, thief]):
        world.revoke("thief", at=a)
        thief.node.retire(a.node.id)
        count(world, thief, 50, 1000)
    agree(world, [a, reader])
    reader.stop()
    reader.restart()
    assert counts(a, reader) == {2}


def test_a_newcomer_waits_for_the_snapshot_of_a_writer(world: World) -> None:
    a, reader = met(world, a="writer", reader="reader")
    count(world, a, 20)
    a.stop()
    (late,) = invited(world, late="reader")
    dropped = hear(late, Dropped)
    world.run_until(lambda: any(each.reason == "snapshot_of_reader" for each in dropped), within=90.0)
    assert counts(late) == {0}
    a.restart()
    world.run_until(lambda: counts(reader, late) == {20}, within=60.0)


def test_readers_and_revoked_members_hold_up_no_clean_up(world: World) -> None:
    a, reader, thief = met(world, a="writer", reader="reader", thief="writer")
    thief.node.text("t").append("gone")
    a.node.counter("n").increment()
    world.run_for(0.5)
    world.revoke("thief", at=a)
    a.node.space().delete("n")
    world.run_in(a, a.node.space().confirm("all"))
    assert "n" in reader.node.space().stats()["keys"]
    world.run_until(lambda: "n" not in reader.node.space().stats()["keys"], within=60.0)


def test_a_reader_gives_up_what_lies_beyond_a_retirement(world: World) -> None:
    a, reader, lost = met(world, a="writer", reader="reader", lost="writer")
    count(world, lost)
    with world.partition([a], [reader, lost]):
        count(world, lost)
        lost.stop()
        a.node.retire(lost.node.id)
    agree(world, [a, reader])
    assert counts(reader) == {1}


def test_a_node_that_has_just_started_makes_a_cut_that_undoes_nothing(world: World) -> None:
    a, b, hall = met(world, a="reader", b="writer", hall="writer")
    a.stop()
    count(world, hall, 3)
    hall.stop()
    with world.latency(0.05):
        a.restart()
        assert counts(a) == {0}
        made = world.run_in(a, Cut([hall.node.id]).answer(a.node))
    assert [cutoff.position([made], "main", Origin.parse(actor)) for actor in b.node.space().clock] == [3]


def test_a_cut_needs_a_holder_of_each_partial_space(world: World) -> None:
    a, b, hall = met(world, a="reader", b="writer", hall="writer")
    hall.node.space("orders", replicas=2).counter("n").increment()
    world.run_for(3.0)
    keys = [hall.node.id]
    with world.partition([a], [b]), world.partition([hall], [b]), pytest.raises(NotSo, match=r"orders.*undone: b"):
        world.run_in(a, Cut(keys).answer(a.node))
    world.run_until(everybody_sees_everybody, within=30.0)
    # Gossip can tell that b is alive before the link is back, over which b has to answer.
    world.run_until(lambda: all(member.rtt_ms is not None for member in a.node.members()), within=30.0)
    made = world.run_in(a, Cut(keys).answer(a.node))
    publish(world, a, lambda: Revocation("hall", 1 << 45, (), made))
    world.run_for(1.0)
    assert b.inside.trust.is_revoked(keys[0])
    world.run_in(a, (orders := a.node.space("orders", replicas=2)).ready())
    assert orders.value == {"n": 1}


def test_a_reader_makes_no_space_partial(world: World) -> None:
    *writers, reader = met(world, a="writer", b="writer", reader="reader")
    reader.node.space("main", replicas=1)
    reader.node.space("mesh.audiences").register(f"{reader.node.id} holds main").set([1, True, True])
    world.run_for(1.0)
    count(world, writers[0])
    assert counts(reader) == {1} and not any(each.inside.spaces.holders.holdings for each in writers)


def test_writes_from_the_time_of_the_secret_stay_when_their_author_becomes_a_reader(world: World) -> None:
    a, b = nodes = world.spawn(2, secret="ours", config=TENDING)
    b.node.group("cooks").join()
    count(world, b, 3)
    for each, role in ((a, "writer"), (b, "reader")):
        each.stop()
        each.restart(invite=world.invite(each.name, role))
    agree(world, nodes)
    publish(world, a, lambda: Closure(a.inside.spaces.cutoffs.of_keys([b.node.id])))
    b.node.group("guests").join()
    with corrupt(world, b, "overstep"):
        count(world, b, 1, 1000)
        (late,) = world.spawn(names=["late"], invite=world.invite("late"), bootstrap=a.node.addresses)
        world.run_until(lambda: all(late.node.group(name).members() for name in ("cooks", "guests")), within=30.0)
        agree(world, [a, late])
    assert counts(a, late) == {3}


@pytest.mark.parametrize(("role", "total"), [("writer", 11), ("reader", 1)])
def test_writes_after_the_end_of_the_secret_count_once_their_author_is_a_writer(world: World, role, total) -> None:
    a, late = nodes = world.spawn(2, secret="ours")
    a.stop()
    a.restart(invite=world.invite(a.name))
    count(world, late)
    world.run_until(lambda: counts(a) == {1}, within=30.0)
    publish(world, a, lambda: Closure(a.inside.spaces.cutoffs.of_keys([late.node.id])))
    count(world, late, 1, 10)
    world.run_for(5.0)
    assert counts(a) == {1}
    late.stop()
    late.restart(invite=world.invite(late.name, role))
    world.run_until(lambda: counts(*nodes) == {total}, within=60.0)


def test_the_lowest_cut_counts_among_those_that_name_the_key() -> None:
    key, other = NodeId(b"k" * 32), NodeId(b"o" * 32)
    log = Origin.of(key, bytes(8))
    cuts = [cutoff.pack([key], [("main", log, seq)]) for seq in (7, 5)] + [cutoff.pack([other], []), b"", b"\xc1"]
    assert cutoff.position(cuts, "main", log) == cutoff.position(cuts[::-1], "main", log) == 5
    assert cutoff.position(cuts, "other", log) == cutoff.position(cuts[2:], "main", log) == 0


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(300), marks=pytest.mark.soak)])
def test_what_was_built_on_undone_writes_is_the_same_in_every_order(seeds: range) -> None:
    for rng in map(Random, seeds):
        history = run(random_steps(rng, 80, 3))
        first, docs = rng.choice(history.changes), [Document("one"), Document("two")]
        closer = Document("closer")
        closer.apply(wire(history.changes))
        closer.retire(first.actor)
        changes = wire([each for each in closer.changes_since({}) if each.actor != first.actor or each.seq < first.seq])
        for change in changes:
            detach(change, {first.actor: first.seq})
        for doc in docs:
            doc.apply(rng.sample(changes, len(changes)))
            assert not doc.stats()["waiting"]
        require_same([*docs, Document.load(docs[0].snapshot(), actor="late")])


@pytest.mark.slow
def test_the_bench_runs() -> None:
    assert [len(line.rounds) for line in asyncio.run(measure(2))] == [2] * 5
