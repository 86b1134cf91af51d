"""The journal: order, company, and what happens when the disk refuses."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.journal import DEFERRED_BYTES_MAX, GIVE_WAY_NS_MAX, LONG_TURN_NS, YIELD_NS, Journal
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.transport.base import SECOND, KeyRange, Put, StorageFault
from tests.fake_env import FakeEnv
from tests.mesh.state.harness import Peer, pair, slot_of


class Disk(MemoryStorage):
    """Counts commits, and refuses while told to."""

    __slots__ = ("bug", "commits", "full", "never")

    def __init__(self) -> None:
        super().__init__()
        self.full = False
        self.bug: Exception | None = None
        self.never = b""  # a key that no commit takes
        self.commits: list[list[bytes]] = []

    def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        if self.full:
            raise StorageFault("no space left on device")
        if self.bug is not None:
            raise self.bug
        if self.never in [key for _, key, _ in puts]:
            raise ValueError(self.never.decode())
        super().commit(puts, deletes)
        self.commits.append([key for _, key, _ in puts])


class Bench:
    def __init__(self) -> None:
        self.env, self.disk = FakeEnv(), Disk()
        self.journal = Journal(self.env, self.disk, StateConfig())
        self.saved: list[bytes] = []
        self.lost: list[bytes] = []

    def take_in(self, key: bytes) -> None:
        """What a peer wrote, and nobody asked for yet."""
        self.journal.add(("frames", key, b""), self.saved.extend, key)

    def put(self, key: bytes, keep: bool = False, deletes: Sequence[KeyRange] = (), value: bytes = b"") -> None:
        self.journal.append(
            [("frames", key, value)], deletes, saved=lambda: self.saved.append(key),
            lost=None if keep else lambda fault: self.lost.append(key),
        )  # fmt: skip


def test_what_arrives_during_a_commit_joins_the_next_one_in_order() -> None:
    bench = Bench()
    for key in (b"a", b"b", b"c", b"d"):
        bench.put(key)
    bench.env.run_for(1.0)
    assert bench.disk.commits == [[b"a"], [b"b", b"c", b"d"]]
    assert bench.saved == [b"a", b"b", b"c", b"d"]
    assert bench.journal.backlog == 0


def test_what_can_wait_shares_a_commit_unless_somebody_asks() -> None:
    bench = Bench()
    for number in range(10):
        bench.take_in(b"%d" % number)
        bench.env.run_for(0.011)
    bench.env.run_for(0.1)
    assert bench.disk.commits == [[b"0"], [b"1", b"2", b"3", b"4"], [b"5", b"6", b"7", b"8", b"9"]]
    bench.take_in(b"a")
    bench.env.run_for(0.011)
    bench.take_in(b"b")
    bench.put(b"own")
    bench.env.run_for(0.011)
    assert bench.saved[-3:] == [b"a", b"b", b"own"]
    bench.journal.hasten()
    bench.take_in(b"awaited")
    bench.env.run_for(0.011)
    assert bench.saved[-1] == b"awaited"


@given(st.lists(st.sampled_from(["one", "one", "other", "append", "wait", "disk"]), max_size=40))
def test_records_are_saved_once_and_in_order_however_they_are_grouped(steps: list[str]) -> None:
    bench, keys = Bench(), []

    def others(labels: list[bytes]) -> None:
        assert all(key.startswith(b"other") and bench.disk.get("frames", key) for key in labels)
        bench.saved.extend(labels)

    for number, step in enumerate(steps):
        if step == "wait":
            bench.env.run_for(0.02)
        elif step == "disk":
            bench.disk.full = not bench.disk.full
        else:
            keys.append(key := f"{step} {number}".encode())
            if step == "one":
                bench.take_in(key)
            elif step == "other":
                bench.journal.add(("frames", key, bytes(40_000)), others, key)
            else:
                bench.put(key, keep=True)
    bench.disk.full = False
    bench.env.run_for(60.0)
    assert bench.saved == keys == [key for commit in bench.disk.commits for key in commit if key != b"probe"]
    assert bench.journal.backlog == 0


def test_a_commit_takes_so_many_bytes_and_leaves_the_rest_to_the_next() -> None:
    bench = Bench()
    for key in (b"a", b"b", b"c", b"d"):
        bench.put(key, value=bytes(5 << 20))
    assert bench.journal.has_capacity
    assert bench.journal.backlog > 20 << 20
    bench.env.run_for(1.0)
    assert bench.disk.commits == [[b"a"], [b"b"], [b"c"], [b"d"]]


def test_a_cut_hits_what_was_put_before_it_and_nothing_after() -> None:
    bench = Bench()
    bench.put(b"first")  # under way, so that the others share a commit if they may
    bench.put(b"a")
    bench.put(b"b", deletes=[("frames", b"a", b"b")])
    bench.env.run_for(1.0)
    assert bench.disk.get("frames", b"a") is None
    assert bench.disk.get("frames", b"b") == b""
    assert bench.saved == [b"first", b"a", b"b"]


def test_a_refused_commit_loses_ours_and_keeps_what_peers_wrote() -> None:
    bench = Bench()
    bench.disk.full = True
    bench.put(b"ours 1")
    bench.put(b"theirs", keep=True)
    bench.put(b"ours 2")
    bench.env.run_for(0.1)
    assert (bench.saved, bench.lost) == ([], [b"ours 1", b"ours 2"])
    bench.put(b"ours 3")
    assert bench.lost[-1] == b"ours 3"  # at once: the journal is broken
    recovered: list[bool] = []
    bench.journal.on_recovered = lambda: recovered.append(True)
    bench.env.run_for(60.0)
    assert not recovered
    bench.disk.full = False
    bench.env.run_until(lambda: bool(recovered), within=16.0)
    bench.put(b"ours 4")
    bench.env.run_for(0.1)
    assert bench.saved == [b"theirs", b"ours 4"]
    assert bench.journal.backlog == 0


@pytest.mark.parametrize("passes", [True, False])
def test_a_commit_that_fails_for_a_bug_fails_all_that_wait_for_it_and_the_bug_surfaces(passes: bool) -> None:
    """Their ``flush`` never returned. What waits for a better disk is tried again."""
    bench = Bench()
    bench.disk.bug = MemoryError("just now")
    bench.put(b"ours")
    bench.put(b"behind it")
    bench.put(b"theirs", keep=True)
    with pytest.raises(MemoryError):
        bench.env.run_for(0.1)
    assert bench.lost == [b"ours", b"behind it"] and not bench.saved
    if passes:
        bench.disk.bug = None
        bench.env.run_for(20.0)
        assert bench.saved == [b"theirs"]
    else:
        for _ in range(2):  # an attempt of the journal's own; and again, growing apart
            with pytest.raises(MemoryError):
                bench.env.run_for(20.0)
        bench.disk.bug = None
        bench.env.run_for(20.0)
    bench.put(b"later")
    bench.env.run_for(1.0)
    assert bench.saved[-1] == b"later" and bench.journal.backlog == 0


def test_nothing_is_stored_behind_an_entry_that_cannot_be_written_and_the_attempts_get_rarer() -> None:
    bench = Bench()
    bench.disk.never = b"a bug"
    bench.put(b"first")
    bench.take_in(b"theirs")
    bench.put(b"a bug", keep=True)
    errors = 0
    while bench.env.mono() < 600 * SECOND:
        with pytest.raises(ValueError, match="a bug"):
            bench.env.run_for(60.0)
        errors += 1
        bench.put(b"ours")
    assert errors < 1200 / StateConfig().retry_max_s + 20
    assert bench.saved == [b"first"] and len(bench.lost) == errors and "a bug" in str(bench.journal.fault)
    bench.put(b"later", keep=True)
    bench.disk.never = b""
    bench.env.run_for(60.0)
    assert bench.saved == [b"first", b"theirs", b"a bug", b"later"]
    assert [key for key, _ in bench.disk.scan("frames", b"")] == sorted(bench.saved)
    assert bench.journal.fault is None and bench.journal.is_idle and bench.journal.backlog == 0


@pytest.mark.parametrize("failures", [1, 2, 3, 5])
def test_a_member_reports_no_frame_as_stored_that_unexpected_errors_have_kept_from_its_disk(failures: int) -> None:
    table, a, b = pair()
    errors = [MemoryError("just now")] * failures
    real_commit = type(b.disk).commit

    def commit(disk, puts, deletes=()) -> None:
        if disk is b.disk and errors and any(table == records.FRAMES for table, _, _ in puts):
            raise errors.pop()
        real_commit(disk, puts, deletes)

    with patch.object(type(b.disk), "commit", commit):
        for _ in range(10):
            a.space().counter("n").increment()
            with suppress(MemoryError):
                table.env.run_for(30.0)
    assert not errors and b.spaces.logs.log_of(slot_of(a)).saved.seq == 10
    b.crash()
    assert Peer(table, "b", disk=b.disk).space().value == {"n": 10}


def test_who_waits_is_told_also_if_another_raises() -> None:
    bench = Bench()
    bench.put(b"a")

    def wrong() -> None:
        raise KeyError("an observer's")

    bench.journal.append([("frames", b"b", b"")], saved=wrong)
    bench.put(b"c")
    with pytest.raises(KeyError):
        bench.env.run_for(1.0)
    assert bench.saved == [b"a", b"c"] and bench.journal.backlog == 0


def test_room_is_called_out_once_it_is_there_again() -> None:
    bench = Bench()
    calls: list[int] = []
    bench.journal.on_capacity = lambda: calls.append(bench.journal.backlog)
    for number in range(70):
        bench.put(bytes((number,)), value=bytes(1 << 20))
    assert not bench.journal.has_capacity
    bench.env.run_for(1.0)
    assert len(calls) == 1
    assert bench.journal.has_capacity


def test_a_closed_journal_stops_trying() -> None:
    bench = Bench()
    bench.disk.full = True
    bench.put(b"a")
    bench.env.run_for(0.1)
    bench.journal.close()
    bench.disk.full = False
    bench.env.run_for(60.0)
    assert bench.disk.commits == []


def test_a_closed_journal_takes_nothing_more() -> None:
    """Found by a node that ended while a compaction was under way: its outcome went to a disk that was closed
    already."""
    bench = Bench()
    bench.put(b"a")
    bench.env.run_for(1.0)
    bench.journal.close()
    bench.put(b"b")
    bench.env.run_for(1.0)
    assert bench.disk.commits == [[b"a"]]
    assert bench.journal.is_idle


def test_together_is_one_commit_behind_whatever_is_under_way() -> None:
    bench = Bench()
    bench.put(b"before")
    with bench.journal.together():
        bench.put(b"a", value=bytes(5 << 20))
        bench.put(b"b", value=bytes(5 << 20))  # past the bytes of one commit: together all the same
    bench.put(b"after")
    bench.env.run_for(1.0)
    assert bench.disk.commits == [[b"before"], [b"a", b"b"], [b"after"]]
    with bench.journal.together():
        bench.put(b"c")
        bench.put(b"d")
    bench.env.run_for(1.0)
    assert bench.disk.commits[3:] == [[b"c", b"d"]]


def test_together_is_lost_together() -> None:
    bench = Bench()
    bench.disk.full = True
    with bench.journal.together():
        bench.put(b"a")
        bench.put(b"b")
    bench.env.run_for(0.1)
    assert bench.lost == [b"a", b"b"] and bench.saved == []


def test_all_are_told_though_each_of_them_raises() -> None:
    bench, told = Bench(), list[int]()

    def end(number: int) -> None:
        told.append(number)
        raise ValueError(number)

    bench.put(b"first")  # its commit is under way, and the others share the next one
    for number in range(2000):
        bench.journal.append([("frames", b"%d" % number, b"")], saved=partial(end, number))
    with pytest.raises(ValueError, match=r"^1999$") as raised:
        bench.env.run_for(1.0)
    assert told == [*range(2000)]
    assert raised.value.__context__ is not None


def test_received_frames_give_way_while_a_caller_waits_for_the_disk_and_after_a_long_turn() -> None:
    bench = Bench()
    bench.env.run_for(1.0)
    now, journal = bench.env.mono(), bench.journal
    bench.take_in(b"a")
    assert journal.give_way_ns(now - 1000) == 0
    bench.put(b"own")
    while b"own" not in bench.saved:
        assert journal.give_way_ns(0) == GIVE_WAY_NS_MAX
        bench.env.run_for(0.0001)
    now = bench.env.mono()
    assert [journal.give_way_ns(now - took) for took in (LONG_TURN_NS - 1, LONG_TURN_NS)] == [0, YIELD_NS]


def test_pauses_that_overlap_add_up() -> None:
    bench = Bench()
    bench.env.run_for(1.0)
    bench.put(b"own")
    assert [bench.journal.give_way_ns(bench.env.mono() - 1000) for _ in range(3)] == [2000, 4000, 6000]


def test_frames_that_wait_for_room_are_let_in_when_the_disk_refuses() -> None:
    """Otherwise a full node never read the drop of the space that had filled it."""
    bench = Bench()
    capacities = []
    bench.journal.on_capacity = lambda: capacities.append(bench.journal.has_spare_capacity)
    bench.disk.full = True
    bench.journal.add(("frames", b"a", bytes(DEFERRED_BYTES_MAX)), bench.saved.extend, b"a")
    assert not bench.journal.has_spare_capacity
    bench.env.run_for(1.0)
    assert capacities == [True]
