"""Spaces that are dropped: gone from every member, disk and memory, and begun anew by whoever opens them again."""

from __future__ import annotations

import asyncio

import pytest

from gossamer.mesh.base.errors import NotConfirmed, SpaceDropped, SpaceReadOnly, TooManySpaces
from gossamer.mesh.protocol.effects import Ended
from gossamer.mesh.protocol.facts import Dropped, SpaceRemoved
from gossamer.mesh.protocol.generations import Generations, read_stream
from gossamer.mesh.state.base import records
from gossamer.transport.base import StorageFault
from tests import inside
from tests.mesh.state.harness import Peer, pair
from tests.mesh.state.test_waiting import run

TABLES = (records.OWN, records.FRAMES, records.BASE, records.FORKS, records.APART, records.LOST)


def kept_of(peer: Peer, stream: str) -> int:
    """How many records a disk holds of a stream."""
    key = records.stream_key(stream)
    return sum(len(list(peer.disk.scan(table, key, records.after_prefix(key)))) for table in TABLES)


def test_it_is_gone_everywhere_and_begins_anew() -> None:
    table, a, b = pair()
    jobs, theirs = a.space("jobs"), b.space("jobs")
    jobs.counter("n").increment(5)
    table.env.run_for(0.1)
    assert theirs.value == {"n": 5}
    assert run(table, a.spaces.opened.drop("jobs"))
    table.env.run_for(0.1)
    for each, old in ((a, jobs), (b, theirs)):
        assert each.spaces.names == [] and kept_of(each, "jobs") == 0
        assert each.told(SpaceRemoved) == [SpaceRemoved("jobs")] and each.fed(Ended) == [Ended("jobs", 1)]
        assert old.value == {}
        with pytest.raises(SpaceDropped, match="'jobs'"):
            old.counter("n").increment()
        with pytest.raises(SpaceDropped):
            old.watch()
    b.space("jobs").counter("n").increment(1)
    table.env.run_for(0.1)
    assert a.space("jobs").value == {"n": 1} and a.space("jobs").name == "jobs" and a.spaces.names == ["jobs"]
    assert not run(table, a.spaces.opened.drop("never heard of"))


def test_what_waits_on_it_ends() -> None:
    table, a, b = pair()
    table.isolate(b)
    a.space("jobs").counter("n").increment()
    watch = a.space("jobs").watch()

    async def confirm_and_drop() -> None:
        confirming = asyncio.ensure_future(a.space("jobs").confirm("all", timeout=None))
        reading = asyncio.ensure_future(anext(watch, None))
        await a.space("jobs").flush()
        assert await a.spaces.opened.drop("jobs")
        with pytest.raises(SpaceDropped):
            await confirming
        assert await reading is None

    run(table, confirm_and_drop())


def test_who_was_away_with_old_data_lets_it_go_and_keeps_what_is_new() -> None:
    table, a, b = pair(fold_frames=4, fold_bytes=256, durable_every_s=0.1)
    for _ in range(10):
        a.space("jobs").counter("n").increment()
        table.env.run_for(0.1)
    table.isolate(b)
    b.space("jobs").counter("n").increment(100)
    table.env.run_for(0.1)
    b.crash()
    assert run(table, a.spaces.opened.drop("jobs"))
    a.space("jobs").counter("n").increment(7)
    table.env.run_for(0.1)
    b = Peer(table, "b", b.disk)
    assert b.space("jobs").value == {"n": 110}
    table.heal()
    table.link_all()
    table.repair()
    assert b.space("jobs").value == a.space("jobs").value == {"n": 7}
    assert kept_of(a, "jobs") == kept_of(b, "jobs") == 0
    b.crash()
    b = Peer(table, "b", b.disk)
    assert b.space("jobs").value == {"n": 7}, "after a restart the name still stands for the new one"


def test_both_sides_of_a_cut_drop_it_and_go_on() -> None:
    """Each knew of the drop when it wrote: what both wrote since is there."""
    table, a, b = pair()
    a.space("jobs").set("s").add("old")
    table.env.run_for(0.1)
    table.isolate(b)
    for each in (a, b):
        assert run(table, each.spaces.opened.drop("jobs"))
        each.space("jobs").set("s").add(each.name)
        table.env.run_for(0.1)
    table.heal()
    table.repair()
    assert a.space("jobs").value == b.space("jobs").value == {"s": ["a", "b"]}


def test_a_crash_between_the_decision_and_the_removal() -> None:
    table, a, _ = pair()
    a.space("jobs").counter("n").increment()
    table.env.run_for(0.1)
    commits = a.disk.commits

    def gate(count: int) -> None:
        if count > commits:
            raise SystemExit  # the power goes after the commit that holds the decision

    a.disk.gate = gate
    with pytest.raises(BaseException):  # noqa: B017
        run(table, a.spaces.opened.drop("jobs"))
    a.crash()
    a.disk.gate = lambda count: None
    assert kept_of(a, "jobs") > 0
    a = Peer(table, "a", a.disk)
    table.env.run_for(0.1)
    assert a.spaces.names == [] and kept_of(a, "jobs") == 0


def test_a_full_node_can_drop_one_and_take_another() -> None:
    table, a, b = pair(spaces_max=2)
    a.space("one").counter("n").increment()
    a.space("two").counter("n").increment()
    with pytest.raises(TooManySpaces):
        a.space("three")
    table.env.run_for(0.1)
    assert run(table, a.spaces.opened.drop("one"))
    a.space("three").counter("n").increment()
    table.env.run_for(0.1)
    assert b.spaces.names == ["two", "three"] and b.told(Dropped) == []


def test_a_transaction_at_hand_goes_with_the_space() -> None:
    table, a, b = pair()
    a.space("jobs").counter("n").increment()
    table.env.run_for(0.1)
    old = b.space("jobs")

    async def slow() -> None:
        with old.transaction():
            old.counter("n").increment()
            assert await a.spaces.opened.drop("jobs")
            table.env.run_for(0.1)

    with pytest.raises(Exception, match="an await"):
        run(table, slow())
    table.env.run_for(0.1)
    assert old.value == {} and kept_of(b, "jobs") == 0
    with pytest.raises(SpaceDropped):
        old.counter("n").increment()


@pytest.mark.parametrize("name", ["gossamer.decisions", "x" * 128])
def test_some_cannot_be_dropped(name: str) -> None:
    table, a, _ = pair()
    a.space(name).counter("n").increment()
    with pytest.raises(ValueError, match="space"):
        run(table, a.spaces.opened.drop(name))
    assert a.space(name).value == {"n": 1}


def test_streams_are_told_apart_from_names() -> None:
    generations = Generations()
    assert generations.stream_of("a") == "a" and not generations.is_over("a")
    assert generations.raise_to("a", 2) and not generations.raise_to("a", 1)
    assert [generations.is_over(each) for each in ("a", "a\x001", "a\x002", "b", "\0a")] == [True, True] + 3 * [False]
    assert read_stream(generations.stream_of("a")) == ("a", 2)
    for name in ("a\0", "a\0b", "a\x0001", "\x001", "a\0²", "a\x001000000"):
        assert read_stream(name) == (name, 0)


def test_what_was_written_since_says_that_it_was_dropped() -> None:
    """The member that decided it may be lost before it told anybody."""
    table, a, b = pair()
    a.space("jobs").counter("n").increment()
    table.env.run_for(0.1)
    table.isolate(b)
    assert run(table, a.spaces.opened.drop("jobs"))
    a.space("jobs").counter("n").increment(5)
    table.env.run_for(0.1)
    (raw,) = a.spaces.logs.frames_after(inside.replicas(a.spaces)["jobs\x001"].writer.own.slot, 0, 1 << 20) or []
    b.receive(a.id, raw)
    table.env.run_for(0.1)
    assert b.space("jobs").value == {"n": 5} and kept_of(b, "jobs") == 0
    b.crash()
    b = Peer(table, "b", b.disk)
    assert b.space("jobs").value == {"n": 5}


@pytest.mark.parametrize("error", [NotConfirmed, SpaceReadOnly, StorageFault])
def test_errors_name_a_reopened_space_as_the_program_does(error: type[Exception]) -> None:
    table, a, b = pair()
    a.space("jobs").counter("n").increment()
    assert run(table, a.spaces.opened.drop("jobs"))
    table.env.run_for(0.1)
    table.isolate(b)
    jobs = a.space("jobs")
    jobs.counter("n").increment()
    table.env.run_for(0.1)
    with pytest.raises(error, match="'jobs'"):
        if error is NotConfirmed:
            run(table, jobs.confirm("all", timeout=0.2))
        elif error is SpaceReadOnly:
            a.disk.full = True
            run(table, jobs.flush())
        else:
            inside.replica(jobs).state.base.blocks.read(bytes(16))
