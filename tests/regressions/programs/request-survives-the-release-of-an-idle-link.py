"""In a mesh without faults, a request is answered although an idle link closes just then."""

import asyncio
import logging

from gossamer import DialerConfig, HyParViewConfig, Node, NodeConfig, StackConfig, SwimConfig
from gossamer.sim import World

FEW_LINKS = StackConfig(
    hyparview=HyParViewConfig(full_members_max=3, active_min=3, active_max=3, links_max=4),
    swim=SwimConfig(unlinked_members_max=2),
)


async def echo(request):
    await asyncio.sleep(request.body[1])
    return request.body[0]


async def ask(one, other, number, takes, after):
    await asyncio.sleep(after)
    assert await one.node.request(other.name, "echo", [number, takes], timeout=60.0) == number


def ask_while_nodes_join(seed, dialer):
    def program(name, **options):
        node = Node(name, secret="the secret of a world", config=NodeConfig(stack=FEW_LINKS, dialer=dialer), **options)
        node.on("echo")(echo)
        return node

    with World(seed, program=program, latency=(0.005, 0.005)) as world:
        nodes = world.spawn(9)
        world.run_for(4.0)
        rng, calls = world.seed.stream("calls"), []
        for number in range(200):
            one, other = rng.sample(nodes, 2)
            calls.append(world.start_in(one, ask(one, other, number, rng.choice([0, 0, 0.4]), rng.uniform(0, 3))))
        world.run_for(1.0)
        world.spawn(2)
        world.run_until(lambda: all(each.done() for each in calls), within=5.0)


logging.disable()
ask_while_nodes_join(832437, DialerConfig(cached_links=1))
ask_while_nodes_join(2347, DialerConfig(cached_links=1, open_links_max=5))
