"""A request to a peer that crashes fails at once, also on a link that was opened on demand."""

import asyncio
import logging

from gossamer import AnswerLost, DialerConfig, HyParViewConfig, Node, NodeConfig, StackConfig, SwimConfig
from gossamer.sim import World

FEW_LINKS = StackConfig(
    hyparview=HyParViewConfig(full_members_max=3, active_min=3, active_max=3, links_max=4),
    swim=SwimConfig(unlinked_members_max=2),
)


async def stall(request):
    await asyncio.sleep(100)


async def ask(one, other):
    try:
        await one.node.request(other.name, "stall", None, timeout=60.0)
    except AnswerLost:
        return
    raise AssertionError("it was answered")


def program(name, **options):
    config = NodeConfig(stack=FEW_LINKS, dialer=DialerConfig(cached_links=1))
    node = Node(name, secret="the secret of a world", config=config, **options)
    node.on("stall")(stall)
    return node


logging.disable()
with World(0, program=program, latency=(0.005, 0.005)) as world:
    target, *callers = world.spawn(9)
    world.run_for(4.0)
    calls = [world.start_in(each, ask(each, target)) for each in callers]  # only three of them are its neighbours
    world.run_for(2.0)
    assert not any(each.done() for each in calls)
    target.kill()
    world.run_until(lambda: all(each.done() for each in calls), within=0.5)
