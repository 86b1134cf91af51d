"""The work of joining a mesh must not grow or repeat because its nodes are slow. All times are virtual."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.messages import Listen, ProbeFor, ProbeVerdict, Records, Rumour
from gossamer.mesh.protocol import effects as fx
from gossamer.mesh.protocol.members import MEMBERS_FEW
from gossamer.mesh.protocol.record import sign
from gossamer.mesh.protocol.stack import Stack, StackConfig
from gossamer.sim import World
from gossamer.transport.base import MILLISECOND, SECOND, Hint
from gossamer.transport.config import DialerConfig
from gossamer.transport.discovery.lan_multicast_core import RESPONDERS
from gossamer.transport.discovery.mdns_core import MdnsCore, MdnsMessage
from gossamer.transport.identity import Identity
from gossamer.transport.timeouts import STEPS, Countdown
from tests import inside
from tests.core_node import MESH, QuickSuite
from tests.fake_env import FakeEnv
from tests.mesh.test_firewalls import sell
from tests.transport.discovery import announcement
from tests.transport.memory_network import Net, Node

OTHERS = [Identity(bytes([number]) * 32, QuickSuite()) for number in range(1, 200)]
KNOWN = MEMBERS_FEW + 8


def record(identity, incarnation=1):
    return sign(identity, MESH, name="n", incarnation=incarnation, left=False, addresses=("h:1",), durable=False).raw


class Member:
    """The protocols of one member, whose neighbours are alive, and whose dials never end."""

    def __init__(self, *, links, known=KNOWN, seed=0, is_busy=False, are_dials_accepted=True):
        self.env = FakeEnv(seed)
        self.effects = []
        self.timers = {}
        self.is_busy = is_busy
        self.peers = [other.id for other in OTHERS[:links]]
        self.stack = Stack(
            Identity(bytes(32), QuickSuite()),
            MESH,
            StackConfig(),
            Random(seed),
            name="me",
            is_connecting=lambda member: are_dials_accepted and member in self.dialled(),
        )
        self.feed(fx.Started(("me:1",)))
        for peer in self.peers:
            self.feed(fx.LinkUp(peer, MILLISECOND))
        self.receive(Records([*map(record, OTHERS[:known])]))

    def feed(self, event):
        for effect in self.stack.handle(event, self.env.mono()):
            self.effects.append(effect)
            if isinstance(effect, fx.SetTimer | fx.CancelTimer) and effect.key in self.timers:
                self.timers.pop(effect.key).cancel()
            if isinstance(effect, fx.SetTimer):
                due = self.env.mono() + effect.after_ns
                self.timers[effect.key] = self.env.call_at(due, lambda key=effect.key: self.feed(fx.TimerFired(key)))

    def receive(self, message, sender=0):
        self.feed(fx.Received(self.peers[sender], message))

    def run_for(self, seconds):
        for _ in range(round(seconds * 20)):
            if self.is_busy:
                self.feed(fx.LoopLate(60 * MILLISECOND))
            for peer in self.peers:
                self.feed(fx.Heard(peer))
            self.env.run_for(0.05)

    def dialled(self):
        return {effect.member for effect in self.effects if isinstance(effect, fx.Connect)}

    def sent(self):
        return Counter(type(effect.message) for effect in self.effects if isinstance(effect, fx.Send))

    def sent_to(self, peer):
        return [effect.message for effect in self.effects if isinstance(effect, fx.Send) and effect.peer == peer]

    def forwarded(self):
        """The records that were sent to the last peer."""
        return {raw for sent in self.sent_to(self.peers[-1]) if isinstance(sent, Records) for raw in sent.records}

    def view(self):
        return {(member.id, member.incarnation, member.state) for member in self.stack.members()}


@pytest.mark.parametrize("seed", range(3))
def test_an_unanswered_dial_is_replaced_and_a_slow_one_is_not(seed):
    slow = Member(links=1, seed=seed)
    blocked = Member(links=1, seed=seed, are_dials_accepted=False)
    slow.run_for(30)
    blocked.run_for(30)
    assert len(slow.dialled()) == 5
    assert len(blocked.dialled()) > 20


def test_a_busy_node_dials_its_whole_target_only_when_no_more_members_join():
    member = Member(links=1, is_busy=True)
    member.run_for(5)
    assert len(member.dialled()) == 3
    member.run_for(20)
    assert len(member.dialled()) == 5


def test_a_busy_node_delays_its_dial_of_a_discovered_node_only_while_members_join():
    member = Member(links=8, is_busy=True)
    member.run_for(5)
    assert max(member.stack.dial_delay_ns("mdns", member.env.mono())) > SECOND
    member.run_for(6)
    assert max(member.stack.dial_delay_ns("mdns", member.env.mono())) < SECOND


@pytest.mark.parametrize("are_dials_accepted", [True, False])
def test_a_member_of_a_small_mesh_is_not_suspected_while_it_accepts_a_dial(are_dials_accepted):
    member = Member(links=1, known=5, are_dials_accepted=are_dials_accepted)
    member.run_for(8)
    for message in member.sent_to(member.peers[0]):
        if isinstance(message, ProbeFor):
            member.receive(ProbeVerdict(message.number, message.target, "unlinked"))
    assert (member.sent()[Rumour] == 0) == are_dials_accepted


def test_the_wait_for_the_verdict_of_a_neighbour_that_keeps_sending_ends():
    member = Member(links=1, known=5, are_dials_accepted=False)
    member.run_for(30)
    assert member.sent()[Rumour] == 0
    member.run_for(8)
    assert member.sent()[Rumour] > 0


@pytest.mark.parametrize("is_busy", [True, False])
def test_a_hundred_joins_cost_a_busy_member_few_messages_and_are_listed_at_once(is_busy):
    member = Member(links=8, is_busy=is_busy)
    member.run_for(1)
    member.effects.clear()
    for other in OTHERS[KNOWN : KNOWN + 100]:
        member.receive(Records([record(other)]))
        assert member.stack.is_present(other.id)
        member.run_for(0.05)
    member.run_for(3)
    assert len(member.view()) == 1 + KNOWN + 100
    assert member.sent()[Records] <= 7 * (10 if is_busy else 100)
    assert member.sent()[Listen] == 0


@pytest.mark.parametrize(("is_busy", "joins", "is_patient"), [(True, 5, True), (True, 1, False), (False, 5, False)])
def test_only_a_busy_member_in_a_burst_of_joins_waits_longer_for_a_silent_peer(is_busy, joins, is_patient):
    member = Member(links=8, is_busy=is_busy)
    member.run_for(1)
    for other in OTHERS[KNOWN : KNOWN + joins]:
        member.receive(Records([record(other)]))
    member.run_for(2)
    silent = member.peers.pop()
    member.run_for(5)
    assert member.stack.is_present(silent) == is_patient
    member.run_for(10)
    assert not member.stack.is_present(silent)


def test_one_short_stall_during_joins_does_not_delay_the_detection_of_a_failure():
    member = Member(links=8)
    member.run_for(1)
    member.feed(fx.LoopLate(60 * MILLISECOND))
    for other in OTHERS[KNOWN : KNOWN + 5]:
        member.receive(Records([record(other)]))
    member.run_for(2)
    silent = member.peers.pop()
    member.run_for(5)
    assert not member.stack.is_present(silent)


@given(st.lists(st.tuples(st.sampled_from([1, 1, 2, "down"]), st.integers(0, 7), st.integers(0, 2)), max_size=20))
@settings(max_examples=40, deadline=None)
def test_batches_change_no_result_and_delay_only_new_members(news):
    busy = Member(links=4, is_busy=True)
    idle = Member(links=4)
    for what, number, sender in news:
        other = OTHERS[KNOWN + number]
        if what == "down":
            message = Rumour(other.id, 1, True, OTHERS[0].id, "timeout", b"")
        else:
            message = Records([record(other, what)])
        before = idle.view()
        for member in (busy, idle):
            member.receive(message, sender)
            member.run_for(0.05)
        assert busy.view() == idle.view()
        if before - idle.view():  # a known member has changed
            assert busy.forwarded() == idle.forwarded()
    busy.feed(fx.LinkClosed(busy.peers.pop(0), "evicted"))
    busy.run_for(1)
    idle.run_for(1)
    assert busy.forwarded() == idle.forwarded()


@pytest.mark.parametrize(("known", "at_once"), [(5, 3), (20, 1), (KNOWN, 0)])
def test_a_mesh_of_medium_size_batches_only_the_records_that_follow_another(known, at_once):
    member = Member(links=3, known=known)
    member.run_for(1)
    member.effects.clear()
    for other in OTHERS[known : known + 3]:
        member.receive(Records([record(other)]))
    assert len(member.forwarded()) == at_once
    member.run_for(0.05)
    assert len(member.forwarded()) == 3


@given(limit_s=st.floats(0.01, 20), turn_s=st.just(0) | st.floats(1, 10))
def test_a_time_limit_is_kept_on_an_idle_loop_and_allows_a_busy_one_enough_turns(limit_s, turn_s):
    env = FakeEnv(0)
    ended = []

    def call_later(seconds, callback):
        return env.call_at(env.mono() + round(max(seconds, turn_s) * SECOND), callback)

    Countdown(call_later, limit_s, lambda: ended.append(env.mono() / SECOND))
    env.run_for(1000)
    assert ended == [pytest.approx(max(limit_s, STEPS * turn_s), abs=1e-6)]


class SlowDial:
    """A dial that its host accepts at once, and its process answers after two seconds."""

    is_progressing = True

    def __init__(self, env, answer):
        self.cancel = env.call_at(env.mono() + 2 * SECOND, answer).cancel


@pytest.mark.parametrize("are_one_mesh", [True, False])
@pytest.mark.parametrize("found", [4, 11, 40])
def test_a_new_node_dials_few_of_the_slow_members_that_it_finds_and_all_strangers(found, are_one_mesh):
    net = Net()
    new, *members = [Node(net, f"n{number}") for number in range(1 + found)]
    inside.put(new.dialer, is_served=lambda member: are_one_mesh and bool(new.dialer.links))
    dial = new.env.transport.dial
    dials = []

    def dial_slowly(*arguments):
        dials.append(arguments)
        return SlowDial(net.env, lambda: dial(*arguments))

    new.env.transport.dial = dial_slowly
    for member in members:
        new.dialer.hint(Hint("scout", (member.address,), member.id))
    net.env.run_for(60)
    assert new.dialer.links
    assert len(dials) == (DialerConfig().crowd_dials if are_one_mesh else found)


def test_few_members_answer_by_mdns_even_if_all_were_announced_before_they_joined():
    size = 1
    cores = [MdnsCore(replace(announcement(number), size=lambda: size), Random(0), 0) for number in range(200)]
    for core in cores:
        while core.next_ns < 20 * SECOND:
            core.due(core.next_ns)
        assert core.is_announced
        core.on_question(20 * SECOND, is_probe=True)
    size = len(cores)
    datagrams = sum(len(core.due(21 * SECOND)) for core in cores)
    assert 0 < datagrams <= 2 * RESPONDERS


@pytest.mark.parametrize("seed", range(3))
def test_a_stream_of_new_nodes_gets_a_few_mdns_answers_a_second_from_a_large_mesh(seed):
    rng = Random(seed)
    cores = [MdnsCore(replace(announcement(number), size=lambda: 40), rng, 0) for number in range(40)]
    answers = Counter()
    for now in range(0, 60 * SECOND, 100 * MILLISECOND):
        for core in cores:
            answers[now // SECOND] += core.due(now).count(MdnsMessage.RECORDS)
            core.on_question(now, is_probe=True)
    assert answers.total() < 60 * 8
    assert all(answers[second] + answers[second + 1] for second in range(59))


@pytest.mark.parametrize(("seed", "stall_s"), [(0, 0), (1, 0.3)])
def test_a_large_mesh_behind_firewalls_gives_a_script_spare_links(seed, stall_s):
    with World(seed=seed) as world:
        members = world.spawn(18)
        members[0].node.register("price").set(5)
        if stall_s:
            world.run_for(10)
            for member in members:
                member.stutter(stall_s, every=1.3)
        world.run_for(3)
        world.firewall(members)
        (script,) = world.spawn(names=["script"], data=None)
        assert world.run_in(script, sell(script.node)) == 5
        assert len(inside.dialer(script.node).links) >= 4
