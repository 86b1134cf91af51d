"""Two workers increment a stored counter under a lease, with fencing tokens (Burrows 2006, section 2.4).

No update is lost: no two acknowledged increments have written the same value. The tokens ensure that, not the clocks.
"""

import asyncio
import random
from collections import Counter
from enum import Enum, auto
from functools import partial

from bench.search.bugs.plumbing import Endpoint, load, now, run_faults, store
from gossamer.sim import World, scenario

LEASE_S = 1.0
WORK_S = 0.1  # between the read and the write
IDLE_S = (0.5, 1.0)


class Flaw(Enum):
    NO_FENCING_TOKEN = auto()
    LEASE_TABLE_LOST = auto()
    FENCE_NOT_PERSISTED = auto()


async def lock_server(flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open("locks")
    token, holder = load("lease.json", [0, None])  # the holder is the id of the request that got the lease
    expiry = now() + LEASE_S  # the time that was left is unknown after a restart

    def persist() -> None:
        if flaw is not Flaw.LEASE_TABLE_LOST:
            store("lease.json", [token, holder])

    while True:
        request = await endpoint.receive()
        if request["kind"] == "acquire":
            if holder is None or now() > expiry:
                token += 1
                holder = request["id"]
                expiry = now() + LEASE_S
                persist()
            endpoint.reply(request, token=token if holder == request["id"] else None)
        elif request["token"] == token:
            holder = None
            persist()


async def storage(flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open("storage")
    value, fence = load("counter.json", [0, 0])
    while True:
        request = await endpoint.receive()
        if request["token"] < fence and flaw is not Flaw.NO_FENCING_TOKEN:
            endpoint.reply(request, is_accepted=False)
            continue
        # A read raises the fence too, or an earlier holder could write between this holder's read and its write.
        fence = request["token"]
        if request["kind"] == "write":
            value = request["value"]
        store("counter.json", [value, 0 if flaw is Flaw.FENCE_NOT_PERSISTED else fence])
        endpoint.reply(request, is_accepted=True, value=value)


async def worker(name: str, written: list[int]) -> None:
    endpoint = await Endpoint.open(name)
    while True:
        await asyncio.sleep(random.uniform(*IDLE_S))
        lease = await endpoint.call("locks", "acquire")
        if lease is None or lease["token"] is None:
            continue
        token = lease["token"]
        read = await endpoint.call("storage", "read", token=token)
        if read and read["is_accepted"]:
            await asyncio.sleep(WORK_S)
            write = await endpoint.call("storage", "write", token=token, value=read["value"] + 1)
            if write and write["is_accepted"]:
                written.append(write["value"])
        endpoint.send("locks", "release", token=token)


def check(world: World, flaw: Flaw | None) -> None:
    written: list[int] = []
    world.host("locks", partial(lock_server, flaw))
    world.host("storage", partial(storage, flaw))
    for name in ("w1", "w2"):
        world.host(name, partial(worker, name, written))
    run_faults(world)
    world.sometimes(bool(written), "the counter was incremented")
    for value, count in Counter(written).items():
        assert count == 1, f"{count} increments have written {value}"


@scenario
def no_fencing_token(world: World) -> None:
    """Needs a long pause between the read and the write."""
    check(world, Flaw.NO_FENCING_TOKEN)


@scenario
def no_fencing_token_fixed(world: World) -> None:
    check(world, None)


@scenario
def lease_table_lost(world: World) -> None:
    """Needs a restart, and a holder that is delayed until its token is issued again."""
    check(world, Flaw.LEASE_TABLE_LOST)


@scenario
def lease_table_lost_fixed(world: World) -> None:
    check(world, None)


@scenario
def fence_not_persisted(world: World) -> None:
    """Needs a delayed holder, and a restart just before its write."""
    check(world, Flaw.FENCE_NOT_PERSISTED)


@scenario
def fence_not_persisted_fixed(world: World) -> None:
    check(world, None)
