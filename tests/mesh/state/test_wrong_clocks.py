"""Timestamps and the ids of ``add`` on a node whose clock is unset or wrong."""

from dataclasses import dataclass

import pytest

from gossamer.crdt import Document
from gossamer.crdt.core.hlc import HLC_MAX, Hlc
from gossamer.mesh.protocol.facts import ClockAhead
from gossamer.transport.base import SECOND
from tests import inside
from tests.mesh.state.harness import Peer, Table

COMPACTING = {"fold_frames": 4, "fold_bytes": 512, "durable_every_s": 0.5, "absent_log_bytes_max": 1024}
YEAR_NS = 365 * 86_400 * SECOND


@dataclass
class Entry:
    number: int


def add(peer, count=1):
    ids = [peer.space().table("entries", Entry).add(Entry(number)) for number in range(count)]
    peer.table.env.run_for(3.0)
    return ids


def booted_in_1970(peer, monkeypatch, **config):
    """Restart ``peer`` with a clock that is unset while it reads its disk."""
    env = peer.table.env
    peer.crash()

    def unset(name, node=env.node):
        node_env = node(name)
        node_env.skew_ns = 20 * SECOND - node_env.now()
        return node_env

    with monkeypatch.context() as patch:
        patch.setattr(env, "node", unset)
        return Peer(peer.table, peer.name, disk=peer.disk, **config)


def test_ids_differ_even_if_a_restart_repeats_the_timestamp():
    now_ms = [10**12]
    doc = Document("logger", lambda: now_ms[0])
    ids = [doc.table("entries", Entry).add(Entry(0))]
    for boot in range(1, 20):
        now_ms[0] += 10**9
        doc.register("late").set(boot)
        now_ms[0] = 10**12
        doc = Document.load(doc.snapshot(), "logger", clock_ms=lambda: now_ms[0])
        ids.append(doc.table("entries", Entry).add(Entry(boot)))
    assert len({id[:12] for id in ids}) == 1, "the timestamps have not repeated"
    assert [doc.table("entries", Entry)[id].number for id in ids] == list(range(20))


@pytest.mark.parametrize("config", [{}, COMPACTING], ids=["frames", "snapshot"])
@pytest.mark.parametrize("writer", ["a", "b"])
def test_after_a_boot_in_1970_new_ids_follow_all_stored_ones(writer, config, monkeypatch):
    table = Table()
    peers = {name: Peer(table, name, **config) for name in "ab"}
    earlier = add(peers[writer], 50)
    assert bool(inside.replica(peers["a"].space()).state.frames) != bool(config)
    for _ in range(2):
        peers["a"] = booted_in_1970(peers["a"], monkeypatch, **config)
        earlier += add(peers["a"], 50)
    assert list(peers["a"].space().table("entries", Entry)) == earlier


def test_a_snapshot_from_a_peer_does_not_set_timestamps_back(monkeypatch):
    config = {**COMPACTING, "join_inline_bytes": 0}
    table = Table()
    a = Peer(table, "a", **config)
    earlier = add(a, 50)
    b = Peer(table, "b", **config)
    table.repair()
    b = booted_in_1970(b, monkeypatch, **config)
    table.isolate(b)
    for _ in range(4):
        add(a, 50)
    table.heal()
    table.snapshot_bytes = 0
    table.repair()
    assert table.snapshot_bytes
    assert add(b) > earlier[-1:]


def test_a_forged_timestamp_cannot_use_up_an_unset_clock():
    clock = Hlc(lambda: 20_000)
    clock.observe(10**18)
    clock.observe(HLC_MAX)
    clock.follow_ignored()
    assert clock.tick() == 10**18 + 1


def test_the_remedy_for_a_clock_that_was_ahead_works():
    table = Table()
    a, b = Peer(table, "a"), Peer(table, "b")
    a.env.skew_ns = 5 * YEAR_NS
    (wrong,) = add(a)
    a.env.skew_ns = 0
    assert add(a) > [wrong]
    assert "new data directory" in b.told(ClockAhead)[0].line()
    a.crash()
    renewed = Peer(table, "c")
    table.repair()
    assert wrong in renewed.space().table("entries", Entry)
    assert add(renewed) < [wrong]
