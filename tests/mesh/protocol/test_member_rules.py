"""Which news of members one node believes and passes on, whom it dials, and when it forgets a member."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest

from gossamer.mesh.base.messages import ProbeFor, ProbeVerdict, Records, Rumour
from gossamer.mesh.protocol import effects as fx
from gossamer.mesh.protocol.facts import MemberDown, MemberUp
from gossamer.mesh.protocol.members import ALIVE, DOWN, LEFT, MEMBERS_FEW, SUSPECT, MemberTable
from gossamer.mesh.protocol.record import decode, sign
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.mesh.protocol.swim import SwimConfig
from gossamer.transport.base import MILLISECOND
from tests.core_node import MESH
from tests.mesh.protocol.test_former_members import record
from tests.mesh.protocol.test_repair import ANN, BOB, CID, ME, Lab

PEERS = (ANN, BOB)


def news(number, incarnation, state, *, durable=False, whole=True, accuser=ANN):
    signed = record(number, incarnation, state is LEFT, durable)
    if state in (ALIVE, LEFT):
        return Records([signed.raw])
    return Rumour(signed.node, incarnation, state is DOWN, accuser.id, "timeout", signed.raw if whole else b"")


def node(number):
    return record(number, 1, False, False).node


def state_of(lab, member):
    known = lab.stack.swim.table.get(member)
    return None if known is None else known.state


def sent(effects, kind=(Records, Rumour)):
    return [(e.peer, e.message) for e in effects if isinstance(e, fx.Send) and isinstance(e.message, kind)]


def facts(effects, kind):
    return [e.fact for e in effects if isinstance(e, fx.Emit) and isinstance(e.fact, kind)]


def members_of(effects, kind):
    return {e.member for e in effects if isinstance(e, kind)}


def own_records(effects):
    read = [(peer, decode(peer, raw)) for peer, message in sent(effects, Records) for raw in message.records]
    return {peer: each for peer, each in read if each.node == ME.id}


def test_news_counts_and_is_passed_on_exactly_if_it_raises_incarnation_or_state():
    for seed in range(60):
        rng = Random(seed)
        lab = Lab({}, *PEERS)
        table = lab.stack.swim.table
        ranks = {}
        for step in range(20):
            number, state, whole = rng.randrange(3), rng.choice([ALIVE, SUSPECT, DOWN, LEFT]), rng.random() < 0.5
            rank = rng.randint(1, 2) + step // 5, state
            source, other = rng.sample(PEERS, 2)
            message = news(number, *rank, durable=number == 0, whole=whole)
            effects = lab.hear(source, message)

            was = ranks.get(number, (0, None))
            has_record = whole or state in (ALIVE, LEFT) or rank[0] == was[0]
            counts = has_record and rank > was
            if counts:
                ranks[number] = rank
            assert {n: table.get(node(n)).rank for n in range(3) if node(n) in table} == ranks
            assert sent(effects) == [(other.id, message)] * counts
            assert len(facts(effects, MemberUp)) == (counts and state is ALIVE and was[1] is not ALIVE)
            assert len(facts(effects, MemberDown)) == (counts and state >= DOWN and was[1] in (ALIVE, SUSPECT))
            present = [n for n, (_, each) in ranks.items() if each <= SUSPECT]
            assert table.size == lab.stack.overlay.size == 1 + len(present)
            suspects = {str(node(n)) for n, (_, each) in ranks.items() if each is SUSPECT}
            assert set(lab.stack.swim.explain()["suspected"]) == suspects

            twin = MemberTable(table.get(ME.id).record, 10, 0)
            for n, (incarnation, each) in ranks.items():
                if each <= SUSPECT or (each is DOWN and n == 0):  # former members are not compared
                    twin.learn(record(n, incarnation, False, n == 0), each, "", 0)
            assert table.digest() == twin.digest()


def test_tables_that_differ_in_the_state_of_a_member_with_a_disk_have_different_digests():
    digests = set()
    for state in (ALIVE, SUSPECT, DOWN, LEFT):
        lab = Lab({}, ANN)
        lab.hear(ANN, news(0, 1, state, durable=True))
        digests.add(lab.stack.swim.table.digest())
    assert len(digests) == 4


@pytest.mark.parametrize("knows_disk", [True, False])
def test_an_absent_member_is_forgotten_early_only_if_it_has_no_disk_and_a_partition_could_still_heal(knows_disk):
    lab = Lab({}, ANN, config=StackConfig(swim=SwimConfig(forget_s=12, forget_diskless_s=4, unlinked_members_max=0)))
    lab.hear(ANN, news(9, 1, ALIVE, durable=knows_disk))
    cases = dict(enumerate(product((DOWN, LEFT), (True, False))))
    for number, (_, durable) in cases.items():
        lab.hear(ANN, news(number, 1, ALIVE, durable=durable))
    lab.wait(5000, keep_alive=(ANN,))  # the time for which it was present does not count
    for number, (state, durable) in cases.items():
        lab.hear(ANN, news(number, 1, state, durable=durable))

    late = {n for n, (state, durable) in cases.items() if durable or (state is DOWN and not knows_disk)}
    for wait_ms, kept in ((3900, set(cases)), (1200, late), (6800, late), (1200, set())):
        lab.wait(wait_ms, keep_alive=(ANN,))
        assert {number for number in cases if state_of(lab, node(number)) is not None} == kept
        assert state_of(lab, node(9)) is ALIVE
    assert not members_of(lab.wait(4000, keep_alive=(ANN,)), fx.Connect) & set(map(node, cases))
    lab.hear(ANN, news(0, 1, ALIVE, durable=True))
    assert state_of(lab, node(0)) is ALIVE, "its old record is news again"


def test_a_full_table_drops_only_the_member_that_is_absent_longest_and_only_for_a_present_one():
    lab = Lab({}, *PEERS, config=StackConfig(swim=SwimConfig(members_max=4)))
    for number, state in ((0, ALIVE), (1, DOWN), (2, DOWN), (1, ALIVE), (1, DOWN)):
        lab.now += MILLISECOND
        lab.hear(ANN, news(number, 1 + (state_of(lab, node(number)) is not None), state))
    steps = ((3, DOWN, {0, 1, 2}), (4, ALIVE, {0, 1, 4}), (5, ALIVE, {0, 4, 5}), (6, ALIVE, {0, 4, 5}))
    for number, state, kept in steps:
        effects = lab.hear(ANN, news(number, 1, state))
        assert {n for n in range(7) if state_of(lab, node(n)) is not None} == kept
        assert bool(sent(effects)) == (number in kept)


def test_each_change_of_the_own_record_reaches_all_peers_with_a_higher_incarnation_and_keeps_the_rest():
    lab = Lab({}, *PEERS)
    steps = [
        (fx.Started(("me:2",)), (2, ("me:2",), "", "yes")),
        (fx.Started(("me:2",)), None),
        (fx.Announce("full"), (3, ("me:2",), "full", "yes")),
        (fx.Announce("full"), None),
        (fx.Announce("full", "no"), (4, ("me:2",), "full", "no")),
        (fx.Received(ANN.id, Rumour(ME.id, 4, False, ANN.id)), (5, ("me:2",), "full", "no")),
        (fx.Received(BOB.id, Rumour(ME.id, 4, True, ANN.id)), None),
        (fx.Received(BOB.id, Rumour(ME.id, 5, True, ANN.id)), (6, ("me:2",), "full", "no")),
        (fx.Received(BOB.id, Rumour(ME.id, 9, True, ANN.id)), None),
        (fx.Announce(""), (7, ("me:2",), "", "no")),
    ]
    for event, expected in steps:
        told = own_records(lab.do(event))
        found = {peer: (each.incarnation, each.addresses, each.status, each.keeping) for peer, each in told.items()}
        assert found == (dict.fromkeys((ANN.id, BOB.id), expected) if expected else {}), event


@pytest.mark.parametrize("incarnation", [1, 3])
@pytest.mark.parametrize("ending", ["crash", "down", "leave"])
def test_a_restarted_node_overrides_what_peers_remember_of_its_earlier_run(ending, incarnation):
    earlier = Lab({}, ANN)
    for number in range(1, incarnation):
        earlier.do(fx.Started((f"old:{number}",)))
    if ending == "leave":
        earlier.do(fx.Leave())
    old = earlier.stack.swim.table.get(ME.id).record
    lab = Lab({}, ANN)
    message = Rumour(ME.id, incarnation, True, ANN.id, "closed", old.raw) if ending == "down" else Records([old.raw])
    told = own_records(lab.hear(ANN, message))
    if (ending, incarnation) == ("crash", 1):
        assert not told, "the record is the same"
    else:
        assert (told[ANN.id].rank, told[ANN.id].addresses) == ((incarnation + 1, False), ("me:1",))


def test_a_node_that_has_left_refutes_nothing():
    lab = Lab({}, ANN)
    assert own_records(lab.do(fx.Leave()))[ANN.id].left
    assert not lab.hear(ANN, Rumour(ME.id, 1, True, ANN.id))


def time_to_down_ms(lab, number):
    began = lab.now
    while state_of(lab, node(number)) is SUSPECT and lab.now - began < 10_000 * MILLISECOND:
        lab.wait(100, keep_alive=PEERS)
    assert state_of(lab, node(number)) is DOWN
    return (lab.now - began) // MILLISECOND


def crowded():
    lab = Lab({}, *PEERS, config=StackConfig(swim=SwimConfig(unlinked_members_max=0)))
    for number in range(5):
        lab.hear(ANN, news(number, 1, ALIVE))
    return lab


def test_a_suspicion_is_shortened_only_by_distinct_accusers_of_the_current_incarnation():
    def timeout_ms(*rumours):
        lab = crowded()
        for incarnation, state, accuser in rumours:
            lab.hear(ANN, news(0, incarnation, state, accuser=accuser))
        return time_to_down_ms(lab, 0)

    ann, bob, cid = ((1, SUSPECT, each) for each in (ANN, BOB, CID))
    config = SwimConfig().suspicion
    alone = config.max_ms * config.hearsay_factor
    assert timeout_ms(ann) == timeout_ms(ann, ann, ann) == alone
    assert timeout_ms(ann, bob, cid) < timeout_ms(ann, bob) == timeout_ms(ann, bob, bob) < alone
    assert timeout_ms(ann, bob, (2, ALIVE, ANN), (2, SUSPECT, CID), ann, bob) == alone


def test_a_refuted_suspicion_leaves_the_next_one_its_whole_time():
    lab = crowded()
    lab.hear(ANN, news(0, 1, SUSPECT))
    lab.wait(3000, keep_alive=PEERS)
    lab.hear(ANN, news(0, 2, ALIVE))
    lab.wait(500, keep_alive=PEERS)
    lab.hear(ANN, news(0, 2, SUSPECT))
    assert time_to_down_ms(lab, 0) == 4000


def test_a_peer_that_is_heard_is_told_of_a_rumour_and_not_declared_down():
    lab = crowded()
    lab.do(fx.LinkUp(node(0), MILLISECOND))
    lab.do(fx.Heard(node(0)))
    rumour = news(0, 1, DOWN, whole=False)
    assert sent(lab.hear(ANN, rumour)) == [(node(0), rumour)]
    assert state_of(lab, node(0)) is ALIVE
    lab.hear(ANN, news(0, 1, SUSPECT))
    effects = []
    for _ in range(50):
        effects += lab.wait(100, keep_alive=PEERS) + lab.do(fx.Heard(node(0)))
    assert state_of(lab, node(0)) is SUSPECT
    assert {peer for peer, _ in sent(effects, Rumour)} == {node(0)}


def test_a_revoked_member_has_left_and_its_later_records_are_ignored():
    lab = crowded()
    lab.stack.swim.admit_only(lambda each: each.node != node(0))
    effects = lab.do(fx.Expel(node(0))) + lab.do(fx.Expel(ME.id))
    for state in (ALIVE, SUSPECT, DOWN):
        effects += lab.hear(ANN, news(0, 2, state))
    assert (state_of(lab, node(0)), state_of(lab, ME.id)) == (LEFT, ALIVE)
    assert not sent(effects)


def test_a_member_that_is_down_is_dialled_for_ever_and_one_that_has_left_only_after_its_return():
    lab = crowded()
    lab.hear(ANN, news(0, 1, DOWN))
    assert node(1) in members_of(lab.hear(ANN, news(1, 1, LEFT)), fx.Forget)
    for _ in range(2):
        dialled = members_of(lab.wait(4000, keep_alive=PEERS), fx.Connect)
        assert node(0) in dialled and node(1) not in dialled
    effects = lab.hear(ANN, news(1, 2, ALIVE)) + lab.wait(400, keep_alive=PEERS)
    assert node(1) in members_of(effects, fx.Connect)


def test_in_a_large_mesh_batched_records_reach_each_peer_that_lacks_them_and_precede_rumours():
    lab = Lab({}, ANN, BOB, CID)
    lab.hear(ANN, Records([record(10 + n, 1, False, False).raw for n in range(MEMBERS_FEW)]))
    lab.wait(20)
    effects = lab.hear(ANN, news(0, 1, ALIVE)) + lab.hear(BOB, news(0, 1, ALIVE)) + lab.hear(BOB, news(1, 1, ALIVE))
    effects += lab.wait(20)
    both = Records([*news(0, 1, ALIVE).records, *news(1, 1, ALIVE).records])
    assert sent(effects) == [(ANN.id, news(1, 1, ALIVE)), (CID.id, both)]

    messages = [news(0, 2, ALIVE), news(0, 2, DOWN, whole=False)]
    effects = [each for message in messages for each in lab.hear(ANN, message)] + lab.wait(20)
    assert [message for peer, message in sent(effects) if peer == CID.id] == messages


def test_a_member_that_has_moved_is_dialled_at_its_new_address_without_waiting_for_a_retry():
    lab = Lab({}, ANN)
    for incarnation, addresses in enumerate([("old:1",), ("new:1",)], 1):
        moved = sign(BOB, MESH, name="bob", incarnation=incarnation, left=False, addresses=addresses, durable=True)
        effects = lab.hear(ANN, Records([moved.raw])) + lab.wait(400, keep_alive=(ANN,))
        assert fx.Connect(BOB.id, addresses) in effects


@pytest.mark.parametrize("cause", ["closed", "left"])
def test_a_member_without_a_link_is_asked_about_again_once_the_peer_that_reached_it_is_gone(cause):
    def wait(peers):
        """Return the peers that are asked about the member within five seconds. Only Ann reaches it."""
        asked = set()
        for _ in range(50):
            effects = lab.wait(100, keep_alive=peers)
            for member in members_of(effects, fx.Connect):
                lab.do(fx.DialRefused(member, False))
            for peer, question in sent(effects, ProbeFor):
                if question.target == node(0):
                    asked.add(peer)
                    verdict = "alive" if peer == ANN.id else "unlinked"
                    lab.do(fx.Received(peer, ProbeVerdict(question.number, node(0), verdict)))
        return asked

    lab = Lab({}, *PEERS)
    lab.hear(ANN, news(0, 1, ALIVE))
    assert wait(PEERS) == {ANN.id, BOB.id}
    assert (wait(PEERS), state_of(lab, node(0))) == (set(), ALIVE)
    lab.do(fx.LinkClosed(ANN.id, cause))
    assert wait((BOB,)) == {BOB.id}
    assert state_of(lab, node(0)) is not ALIVE
