"""A node whose event loop stands still, or that is cut off, just after its start or just before its stop."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from gossamer.sim import World

SEEDS = range(6)


def after_a_stall(world: World, member, seconds: float, program):
    """Run ``program`` first when ``member`` wakes."""

    async def late():
        await asyncio.sleep(0.001)
        return await program()

    running = world.start_in(member, late())
    world.run_for(0.0005)
    member.pause(seconds)
    world.run_for(seconds + 30.0)
    return running.result()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("seconds", [0.7, 2.5, 12.0])
@pytest.mark.parametrize("what", ["message", "write", "partial write"])
def test_what_is_sent_between_a_stall_and_a_stop_arrives(what: str, seconds: float, seed: int, caplog) -> None:
    replicas = 2 if what == "partial write" else None
    with World(seed) as world:
        (reader, *_), (script,) = world.spawn(3), world.spawn(names=["script"], data=None)
        world.run_for(3.0 + Random(seed).random())
        heard = []

        async def listen() -> None:
            async with reader.node.subscribe("news") as news:
                async for each in news:
                    heard.append(each.body)

        async def finish() -> None:
            if what == "message":
                await script.node.publish("news", "done")
            else:
                space.counter("n").increment()
            await script.node.stop()

        world.start_in(reader, listen())
        space = script.node.space("s", replicas=replicas)
        world.run_for(2.0)
        after_a_stall(world, script, seconds, finish)
        kept = reader.node.space("s", replicas=replicas)
        world.run_in(reader, kept.ready())
        assert len(heard) + kept.counter("n").value == 1
        assert "this node stops" not in caplog.text


def test_a_node_that_is_not_heard_between_a_stall_and_its_stop_warns(caplog) -> None:
    with World(0) as world:
        (first, _), (script,) = world.spawn(2), world.spawn(names=["script"], data=None)
        world.run_for(3.0)

        async def finish() -> None:
            await script.node.publish("news", "done")
            await script.node.stop()

        async def cut_off() -> None:
            await asyncio.sleep(4.9)
            world.partition([script])

        world.start_in(first, cut_off())
        after_a_stall(world, script, 5.0, finish)
        assert "may be on no other node" in caplog.text


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("replicas", [None, 2])
def test_a_stall_at_the_start_does_not_make_a_space_ready_and_empty(replicas: int | None, seed: int) -> None:
    with World(seed) as world:
        first, *_ = world.spawn(3)
        world.run_for(3.0)
        first.node.space("s", replicas=replicas).counter("n").increment()
        world.run_for(2.0)
        (new,) = world.spawn(names=["new"])

        async def read() -> int:
            space = new.node.space("s", replicas=replicas)
            await space.ready()
            return space.counter("n").value

        assert after_a_stall(world, new, 11.0, read) == 1


def test_a_node_that_stalls_all_the_time_still_ends_its_search() -> None:
    with World(0) as world:
        (alone,) = world.spawn()
        ready = world.start_in(alone, alone.node.space("s").ready())
        for _ in range(8):
            alone.pause(1.0)
            world.run_for(1.001)
        ready.result()


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("when", ["before", "unnoticed", "noticed", "healed"])
@pytest.mark.parametrize("what", ["message", "write", "write to a disk"])
def test_a_stop_after_a_cut_warns_exactly_if_something_is_lost(what: str, when: str, seed: int, caplog) -> None:
    with World(seed) as world:
        reader, other = world.spawn(2)
        (script,) = world.spawn(names=["script"], **({} if what == "write to a disk" else {"data": None}))
        world.run_for(3.0 + Random(seed).random())
        heard = []

        async def listen() -> None:
            async with reader.node.subscribe("news") as news:
                async for each in news:
                    heard.append(each.body)

        async def send_if(is_time: bool) -> None:
            if is_time and what == "message":
                await script.node.publish("news", "done")
            elif is_time:
                script.node.counter("n").increment()
            await asyncio.sleep(10.0)

        world.start_in(reader, listen())
        world.run_in(script, send_if(when == "before"))
        with world.partition([script], [reader, other]):
            world.run_in(script, send_if(when == "unnoticed"))
            world.run_in(script, send_if(when in ("noticed", "healed")))
            if when != "healed":
                world.run_in(script, script.node.stop())
        world.run_for(15.0)
        if when == "healed":
            world.run_in(script, script.node.stop())
        is_lost = len(heard) + reader.node.counter("n").value == 0 and what != "write to a disk"
        assert ("may be lost" in caplog.text) == is_lost
        assert is_lost == (when in ("unnoticed", "noticed") and what != "write to a disk")


@pytest.mark.parametrize("after_s", [0.0, 5.0])
def test_a_stop_does_not_warn_if_the_other_process_has_ended(after_s: float, caplog) -> None:
    with World(0) as world:
        other, script = world.spawn(2)
        world.run_for(3.0)
        other.kill()
        world.run_for(after_s)
        world.run_in(script, script.node.publish("news", "done"))
        world.run_for(5.0)
        script.stop()
        assert "may be lost" not in caplog.text
