"""ZODB, with a ZEO server that keeps a FileStorage.

Promise: transactions are atomic and durable, and ZEO "provides a consistent view of the database to
all clients". A transaction that holds the commit lock for longer than the server's timeout is aborted.
"""

import time
from importlib import import_module

import transaction
import ZEO
from common import check_recovery
from persistent.mapping import PersistentMapping
from transaction.interfaces import TransientError

from gossamer.sim import World, scenario


def count(committed: list, recent: list) -> None:
    manager = transaction.TransactionManager()
    root = ZEO.DB(("db", 8100)).open(manager).root()
    while True:
        try:
            with manager:
                up = root.setdefault("up", PersistentMapping(value=0))
                down = root.setdefault("down", PersistentMapping(value=0))
                assert up["value"] == -down["value"], "a client sees half of a transaction"
                value = up["value"] + 1
                up["value"], down["value"] = value, -value
        except TransientError:
            manager.abort()
        else:
            assert value not in committed, "a committed transaction is lost"
            committed.append(value)
            recent.append(value)
        time.sleep(0.5)


@scenario
def test_zeo(world: World) -> None:
    """Two clients increment a counter. No value is committed twice, and both commit again."""
    import_module("ZEO.asyncio.client").local_random.seed(0)  # it was created before the world
    committed, first, second = [], [], []
    # Without a timeout, a client that loses power during a commit keeps the server's commit lock.
    options = ["--address=0.0.0.0:8100", "--filename=Data.fs", "--timeout=10"]
    world.host("db", "ZEO.runzeo", args=options, restart=True)
    world.host("first", lambda: count(committed, first), restart=True)
    world.host("second", lambda: count(committed, second), restart=True)
    check_recovery(world, first)
    second.clear()
    world.run_until(lambda: len(second) > 0, within=180)
