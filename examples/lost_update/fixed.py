"""The box office without the race: a seat is reserved before the payment, and the count never falls below zero.

gossamer sim swarm examples/lost_update/fixed.py --seeds 50
"""

from __future__ import annotations

from typing import Any

from gossamer import Node
from gossamer.crdt import CrdtError
from gossamer.sim import World, scenario

from shop import SEATS, charge
from story import sell


def open_office(node: Node) -> None:
    """Register the handler that sells seats on this node."""
    seats = node.bounded_counter("seats")
    seats.increment(SEATS)

    @node.on("buy")
    async def buy(request: Any) -> str:
        try:
            seats.decrement()
        except CrdtError:
            return "sold out"
        try:
            await charge(request.body)
        except BaseException:
            seats.increment()  # the payment failed
            raise
        node.set("sold").add(request.body)
        return "sold"


@scenario(nodes=3, seeds=range(5))
def box_office(world: World) -> None:
    """Every seat that was sold is counted, even during a network partition."""
    sell(world, open_office, lambda node: node.bounded_counter("seats").value)
