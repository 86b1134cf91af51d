"""PySyncObj with a journal.

Promise: it replicates an object with Raft, and ``journalFile`` saves "each record as soon as
received". The journal is not synced to disk, so the faults here leave out power failures.
"""

import itertools
import socket
import time
from contextlib import suppress

from common import RECOVERY_S, inject_faults
from jobs import NETWORK_FAULTS
from pysyncobj import SyncObj, SyncObjConf, SyncObjException
from pysyncobj.batteries import ReplList

from gossamer.sim import World, scenario

NAMES = ["a", "b", "c"]


def serve(numbers: itertools.count, acknowledged: set, replicas: dict) -> None:
    name = socket.gethostname()
    others = [f"{other}:4321" for other in NAMES if other != name]
    items = replicas[name] = ReplList()
    settings = SyncObjConf(journalFile="journal", fullDumpFile="dump", useFork=False)
    SyncObj(f"{name}:4321", others, settings, consumers=[items])
    while True:
        number = next(numbers)
        with suppress(SyncObjException):
            items.append(number, sync=True, timeout=2)
            acknowledged.add(number)
        time.sleep(0.3)


@scenario
def test_pysyncobj(world: World) -> None:
    """Each acknowledged item reaches all replicas, in the same order."""
    numbers = itertools.count()
    acknowledged = set()
    replicas = {}
    for name in NAMES:
        world.host(name, lambda: serve(numbers, acknowledged, replicas), restart=True)
    world.run_until(lambda: len(acknowledged) > 0, within=30)
    inject_faults(world, classes=[*NETWORK_FAULTS, "kill"])

    expected = set(acknowledged)
    last = next(numbers)
    world.run_until(
        lambda: all(max(replica.rawData(), default=0) > last for replica in replicas.values()),
        within=RECOVERY_S,
    )
    lists = [replica.rawData() for replica in replicas.values()]
    is_consistent = all(len(set(row)) == 1 for row in zip(*lists, strict=False))
    assert is_consistent, "the replicas differ"
    assert expected <= set(lists[0]), "an acknowledged item is lost"
