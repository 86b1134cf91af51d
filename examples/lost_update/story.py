"""A scenario with a box office, eight customers and random faults, which checks an invariant at the end.

Find the race, shrink the run, and view its report:

    gossamer sim swarm examples/lost_update/story.py --seeds 50
    gossamer sim shrink examples/lost_update/story.py --seed 1
    gossamer sim replay box-office-0.replay.json --report box-office.html
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from gossamer import MeshError
from gossamer.sim import Nemesis, World, converged, draw_plan, everybody_sees_everybody, scenario

from shop import SEATS, open_office

SECONDS = 8.0


@scenario(nodes=3, seeds=range(5))
def box_office(world: World) -> None:
    """Every seat that was sold is counted."""
    sell(world, open_office, lambda node: node.register("left").value)


def sell(world: World, opened: Callable[[Any], None], left: Callable[[Any], int | None]) -> None:
    """Open an office on the first node, send requests from the others, and check the count."""
    world.run_until(everybody_sees_everybody)
    office, *others = world.nodes
    opened(office.node)
    rng = world.seed.stream("customers")
    for number in range(8):
        world.start(customer(world, office.name, others[number % len(others)], number, rng.random() * SECONDS))
    nemesis = Nemesis(world, draw_plan(world, SECONDS, ("partition", "latency", "loss", "clog")))
    nemesis.run(SECONDS)
    nemesis.end()
    world.run_for(5.0)
    world.run_until(converged, within=20.0)
    sold, rest = len(office.node.set("sold")), left(office.node)
    world.sometimes(sold < 8, "somebody got no seat")
    assert sold == 0 or rest == SEATS - sold, f"{sold} seats were sold and {rest} of {SEATS} are left"


async def customer(world: World, office: str, here: Any, number: int, wait: float) -> None:
    """Request a seat from the office, through the customer's node."""
    await asyncio.sleep(wait)
    name = f"customer-{number}"
    if world.operation(name):  # named, so that shrinking can omit this operation
        try:
            await here.node.request(office, "buy", name)
        except MeshError:
            pass  # the seat may or may not be sold; the count must be correct either way
