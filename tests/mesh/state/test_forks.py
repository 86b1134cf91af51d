"""Two histories of one log are proven, dropped alike everywhere and told; and what peers send that is none."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.messages import Evidence
from gossamer.mesh.base.wire import encode
from gossamer.mesh.protocol.effects import Forked
from gossamer.mesh.protocol.facts import (
    LogForked,
    LogRenewed,
    StateLost,
)
from gossamer.transport.frame import GENESIS, parse
from tests.mesh.state.harness import Peer, Table, forged, frames_of, pair, slot_of


def test_two_histories_are_proven_dropped_and_told_to_everyone() -> None:
    table = Table()
    table.pushes = False
    a, b, c = (Peer(table, name) for name in "abc")
    table.link_all()
    one, two, three = frames_of(a, 3)
    origin = slot_of(a).origin
    for raw in (one, two, three):
        b.receive(a.id, raw)
    c.receive(a.id, one)
    b.space().counter("n").increment(100)
    table.env.run_for(0.1)
    assert b.space().value == {"n": 103}
    other = forged(a, 2, parse(one).digest, 50)
    b.receive(c.id, other)
    table.env.run_for(0.1)
    assert b.space().value == {"n": 101}
    assert c.space().value == {"n": 1}
    for peer in (b, c):
        assert [fact.seq for fact in peer.told(LogForked)] == [2]
        assert peer.fed(Forked) == [Forked(origin)]
        for raw in (two, other):
            peer.receive(a.id, raw)
    table.env.run_for(0.1)
    assert b.space().value == {"n": 101}
    b.crash()
    again = Peer(table, "b", disk=b.disk)
    assert again.space().value == {"n": 101}
    again.receive(a.id, two)
    table.env.run_for(0.1)
    assert again.space().value == {"n": 101}


@settings(max_examples=30, deadline=None)
@given(st.lists(st.sampled_from(["write", "write in a transaction", "time"]), max_size=6), st.booleans())
def test_what_is_written_while_anothers_fork_is_proven_is_everybodys(acts: list[str], is_open: bool) -> None:
    """Law: the node that wrote it and those it sent it to read the same, also when its space was made anew between
    the write and the signature. (It took the sequences of unsigned writes a second time, and differed for ever.)"""
    table, a, b = pair()
    c = Peer(table, "c")
    table.link_all()
    theirs = frames_of(c, 2)
    for act in acts:
        if act == "time":
            table.env.run_for(0.01)
        elif act == "write":
            a.space().counter("n").increment(10)
        else:
            with a.space().transaction():
                a.space().counter("n").increment(10)
    transaction = a.space().transaction()
    if is_open:
        transaction.__enter__()
        a.space().counter("n").increment(100)
    other, one = forged(c, 2, parse(theirs[0]).digest, 50), parse(theirs[1]).stub()
    a.receive(b.id, encode(Evidence(*sorted((one, parse(other).stub())))))
    if is_open:
        a.space().counter("n").increment(100)
        transaction.__exit__(None, None, None)
    a.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    table.repair()
    assert a.told(LogForked) and not a.faults + b.faults
    wrote = 1002 + 10 * sum(act != "time" for act in acts) + 200 * is_open  # c has repeated its second write
    assert [each.space().value for each in (a, b, c)] == [{"n": wrote}] * 3
    assert a.space().digest() == b.space().digest() == c.space().digest()
    assert a.told(StateLost) == a.told(LogRenewed) == []


def test_a_fork_far_back_is_found_where_the_branches_part() -> None:
    table = Table()
    table.pushes = False
    a, b, c = (Peer(table, name) for name in "abc")
    frames = frames_of(a, 4)
    for raw in frames:
        b.receive(a.id, raw)
    branch = [forged(a, 2, parse(frames[0]).digest, 50)]
    branch.append(forged(a, 3, parse(branch[0]).digest, 60))
    for raw in (frames[0], *branch):
        c.receive(a.id, raw)
    table.link_all()
    table.env.run_for(0.1)
    b.receive(c.id, branch[1])  # only the tip: b asks c for the branch and finds the fork at 2
    table.env.run_for(0.2)
    for peer in (b, c):
        assert [fact.seq for fact in peer.told(LogForked)] == [2]
        assert peer.space().value == {"n": 1}
    assert b.space().digest() == c.space().digest()


def test_what_others_built_on_a_dropped_change_stays() -> None:
    table = Table()
    table.pushes = False
    a, b, c = (Peer(table, name) for name in "abc")
    one, two = frames_of(a, 2)
    for peer in (b, c):
        for raw in (one, two):
            peer.receive(a.id, raw)
    table.env.run_for(0.1)
    b.space().counter("n").increment(100)  # depends on both of a's
    table.env.run_for(0.1)
    c.receive(b.id, (b.spaces.logs.frames_after(slot_of(b), 0, 1 << 20) or [])[0])
    table.env.run_for(0.1)
    table.link_all()
    b.receive(a.id, forged(a, 2, parse(one).digest, 50))
    table.env.run_for(0.2)
    assert b.space().value == c.space().value == {"n": 101}
    assert b.space().digest() == c.space().digest()


def test_a_forged_signature_is_the_peers_fault_and_no_evidence() -> None:
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    (raw,) = frames_of(a, 1)
    b.receive(a.id, raw)
    table.env.run_for(0.1)
    false = bytearray(forged(a, 1, GENESIS, 50))
    false[-1] ^= 1
    b.receive(a.id, bytes(false))
    b.receive(a.id, b"\x01" + bytes(300))
    table.env.run_for(0.1)
    assert [rule for _, rule in b.faults] == [
        "a frame must be signed by its origin",
        "unsupported frame version or layout",
    ]
    assert not b.told(LogForked)
    assert b.credit == 0
