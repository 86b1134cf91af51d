"""Transfers keep long links busy, do not overload slow ones, and avoid the network where they can."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES
from gossamer.sim import World


def noise(parts: float, seed: int = 0) -> bytes:
    return Random(seed).randbytes(round(parts * CHUNK_BYTES))


async def at_once(function, arguments) -> list:
    return await asyncio.gather(*map(function, arguments))


@pytest.mark.parametrize(("blobs", "parts"), [(1, 60), (60, 1)])
def test_puts_take_far_fewer_round_trips_than_they_have_parts(blobs: int, parts: int) -> None:
    with World(seed=1, latency=(0.05, 0.0)) as world:
        anna, _ = world.spawn(2)
        world.run_for(3)
        began = world.now
        refs = world.run(at_once(anna.node.blobs.put, [noise(parts, seed) for seed in range(blobs)]))
        assert {ref.copies for ref in refs} == {2}
        assert world.now - began < 0.1 * blobs * parts / 2


@pytest.mark.parametrize(("bytes_per_s", "blobs", "parts"), [(20_000, 1, 6), (60_000, 1, 16), (300_000, 8, 4)])
def test_a_slow_link_carries_little_twice(world: World, bytes_per_s: int, blobs: int, parts: int) -> None:
    anna, _ = world.spawn(2)
    (reader,) = world.spawn(1, keeper=False)
    world.run_for(3)
    world.bandwidth(bytes_per_s)
    contents = [noise(parts, seed) for seed in range(blobs)]
    ideal_s = sum(map(len, contents)) / bytes_per_s
    refs = world.run(at_once(anna.node.blobs.put, contents), within=1.2 * ideal_s)
    assert {ref.copies for ref in refs} == {2}
    assert world.run(at_once(reader.node.blobs.get, refs), within=3 * ideal_s) == contents


def test_each_keeper_reads_its_own_copy(world: World) -> None:
    hosts = world.spawn(3)
    world.run_for(3)
    data = noise(5)
    ref = world.run(hosts[0].node.blobs.put(data, copies=3))
    world.bandwidth(CHUNK_BYTES)
    for host in hosts:
        assert world.run(host.node.blobs.get(ref), within=0.5) == data


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 60))])
def test_each_counted_copy_is_whole_after_faults_during_the_put(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed, latency=(0.02, 0.002)) as world:
        anna, bob = world.spawn(2)
        world.run_for(3)
        data = noise(rng.uniform(20, 40), seed)
        putting = world.start_in(anna, anna.node.blobs.put(data))
        world.run_for(rng.uniform(0.05, 0.3))
        assert not putting.done()
        if seed % 2:
            world.reset_connections(anna, bob)
        else:
            with world.clog(anna, bob):
                world.run_for(rng.uniform(0.6, 1.2))
        world.run_until(putting.done, within=60)
        assert putting.result().copies == 2
        anna.crash()
        assert world.run(bob.node.blobs.get(putting.result())) == data
