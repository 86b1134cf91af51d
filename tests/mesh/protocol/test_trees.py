"""Trees above a full mesh, on a map: as short as the links allow, also after the roads have changed."""

from __future__ import annotations

import heapq
from random import Random

import pytest

from gossamer.transport.base import MILLISECOND, SECOND
from tests.core_network import Wire
from tests.mesh.protocol.test_overlay import grown, is_connected

APART_MS = 80.0


def shortest_ns(wire: Wire, source: str) -> int:
    """To the furthest node over the links there are (Dijkstra): what no broadcast can be faster than."""
    hop = int(sum(wire.latency_ms) / 2 * MILLISECOND)
    far = {source: 0}
    queue = [(0, source)]
    while queue:
        so_far, name = heapq.heappop(queue)
        for peer in wire[name].links:
            other = wire.by_id[peer]
            there = so_far + hop + wire.distance_ns(wire[name], other)
            if there < far.get(other.name, 1 << 62):
                far[other.name] = there
                heapq.heappush(queue, (there, other.name))
    return max(far.values())


def deliver(wire: Wire, source: str) -> tuple[float, int]:
    """One write: how late the last node had it, in shortest paths, and how many payloads that took."""
    before, floor = wire.frames, shortest_ns(wire, source)
    wire[source].write()
    took = wire.run_until(wire.agree, within_s=5.0)
    wire.run_for(1.0)
    return took * SECOND / floor, wire.frames - before


@pytest.mark.slow
def test_a_tree_is_short_and_stays_so_when_the_roads_change() -> None:
    """Within 1.5 shortest paths and 5 % of one payload a node, and again a while after every latency was redrawn: it
    was 1.7 to 2.1 for ever."""
    wire = grown(24, 1, apart_ms=APART_MS)
    assert is_connected(wire)
    for _ in range(2):
        deliver(wire, "n03")
    settled = [deliver(wire, "n03") for _ in range(4)]
    assert max(late for late, _ in settled) < 1.5
    assert sum(frames for _, frames in settled) <= 4 * 23 * 1.05
    rng = Random(1)
    wire.places = {name: (rng.uniform(0, APART_MS), rng.uniform(0, APART_MS)) for name in wire.boxes}
    changed = [deliver(wire, "n03") for _ in range(40)]
    assert changed[0][0] > 1.5, "the change did bite"
    assert max(late for late, _ in changed[-6:]) < 1.5
    assert sum(frames for _, frames in changed[-6:]) <= 6 * 23 * 1.05


def test_a_first_write_is_no_flood() -> None:
    """The first frame of an origin comes about five times, and not by each of a dozen links; all have it as soon."""
    wire = grown(30, 1)
    before = wire.frames
    wire["n03"].write()
    assert wire.run_until(wire.agree, within_s=1.0) < 0.2
    links = sum(len(each.links) for each in wire.boxes.values())
    assert wire.frames - before <= min(links, 30 * 6 + 16)
