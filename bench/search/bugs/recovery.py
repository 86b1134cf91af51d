"""A gateway adds keys to a replicated set. Each replica has a write-ahead log and a checkpoint.

As in Kafka, a write is acknowledged when all in-sync replicas have it, and a replica that does not answer leaves that
set until it has caught up. A read of the in-sync replicas returns every acknowledged key.
"""

import asyncio
import itertools
import random
from enum import Enum, auto
from functools import partial
from typing import Any

from bench.search.bugs.plumbing import Endpoint, Log, Message, load, now, run_faults, store
from gossamer.sim import World, scenario

SYNC_INTERVAL_S = 1.0  # as with `appendfsync everysec` of Redis
CHECKPOINT_RECORDS = 5
IDLE_S = (0.3, 0.7)


class Flaw(Enum):
    ACK_BEFORE_FSYNC = auto()
    LOG_CLEARED_BEFORE_CHECKPOINT = auto()
    STALE_BACKUP_PROMOTED = auto()


class History:
    """The user of the gateway: it chooses the keys, and compares each read with the acknowledged writes."""

    def __init__(self) -> None:
        self.new_keys = itertools.count(1)
        self.acknowledged: set[int] = set()
        self.missed: set[int] = set()

    def on_read(self, keys: set[int]) -> None:
        self.missed |= self.acknowledged - keys


async def replica(name: str, flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open(name)
    log = Log("replica.log")
    keys: set[int] = set(load("checkpoint.json", [])).union(*log.recovered)
    records = len(log.recovered)

    def checkpoint() -> None:
        if flaw is Flaw.LOG_CLEARED_BEFORE_CHECKPOINT:
            log.clear()
            store("checkpoint.json", sorted(keys))
        else:
            store("checkpoint.json", sorted(keys))
            log.clear()

    while True:
        deadline = now() + SYNC_INTERVAL_S
        while request := await endpoint.receive_until(deadline):
            if request["kind"] == "read":
                endpoint.reply(request, keys=sorted(keys))
                continue
            if added := set(request["keys"]) - keys:
                log.append(sorted(added), sync=flaw is not Flaw.ACK_BEFORE_FSYNC)
                keys |= added
                records += 1
            endpoint.reply(request)
        log.sync()
        if records >= CHECKPOINT_RECORDS:
            checkpoint()
            records = 0


async def gateway(replicas: list[str], history: History, flaw: Flaw | None) -> None:
    endpoint = await Endpoint.open("gateway")
    in_sync: list[str] = load("in_sync.json", list(replicas))

    async def call_each(names: list[str], kind: str, **fields: Any) -> dict[str, Message]:
        replies = {name: await endpoint.call(name, kind, **fields) for name in names}
        return {name: reply for name, reply in replies.items() if reply is not None}

    def set_in_sync(names: list[str]) -> None:
        if names != in_sync:
            store("in_sync.json", names)
            in_sync[:] = names

    while True:
        await asyncio.sleep(random.uniform(*IDLE_S))
        key = next(history.new_keys)
        holders = await call_each(in_sync, "add", keys=[key])
        if not holders and flaw is Flaw.STALE_BACKUP_PROMOTED:
            holders = await call_each([name for name in replicas if name not in in_sync], "add", keys=[key])
        if not holders:
            continue
        # A replica that lacks the key has to leave the set durably before the write is acknowledged.
        set_in_sync(list(holders))
        history.acknowledged.add(key)

        replies = await call_each(in_sync, "read")
        if len(replies) < len(in_sync):
            continue
        keys: set[int] = set().union(*(reply["keys"] for reply in replies.values()))
        history.on_read(keys)

        # This loop is the only writer, so no write is acknowledged while a replica catches up.
        lagging = [name for name in replicas if name not in in_sync]
        caught_up = await call_each(lagging, "add", attempts=1, keys=sorted(keys))
        set_in_sync([*in_sync, *caught_up])


def check(world: World, flaw: Flaw | None, replicas: int = 2) -> None:
    history = History()
    names = [f"r{number + 1}" for number in range(replicas)]
    world.host("gateway", partial(gateway, names, history, flaw))
    for name in names:
        world.host(name, partial(replica, name, flaw))
    run_faults(world)
    world.sometimes(bool(history.acknowledged), "a write was acknowledged")
    assert not history.missed, f"a read has missed the acknowledged keys {sorted(history.missed)}"


@scenario
def ack_before_fsync(world: World) -> None:
    """Needs a power failure of one replica, and the loss of the other's copy."""
    check(world, Flaw.ACK_BEFORE_FSYNC)


@scenario
def ack_before_fsync_fixed(world: World) -> None:
    check(world, None)


@scenario
def log_cleared_before_checkpoint(world: World) -> None:
    """Needs a crash between the two steps."""
    check(world, Flaw.LOG_CLEARED_BEFORE_CHECKPOINT, replicas=1)


@scenario
def log_cleared_before_checkpoint_fixed(world: World) -> None:
    check(world, None, replicas=1)


@scenario
def stale_backup_promoted(world: World) -> None:
    """Needs an outage of the backup, and then one of the primary."""
    check(world, Flaw.STALE_BACKUP_PROMOTED)


@scenario
def stale_backup_promoted_fixed(world: World) -> None:
    check(world, None)
