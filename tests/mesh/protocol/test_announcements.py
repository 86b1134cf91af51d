"""However writes come, each log that grew is announced in time; a crowd that goes on writing gets short ihaves."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.protocol.effects import TRANSIENT, Head, SetTimer, Slot
from gossamer.mesh.protocol.hyparview import HyParView, HyParViewConfig
from gossamer.mesh.protocol.logs import Logs
from gossamer.mesh.protocol.members import MemberChanged, State
from gossamer.mesh.protocol.plumtree import BURST_LOGS, Announcements, PlumtreeConfig
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId, Origin

ME, LISTENER, *WRITERS = [NodeId(bytes([number]) * 32) for number in range(1, 53)]
EVERY_MS = 600  # in a crowd


class Teller:
    """One node of 52 with one listener. ``told`` has the entries of each ihave."""

    def __init__(self, is_urgent=False):
        self.logs, overlay = Logs(1000), HyParView(ME, HyParViewConfig(), Random(1))
        for node in (LISTENER, *WRITERS):
            overlay.handle(MemberChanged(node, None, State.ALIVE, ()), 0)
        self.logs.met(LISTENER)
        self.ihaves = Announcements(PlumtreeConfig(), self.logs, overlay)
        self.now, self.due, self.told, self.is_urgent = 0, None, [], is_urgent

    def write(self, writer, pause_ms, stream="space"):
        slot = Slot(stream, Origin.of(WRITERS[writer % len(WRITERS)], bytes(8)))
        self.logs.held(slot, Head(self.logs.head(slot).seq + 1, bytes(16)), None)
        self.perform(self.ihaves.note((LISTENER,), slot, self.now))
        self.wait(pause_ms)

    def wait(self, ms):
        until = self.now + ms * MILLISECOND
        while self.due is not None and self.due <= until:
            self.now, self.due = self.due, None
            self.perform(self.ihaves.flush(self.now, is_urgent=self.is_urgent))
        self.now = until

    def perform(self, effects):
        for each in effects:
            if isinstance(each, SetTimer):
                self.due = self.now + each.after_ns
            else:
                self.told.append(each.message.entries)

    def heads(self):
        return {Slot(each.stream, Origin(each.origin)): each.seq for entries in self.told for each in entries}


def crowd(teller):
    for number in range(500):
        teller.write(number, 10)
    return teller


PHASES = st.tuples(
    st.integers(1, 50), st.integers(1, 150), st.sampled_from([0, 5, 20, 700]), st.sampled_from(["a", "b", TRANSIENT])
)


@given(st.lists(PHASES, max_size=5))
def test_all_is_told_two_intervals_after_the_last_write(phases):
    teller = Teller()
    for writers, writes, pause_ms, stream in phases:
        for number in range(writes):
            teller.write(number % writers, pause_ms, stream)
    teller.wait(2 * EVERY_MS)
    assert teller.heads() == {slot: head.seq for slot, head in teller.logs.heads.items()}
    assert teller.due is None


def test_a_crowd_that_goes_on_is_told_a_few_logs_at_a_time_and_each_in_turn():
    last = crowd(Teller()).told[-len(WRITERS) // BURST_LOGS :]
    assert {len(entries) for entries in last} == {BURST_LOGS}
    assert len({each.origin for entries in last for each in entries}) == len(WRITERS)


def test_nothing_is_put_off_while_a_peer_waits_for_it():
    assert len(crowd(Teller(is_urgent=True)).told[-1]) == len(WRITERS)


@pytest.mark.parametrize("stream", ["other", TRANSIENT])
def test_a_log_that_the_crowd_does_not_rest_on_is_not_put_off(stream):
    teller = crowd(Teller())
    teller.write(0, EVERY_MS, stream)
    assert stream in {slot.stream for slot in teller.heads()}


def test_a_burst_after_a_pause_is_told_at_once():
    teller = Teller()
    for _ in range(3):
        for number in range(len(WRITERS)):
            teller.write(number, 0)
        teller.wait(1000)
    assert [len(entries) for entries in teller.told] == [len(WRITERS)] * 3
