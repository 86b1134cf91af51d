"""A job with `timeout=600` outlasts the reboot of its only worker. An item that hangs ends at the
capability's limit. A package that no reachable worker has ends the job at once."""

import asyncio
import logging

from gossamer import Agent, HandlerFailed, Node
from gossamer.sim import World

logging.disable(logging.CRITICAL)


def program(name, **options):
    agent = Agent("worker")

    @agent.capability("work", idempotent=True, max_concurrency=2)
    async def work(seconds: int) -> int:
        if seconds < 0:
            raise ModuleNotFoundError("No module named 'openpyxl'")
        return await asyncio.sleep(seconds, seconds)

    node = Node(name, **options)
    node.add(agent)
    return node


def job(items, timeout):
    return world.start_in(desk, desk.node.call_each("work", items, timeout=timeout, return_exceptions=True))


with World(seed=1) as world:
    (desk,) = world.spawn(names=["desk"])
    (attic,) = world.spawn(names=["attic"], program=program)
    world.run_for(10)
    running = job([1] * 20, 600)
    world.run_for(3)
    attic.kill()
    world.run_for(90)
    attic.restart()
    world.run_until(running.done, within=100)
    assert running.result() == [1] * 20, f"after a reboot of 90 s: {running.result()[-1]!r}"

    running = job([10**6], 600)
    world.run_for(305)
    assert running.done() and isinstance(running.result()[0], HandlerFailed), "the item that hangs has not failed"

    (cellar,) = world.spawn(names=["cellar"], program=program)
    world.run_for(10)
    running = job([1] * 20 + [-1], None)
    world.run_for(2)
    cellar.kill()
    world.run_for(20)
    assert running.done() and isinstance(running.result()[-1], HandlerFailed), "the item waits for a dead worker"
