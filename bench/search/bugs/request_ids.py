"""Two clients buy numbered tickets from a server, and retry with an idempotency key.

An order gets at most one ticket, and a client receives the ticket of its own order.
"""

import asyncio
import itertools
import random
import uuid
from collections import Counter
from enum import Enum, auto
from functools import partial

from bench.search.bugs.plumbing import Endpoint, Log, read_records, run_faults
from gossamer.sim import World, scenario

ATTEMPTS = 6
IDLE_S = (0.5, 1.0)


class Flaw(Enum):
    DEDUPLICATION_IN_MEMORY = auto()
    EFFECT_AND_KEY_IN_TWO_STEPS = auto()
    REQUEST_COUNTER_RESTARTS = auto()


async def server(flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open("server")
    sales = Log("sales.log")
    sold = len(sales.recovered)
    tickets: dict[str, int] = {}  # by idempotency key
    keys = None
    if flaw is Flaw.EFFECT_AND_KEY_IN_TWO_STEPS:
        keys = Log("keys.log")
        tickets.update(keys.recovered)
    elif flaw is not Flaw.DEDUPLICATION_IN_MEMORY:
        tickets.update(sales.recovered)

    while True:
        request = await endpoint.receive()
        key = request["key"]
        if key not in tickets:
            sold += 1
            sales.append([key, sold])
            if keys is not None:
                keys.append([key, sold])
            tickets[key] = sold
        endpoint.reply(request, ticket=tickets[key])


async def client(name: str, receipts: dict[str, int], flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open(name)
    # The prefix distinguishes the requests of this process from those of earlier ones, whose replies may still arrive.
    prefix = "" if flaw is Flaw.REQUEST_COUNTER_RESTARTS else uuid.uuid4().hex
    for number in itertools.count(1):
        await asyncio.sleep(random.uniform(*IDLE_S))
        key = uuid.uuid4().hex
        reply = await endpoint.call("server", "buy", attempts=ATTEMPTS, id=f"{prefix}{number}", key=key)
        if reply is not None:
            receipts[key] = reply["ticket"]


def check(world: World, flaw: Flaw | None) -> None:
    receipts: dict[str, int] = {}
    host = world.host("server", partial(server, flaw))
    for name in ("c1", "c2"):
        world.host(name, partial(client, name, receipts, flaw))
    run_faults(world)
    world.sometimes(bool(receipts), "a ticket was sold")
    sales = read_records(host.path("sales.log"))
    for key, count in Counter(key for key, _ in sales).items():
        assert count == 1, f"order {key} got {count} tickets"
    tickets = dict(sales)
    for key, ticket in receipts.items():
        assert tickets.get(key) == ticket, f"order {key} has ticket {tickets.get(key)}, but its client got {ticket}"


@scenario
def deduplication_in_memory(world: World) -> None:
    """Needs a short outage that begins between the sale and the reply."""
    check(world, Flaw.DEDUPLICATION_IN_MEMORY)


@scenario
def deduplication_in_memory_fixed(world: World) -> None:
    check(world, None)


@scenario
def effect_and_key_in_two_steps(world: World) -> None:
    """Needs a short outage that begins between the two writes."""
    check(world, Flaw.EFFECT_AND_KEY_IN_TWO_STEPS)


@scenario
def effect_and_key_in_two_steps_fixed(world: World) -> None:
    check(world, None)


@scenario
def request_counter_restarts(world: World) -> None:
    """Needs a delayed reply, and a restart meanwhile."""
    check(world, Flaw.REQUEST_COUNTER_RESTARTS)


@scenario
def request_counter_restarts_fixed(world: World) -> None:
    check(world, None)
