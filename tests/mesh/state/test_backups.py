"""A disk put back to an older day: what it forgot comes from others, what it wrote meanwhile is repeated."""

from __future__ import annotations

import pytest

from gossamer.mesh.base.messages import Have
from gossamer.mesh.protocol.facts import (
    LogForked,
    LogRenewed,
    StateLost,
    WritesLost,
)
from gossamer.mesh.state.base import records
from tests.mesh.state.harness import Peer, Table, frames_of, own_log_seen, pair, slot_of


def test_a_restored_backup_starts_a_new_log_and_fetches_what_it_forgot() -> None:
    table, a, b = pair()
    a.space().counter("n").increment(1)
    table.env.run_for(0.1)
    backup = a.disk.copy()
    a.space().counter("n").increment(10)
    table.env.run_for(0.1)
    a.crash()
    again = Peer(table, "a", disk=backup)
    assert again.space().value == {"n": 1}
    table.link_all()
    again.spaces.peer_holds(b.id, [Have("main", slot_of(a).origin, 11, bytes(16))])  # the peer's vector, at link-up
    assert len(again.told(LogRenewed)) == 1
    again.space().counter("n").increment(100)
    table.repair()
    assert again.space().value == b.space().value == {"n": 111}
    assert not again.told(LogForked) + b.told(LogForked) + again.told(StateLost)


def test_a_backup_that_wrote_before_it_knew_keeps_what_is_not_durable_yet() -> None:
    table, a, b = pair()
    a.space().counter("n").increment(1)
    table.env.run_for(0.1)
    backup = a.disk.copy()
    a.space().counter("n").increment(10)
    table.env.run_for(0.1)
    a.crash()
    again = Peer(table, "a", disk=backup)
    again.space().counter("n").increment(100)  # not sealed yet
    table.link_all()
    head = b.spaces.logs.log_of(slot_of(a)).head
    again.spaces.peer_holds(b.id, [Have("main", slot_of(a).origin, head.seq, head.hash)])
    again.space().counter("n").increment(1000)
    table.repair()
    assert again.space().value == b.space().value == {"n": 1111}
    assert not again.told(LogForked) + b.told(LogForked) + again.told(StateLost)


@pytest.mark.parametrize("kept", range(1, 7))
def test_a_backup_catches_up_if_its_next_frame_depends_on_a_peers_that_it_lacks(kept: int) -> None:
    """The two write in turns, so each frame depends on the other's latest one."""
    table, a, b = pair()
    for number in range(1, 9):
        (b, a)[number % 2].space().counter("n").increment(1)
        table.env.run_for(0.1)
        if number == kept:
            backup = a.disk.copy()
    a.crash()
    again = Peer(table, "a", disk=backup)
    table.link_all()
    slot = slot_of(again)
    head = b.spaces.logs.log_of(slot).head
    again.spaces.peer_holds(b.id, [Have("main", slot.origin, head.seq, head.hash)])
    table.repair()
    assert again.space().value == b.space().value == {"n": 8}


def offline_backup(written: int) -> tuple[Table, Peer, Peer]:
    """a wrote 10 after its backup, which b has; the backup was put back and wrote ``written`` frames of 100, alone."""
    table, a, b = pair()
    a.space().counter("n").increment(1)
    table.env.run_for(0.1)
    backup = a.disk.copy()
    for _ in range(5):
        a.space().counter("n").increment(2)
        table.env.run_for(0.1)
    a.crash()
    table.pushes = False
    again = Peer(table, "a", disk=backup)
    for _ in range(written):
        again.space().counter("n").increment(100)
        table.env.run_for(0.1)
    table.pushes = True
    return table, again, b


@pytest.mark.parametrize("written", [1, 5, 8])
def test_a_backup_that_wrote_apart_repeats_its_writes(written: int) -> None:
    """Whether it wrote less than the others know, as much, or more: nothing forks, and each write counts once."""
    table, again, b = offline_backup(written)
    slot = slot_of(again)
    table.link_all()
    head = b.spaces.logs.log_of(slot).head
    again.spaces.peer_holds(b.id, [Have("main", slot.origin, head.seq, head.hash)])  # b's vector, at link-up
    assert again.spaces.logs.frames_after(slot, 0, 1 << 20) == [], "nothing of it leaves while it is in doubt"
    table.repair()
    assert again.space().value == b.space().value == {"n": 11 + 100 * written}
    assert not again.told(LogForked) + b.told(LogForked) + again.told(WritesLost)
    again.space().counter("n").increment(1000)
    table.repair()
    assert again.space().value == b.space().value == {"n": 1011 + 100 * written}
    again.crash()
    once_more = Peer(table, "a", disk=again.disk)
    assert once_more.space().rejected_writes() == []
    assert once_more.space().digest() == b.space().digest()


def test_what_was_withdrawn_is_not_served_while_it_is_still_on_disk() -> None:
    """Else the next who asks has the proof that an honest node signed two histories."""
    table, again, b = offline_backup(5)
    slot = slot_of(again)
    table.link_all()
    theirs = b.spaces.logs.frames_after(slot, 0, 1 << 20) or []
    for raw in theirs:
        again.receive(b.id, raw)
    assert again.told(LogRenewed)
    served = again.spaces.logs.frames_after(slot, 0, 1 << 20) or []
    assert len(served) >= 2 and served == theirs[: len(served)]


def test_a_member_that_invents_a_history_of_ours_holds_it_up_only_while_it_is_linked() -> None:
    table = Table()
    table.pushes = False
    a, b = Peer(table, "a"), Peer(table, "b")
    frames_of(a, 3)
    slot = slot_of(a)
    a.crash()
    again = Peer(table, "a", disk=a.disk)
    table.link_all()
    again.spaces.peer_holds(b.id, [Have("main", slot.origin, 2, b"an invented hash")])
    assert again.spaces.logs.frames_after(slot, 0, 1 << 20) == []
    table.isolate(b)
    again.spaces.linked(b.id, False)
    assert len(again.spaces.logs.frames_after(slot, 0, 1 << 20) or []) == 3
    assert not again.told(WritesLost) + again.told(LogForked)


def test_the_proof_of_another_history_may_take_any_time() -> None:
    table, again, b = offline_backup(8)
    slot = slot_of(again)
    table.link_all()
    head = b.spaces.logs.log_of(slot).head
    table.loss = 1.0
    again.spaces.peer_holds(b.id, [Have("main", slot.origin, head.seq, head.hash)])
    table.env.run_for(600.0)
    assert again.spaces.logs.frames_after(slot, 0, 1 << 20) == []
    table.loss = 0.0
    table.repair()
    assert again.space().value == b.space().value == {"n": 811}
    assert not again.told(LogForked) + b.told(LogForked)


def test_what_was_written_while_in_doubt_rests_on_nothing_that_is_taken_back() -> None:
    """A frame of the new log named operations that were then withdrawn: nobody could ever apply it, and the node itself
    used its sequence twice (apart-backup, seed 143)."""
    table, again, b = offline_backup(8)
    slot = slot_of(again)
    table.link_all()
    head = b.spaces.logs.log_of(slot).head
    holds = [Have("main", slot.origin, head.seq, head.hash)]
    table.isolate(b)  # what it asks for is lost
    again.spaces.peer_holds(b.id, holds)
    own_log_seen(again, slot, 100)  # and somebody has more of it: a new log
    again.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    assert slot_of(again) != slot and b.space().value == {"n": 11}, "it does not leave yet"
    table.heal()
    again.spaces.peer_holds(b.id, holds)
    table.repair()
    assert again.space().value == b.space().value == {"n": 1811}
    again.space().counter("n").increment(1000)
    table.repair()
    assert again.space().value == b.space().value == {"n": 2811}
    assert not again.told(LogForked) + b.told(LogForked)


def test_a_backup_that_wrote_apart_gives_way_to_a_snapshot_too() -> None:
    """The others compacted the log meanwhile: where the histories parted cannot be seen any more."""
    table, a, b = pair(fold_frames=5)
    a.space().counter("n").increment(1)
    table.env.run_for(0.1)
    backup = a.disk.copy()
    for _ in range(20):
        a.space().counter("n").increment(2)
        table.env.run_for(0.1)
    table.env.run_for(10.0)
    slot = slot_of(a)
    assert b.spaces.logs.frames_after(slot, 0, 1 << 20) is None
    a.crash()
    table.pushes = False
    again = Peer(table, "a", disk=backup, fold_frames=1000)
    for _ in range(3):
        again.space().counter("n").increment(100)
        table.env.run_for(0.1)
    table.pushes = True
    table.link_all()
    head = b.spaces.logs.log_of(slot).head
    again.spaces.peer_holds(b.id, [Have("main", slot.origin, head.seq, head.hash)])
    table.repair()
    assert again.space().value == b.space().value == {"n": 341}
    assert again.space().digest() == b.space().digest()
    assert not again.space().rejected_writes()
    again.space().counter("n").increment(1000)
    table.repair()
    assert again.space().value == b.space().value == {"n": 1341}
    assert not again.told(LogForked) + b.told(LogForked) and not again.faults + b.faults


def test_a_disk_whose_last_record_rotted_is_no_older_copy() -> None:
    """The others had compacted the log up to that record: what is before it was handed back as lost, and was there all
    the same, with them. Whoever wrote it again had it twice. (Found by chaos-folding, seed 50414.)"""
    table = Table()
    a, b = Peer(table, "a", fold_frames=1000), Peer(table, "b", fold_frames=5)
    table.link_all()
    for _ in range(20):
        a.space().counter("n").increment(2)
        table.env.run_for(0.1)
    table.env.run_for(10.0)
    slot = slot_of(a)
    head = b.spaces.logs.log_of(slot).head
    assert b.spaces.logs.frames_after(slot, 0, 1 << 20) is None, "folded"
    a.crash()
    a.disk.damage(records.FRAMES, records.frame_key(slot, head.seq))
    again = Peer(table, "a", disk=a.disk, fold_frames=1000)
    table.link_all()
    again.spaces.peer_holds(b.id, [Have("main", slot.origin, head.seq, head.hash)])
    table.repair()
    assert again.space().value == b.space().value == {"n": 40}
    assert not again.space().rejected_writes()


def test_a_former_log_that_the_others_brought_in_part_is_no_older_copy() -> None:
    """The disk was lost; a restart came while the others brought this node's former log back, and they had compacted
    the rest of it. What was written since was taken for a backup's, and taken back, though it had left (chaos, seed
    4490).
    """
    table, a, b = pair(fold_frames=5)
    for _ in range(4):
        a.space().counter("n").increment(1)
        table.env.run_for(0.1)
    former = slot_of(a)
    raws = list(b.spaces.logs.frames_after(former, 0, 1 << 20) or ())
    for _ in range(16):
        a.space().counter("n").increment(1)
        table.env.run_for(0.1)
    table.env.run_for(10.0)
    assert b.spaces.logs.frames_after(former, 0, 1 << 20) is None, "folded"
    a.crash()
    table.pushes = False
    fresh = Peer(table, "a", fold_frames=1000)
    for raw in raws:
        fresh.spaces.reception.receive(b.id, raw, lambda: None)
    table.env.run_for(0.1)
    fresh.space().counter("n").increment(100)  # it rests on what was brought
    table.env.run_for(0.1)
    written = slot_of(fresh)
    assert written != former and len(fresh.spaces.logs.frames_after(written, 0, 1 << 20) or []) == 1, "it may leave"
    fresh.crash()
    again = Peer(table, "a", disk=fresh.disk, fold_frames=1000)
    assert again.space().value == {"n": 104}
    table.pushes = True
    table.link_all()
    head = b.spaces.logs.log_of(former).head
    again.spaces.peer_holds(b.id, [Have("main", former.origin, head.seq, head.hash)])
    assert len(again.spaces.logs.frames_after(written, 0, 1 << 20) or []) == 1
    table.repair()
    assert again.space().value == b.space().value == {"n": 120}
    assert again.space().rejected_writes() == [] and not again.told(WritesLost) + again.told(LogForked) + b.told(
        LogForked
    )


@pytest.mark.parametrize("restarts", [1, 2])
@pytest.mark.parametrize("is_marked", [True, False])
def test_a_doubt_outlives_restarts(restarts: int, is_marked: bool) -> None:
    """A backup that wrote apart, learned that somebody has more, and ended before that was shown: its log is a former
    one by then, and gives way all the same. Also when the record of that rotted."""
    table, again, b = offline_backup(3)
    slot = slot_of(again)
    head = b.spaces.logs.log_of(slot).head
    holds = [Have("main", slot.origin, head.seq, head.hash)]
    table.isolate(b)
    again.spaces.peer_holds(b.id, holds)
    own_log_seen(again, slot, 100)
    again.space().counter("n").increment(1000)
    table.env.run_for(0.1)
    for _ in range(restarts):
        again.crash()
        if not is_marked:
            again.disk.damage(records.APART, records.log_key(slot))  # type: ignore[attr-defined]
        again = Peer(table, "a", disk=again.disk)
        assert slot_of(again) != slot
    table.heal()
    again.spaces.peer_holds(b.id, holds)
    assert again.spaces.logs.frames_after(slot, 0, 1 << 20) == [], "nothing of it leaves while it is in doubt"
    table.repair()
    assert again.space().value == b.space().value == {"n": 1311}
    assert not again.space().rejected_writes()
    assert not again.told(LogForked) + b.told(LogForked)
    assert list(again.disk.scan(records.APART, b"")) == [], "settled"
