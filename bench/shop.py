"""A seed of ``examples/shop`` beside one real start of its four processes, in turns: ``python -m bench.shop [--json]``.

The real start begins with an existing database, starts the servers and then the apps, and ends when one order is
shipped. Everything listens on loopback or on a Unix socket. It needs ``tests/sim/servers/requirements.txt``.
"""

import logging
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from statistics import mean, median
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

from bench.table import Line, show
from gossamer.sim import swarm
from gossamer.sim.base.errors import SimError
from gossamer.sim.servers.postgres import find_programs
from gossamer.sim.servers.scratch import Scratch, unprivileged

SHOP = Path(__file__).parents[1] / "examples" / "shop"
TURNS = 5
SEEDS_PER_TURN = 3
WITHIN_S = 120


def wait_for(attempt: Callable[[], Any], *errors: type[Exception]) -> Any:
    deadline = time.monotonic() + WITHIN_S
    while time.monotonic() < deadline:
        with suppress(OSError, *errors):
            if result := attempt():
                return result
        time.sleep(0.01)
    raise TimeoutError(f"the real programs did not work within {WITHIN_S} s")


def real_start_s(folder: Path) -> float:
    import psycopg

    def start(*command: str | Path, **options: Any) -> None:
        process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options)
        running.enter_context(process)
        running.callback(process.terminate)

    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    dsn = f"postgresql://postgres@/postgres?host={folder}"
    environ = {"DATABASE_URL": dsn, "REDIS_URL": f"unix://{folder}/redis.sock", "HOST": "127.0.0.1", "PORT": str(port)}
    order = Request(f"http://127.0.0.1:{port}/orders/1?item=teapot", method="PUT")
    client = build_opener(ProxyHandler({}))
    with ExitStack() as running:
        began = time.perf_counter()
        start(find_programs() / "postgres", "-D", "data", "-k", folder, "-h", "", **unprivileged())
        start("redis-server", "--port", "0", "--unixsocket", "redis.sock", "--save", "")
        db = running.enter_context(wait_for(lambda: psycopg.connect(dsn, autocommit=True), psycopg.OperationalError))
        db.execute("DROP TABLE IF EXISTS orders;" + (SHOP / "schema.sql").read_text())
        for script in ("api.py", "shipping.py"):
            start(sys.executable, SHOP / script, env=os.environ | environ)
        wait_for(lambda: client.open(order, timeout=WITHIN_S)).close()
        wait_for(lambda: db.execute("SELECT count(shipped_at) FROM orders").fetchone()[0])
        return time.perf_counter() - began


def seed_s(turn: int) -> float:
    seeds = range(turn * SEEDS_PER_TURN, (turn + 1) * SEEDS_PER_TURN)
    began = time.perf_counter()
    list(swarm(str(SHOP / "test_shop.py"), seeds))
    return (time.perf_counter() - began) / len(seeds)


def missing() -> list[str]:
    """The packages and servers that are not installed."""
    names = [name for name in ("asyncpg", "fastapi", "httpx", "psycopg", "redis", "uvicorn") if not find_spec(name)]
    if shutil.which("redis-server") is None:
        names.append("redis-server")
    try:
        find_programs()
    except SimError:
        names.append("PostgreSQL")
    return names


def main() -> None:
    if names := missing():
        show("shop", [], [f"not run: it needs {', '.join(names)}"])
        return
    logging.disable()
    scratch = Scratch(unprivileged())
    try:
        scratch.run(find_programs() / "initdb", "--auth=trust", "--encoding=UTF8", "--username=postgres", "data")
        _warm_up, *turns = [(seed_s(turn), real_start_s(scratch.path)) for turn in range(1 + TURNS)]
    finally:
        scratch.remove()
    seeds = [1000 * seed for seed, _ in turns]
    real = median(1000 * start for _, start in turns)
    line = Line("a seed of the shop", seeds, "ms", beside={"a real start": real}, times={"a real start": 1 / 5})
    show("shop", [line], [f"medians of {TURNS} turns; the mean of all seeds is {mean(seeds):.0f} ms"])


if __name__ == "__main__":
    main()
