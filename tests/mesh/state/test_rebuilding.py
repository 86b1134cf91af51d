"""A large space is read again away from the loop when some of it counts no more; it ends as a small one does."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.base.errors import SpaceReadOnly, SpaceRestoring
from gossamer.mesh.protocol.facts import LogForked, StateLost
from gossamer.transport.frame import parse
from tests import inside
from tests.mesh.state.harness import Peer, Table, forged, frames_of, own_log_seen, pair, slot_of
from tests.mesh.state.test_waiting import run

LARGE = {"join_inline_bytes": 0}  # whatever its size
ACTS = ["write", "write elsewhere", "a moment", "time", "disk full", "disk free", "fork", "transaction"]


@settings(max_examples=60, deadline=None)
@given(st.lists(st.sampled_from(ACTS), max_size=14), st.booleans(), st.booleans())
def test_all_agree_and_nothing_that_was_on_disk_is_lost(acts: list[str], is_large: bool, is_compacted: bool) -> None:
    """Law: whatever happens while a document is replaced, all members end alike, with every write that was durable."""
    table = Table()
    config = (LARGE if is_large else {}) | ({"fold_frames": 2, "fold_bytes": 1} if is_compacted else {})
    a, b, c = (Peer(table, name, **config) for name in "abc")
    table.link_all()
    theirs = frames_of(c, 2)
    pending, durable, has_forked = set[int](), set[int](), False
    for number, act in enumerate(acts):
        match act:
            case "write" | "transaction":
                try:
                    if act == "write":
                        a.space().set("a").add(number)
                    else:
                        with a.space().transaction():
                            a.space().set("a").add(number)
                            a.space().counter("n").increment(0)
                    pending.add(number)
                except SpaceReadOnly:
                    pass
            case "write elsewhere":
                b.space().set("b").add(number)
                durable.add(-number)
            case "a moment":
                table.env.turn()
            case "time":
                table.env.run_for(1.0)
            case "disk full" | "disk free":
                a.disk.full = act == "disk full"
            case "fork" if not has_forked:
                has_forked = True
                other = forged(c, 2, parse(theirs[0]).digest, 50)
                a.receive(b.id, other)
        own = inside.replicas(a.spaces)["main"].writer.own
        if not own.unsaved and own.saved == own.head and act == "time" and not a.disk.full:
            durable |= pending & set(a.space().value.get("a", ()))
    a.disk.full = False
    table.env.run_for(20.0)
    table.repair()
    values = [each.space().value for each in (a, b, c)]
    assert values[0] == values[1] == values[2]
    assert a.space().digest() == b.space().digest() == c.space().digest()
    there = {*values[0].get("a", ()), *(-number for number in values[0].get("b", ()))}
    assert durable <= there
    assert there <= pending | durable
    if not is_compacted:  # below a floor all had agreed on one history, and nothing is dropped
        assert bool(a.told(LogForked)) == has_forked
    if pending - there:
        assert a.told(StateLost)


def test_while_writes_are_undone_in_a_large_space_it_is_read_and_a_write_can_wait() -> None:
    table, a, b = pair(**LARGE)
    frames_of(a, 2)
    a.space().counter("n").increment(100)
    own_log_seen(a, slot_of(a), 99)  # this disk is an older one
    assert a.space().value == {"n": 102}
    with pytest.raises(SpaceRestoring, match=r"await space.flush\(\)"):
        a.space().counter("n").increment()
    b.space().counter("n").increment(10)
    run(table, a.space().flush())
    a.space().counter("n").increment(1000)
    table.repair()
    assert a.space().value == b.space().value == {"n": 1012}
    assert [(fact.first, fact.last) for fact in a.told(StateLost)] == [(3, 3)]


def test_a_large_space_whose_disk_cannot_be_read_stays_as_it_was_and_tries_again() -> None:
    table, a, b = pair(**LARGE)
    frames_of(a, 2)
    a.space().counter("n").increment(100)
    a.disk.unreadable = True
    own_log_seen(a, slot_of(a), 99)
    table.env.run_for(1.0)
    for _ in range(2):
        with pytest.raises(SpaceReadOnly, match=r"input/output error|read from disk again"):
            a.space().counter("n").increment()
        table.env.run_for(1.0)
    assert a.space().value == {"n": 102}
    a.disk.unreadable = False
    with pytest.raises(SpaceReadOnly):
        a.space().counter("n").increment()
    table.env.run_for(1.0)
    a.space().counter("n").increment()
    table.repair()
    assert a.space().value == b.space().value == {"n": 3}


def test_watchers_get_what_was_undone_in_a_large_space() -> None:
    table, a, _ = pair(**LARGE)
    frames_of(a, 2)
    a.space().register("r").set(1)
    watch = a.space().watch()
    own_log_seen(a, slot_of(a), 99)
    table.env.run_for(1.0)
    assert [(event.key, event.present) for event in watch.take_all()] == [("r", False)]


def test_a_node_that_ends_while_a_space_is_read_again_leaves_nobody_waiting() -> None:
    table, a, _ = pair(**LARGE)
    frames_of(a, 2)
    a.space().counter("n").increment(100)
    own_log_seen(a, slot_of(a), 99)

    async def story() -> None:
        flush = asyncio.ensure_future(a.space().flush())
        await asyncio.sleep(0)
        await a.spaces.close()
        await flush

    run(table, story())
    a.crash()
    assert Peer(table, "a", disk=a.disk).space().value == {"n": 2}
