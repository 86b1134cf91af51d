"""Apps with files, SQLite, caches and leases. Each host has its own disk."""

from __future__ import annotations

import asyncio
import json
import os
import random
import shutil
import sqlite3
import tempfile
import threading
import time
import uuid
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from gossamer.sim import World
from tests.sim.planted.support import PORT, Check, are_unique, call, order_with_retries, planted, repeat, serve


def sync_folder(folder: str = ".") -> None:
    descriptor = os.open(folder, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def save(path: str, text: str, *, syncs_file: bool = True, syncs_folder: bool = True) -> None:
    with tempfile.NamedTemporaryFile("w", dir=".", delete=False) as file:
        file.write(text)
        file.flush()
        if syncs_file:
            os.fsync(file.fileno())
    Path(file.name).replace(path)
    if syncs_folder:
        sync_folder()


def load(path: str, default: str = "") -> str:
    return Path(path).read_text() if Path(path).exists() else default


def append(path: str, line: str, *, syncs: bool = True) -> None:
    with Path(path).open("a") as file:
        file.write(line + "\n")
        file.flush()
        if syncs:
            os.fsync(file.fileno())


def recover(path: str) -> list[str]:
    """Return the whole lines of a log, and cut off a torn one."""
    whole = load(path).rpartition("\n")[0].splitlines()
    save(path, "".join(line + "\n" for line in whole))
    return whole


def database(*statements: str) -> sqlite3.Connection:
    connection = sqlite3.connect("app.db")
    with connection:
        for statement in statements:
            connection.execute(statement)
    return connection


@planted
def settings_rewritten_in_place(world: World, fixed: bool) -> Check:
    """A service opens its settings with "w", so a crash leaves an empty file."""
    damaged: list[str] = []

    async def change() -> None:
        text = json.dumps({"price": random.random()})
        if fixed:
            save("settings.json", text)
            return
        with Path("settings.json").open("w") as file:  # noqa: ASYNC230
            file.write(text)
            file.flush()
            os.fsync(file.fileno())

    async def main() -> None:
        if not load("settings.json", "{}").endswith("}"):
            damaged.append(load("settings.json"))
        await repeat(change)

    world.host("shop", main)
    return lambda: not damaged


@planted
def rename_before_the_sync(world: World, fixed: bool) -> Check:
    """A checkpoint is renamed into place before its content is synced."""
    damaged: list[str] = []

    def main() -> None:
        if not load("checkpoint", "[]").endswith("]"):
            damaged.append(load("checkpoint"))
        while True:
            time.sleep(1.0)
            save("checkpoint", json.dumps([time.time()]), syncs_file=fixed)

    world.host("trainer", main)
    return lambda: not damaged


@planted
def folder_not_synced(world: World, fixed: bool) -> Check:
    """A counter is replaced atomically, but its folder is not synced, so a number is given out twice."""
    numbers: list[int] = []

    async def next_number() -> int:
        number = int(load("counter", "0")) + 1
        save("counter", str(number), syncs_folder=fixed)
        return number

    async def ask() -> None:
        numbers.append(await call("counter"))

    world.host("counter", partial(serve, next_number))
    world.host("user", partial(repeat, ask))
    return lambda: are_unique(numbers)


@planted
def torn_line_kept(world: World, fixed: bool) -> Check:
    """A journal skips a torn last line but leaves it there, so the next entry is glued to it."""
    acknowledged: set[str] = set()
    lost: set[str] = set()

    async def add(entry: str) -> None:
        append("journal", entry)

    async def main() -> None:
        entries = recover("journal") if fixed else load("journal").splitlines()
        lost.update(acknowledged - {*entries})
        await serve(add)

    async def write() -> None:
        entry = uuid.uuid4().hex
        await call("journal", entry)
        acknowledged.add(entry)

    journal = world.host("journal", main)
    world.host("user", partial(repeat, write))
    return lambda: not lost and acknowledged <= {*load(str(journal.path("journal"))).splitlines()}


@planted
def log_removed_before_the_snapshot(world: World, fixed: bool) -> Check:
    """A compaction, at every third entry, removes the log first."""
    acknowledged: set[str] = set()
    lost: set[str] = set()

    def compact() -> None:
        entries = load("snapshot") + load("log")
        steps = [partial(save, "snapshot", entries), Path("log").unlink]
        for step in steps if fixed else reversed(steps):
            step()

    def main() -> None:
        lost.update(acknowledged - {*recover("log"), *load("snapshot").splitlines()})
        while True:
            time.sleep(0.7)
            entry = uuid.uuid4().hex
            append("log", entry)
            acknowledged.add(entry)
            if load("log").count("\n") >= 3:
                compact()

    world.host("store", main)
    return lambda: not lost


@planted
def row_before_its_file(world: World, fixed: bool) -> Check:
    """An upload is moved into its folder without a sync, and its row in SQLite outlives it."""
    missing: list[str] = []

    async def main() -> None:
        db = database("CREATE TABLE IF NOT EXISTS upload (name)")
        Path("uploads").mkdir(exist_ok=True)  # noqa: ASYNC240
        missing.extend(name for (name,) in db.execute("SELECT * FROM upload") if load(f"uploads/{name}") != name)

        async def upload() -> None:
            name = uuid.uuid4().hex
            with tempfile.NamedTemporaryFile("w", delete=False) as file:
                file.write(name)
            shutil.move(file.name, f"uploads/{name}")
            if fixed:
                with Path("uploads", name).open() as moved:  # noqa: ASYNC230
                    os.fsync(moved.fileno())
                sync_folder("uploads")
            with db:
                db.execute("INSERT INTO upload VALUES (?)", [name])

        await repeat(upload)

    world.host("gallery", main)
    return lambda: not missing


@planted
def autocommit_in_a_thread(world: World, fixed: bool) -> Check:
    """A threaded HTTP server stores an order and takes it from the stock in two statements, without a transaction."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            with closing(sqlite3.connect("app.db", isolation_level="" if fixed else None, timeout=600)) as db, db:
                db.execute("INSERT INTO sale VALUES (1)")
                db.execute("UPDATE stock SET count = count - 1")
            with suppress(OSError):
                self.send_response_only(204)
                self.end_headers()

    def shop() -> None:
        tables = "CREATE TABLE IF NOT EXISTS sale (count)", "CREATE TABLE IF NOT EXISTS stock AS SELECT 1000 AS count"
        database(*tables).close()
        ThreadingHTTPServer(("", PORT), Handler).serve_forever()

    def customer() -> None:
        while not threading.Event().wait(1.0):
            with suppress(OSError):
                build_opener(ProxyHandler({})).open(f"http://shop:{PORT}/", timeout=2).close()

    def adds_up() -> bool:
        with closing(sqlite3.connect(host.path("app.db"))) as db:
            return db.execute("SELECT count + (SELECT count(*) FROM sale) FROM stock").fetchone() == (1000,)

    host = world.host("shop", shop)
    world.host("customer", customer)
    return adds_up


@planted
def key_in_a_later_commit(world: World, fixed: bool) -> Check:
    """A bank records the idempotency key after it has committed the payment, so a retry pays again."""

    async def bank() -> None:
        db = database("CREATE TABLE IF NOT EXISTS payment (id)", "CREATE TABLE IF NOT EXISTS seen (id)")

        async def pay(order: str) -> None:
            if db.execute("SELECT 1 FROM seen WHERE id = ?", [order]).fetchone():
                return
            db.execute("INSERT INTO payment VALUES (?)", [order])
            if not fixed:
                db.commit()
            db.execute("INSERT INTO seen VALUES (?)", [order])
            db.commit()

        await serve(pay)

    def has_paid_once() -> bool:
        with closing(sqlite3.connect(host.path("app.db"))) as db:
            return are_unique(db.execute("SELECT id FROM payment").fetchall())

    host = world.host("bank", bank)
    world.host("shop", partial(repeat, partial(order_with_retries, partial(call, "bank"))))
    return has_paid_once


@planted
def outbox_cleared_before_the_send(world: World, fixed: bool) -> Check:
    """A relay deletes a row of its outbox before the receiver has confirmed the mail."""
    queued: set[str] = set()
    received: set[str] = set()

    async def receive(mail: str) -> None:
        received.add(mail)

    async def shop() -> None:
        db = database("CREATE TABLE IF NOT EXISTS outbox (mail)")

        def delete(mail: str) -> None:
            with db:
                db.execute("DELETE FROM outbox WHERE mail = ?", [mail])

        async def order() -> None:
            with db:
                db.execute("INSERT INTO outbox VALUES (?)", [new := uuid.uuid4().hex])
            queued.add(new)
            for (mail,) in db.execute("SELECT mail FROM outbox").fetchall():
                if not fixed:
                    delete(mail)
                await call("post", mail)
                delete(mail)

        await repeat(order)

    def has_lost_none() -> bool:
        with closing(sqlite3.connect(host.path("app.db"))) as db:
            waiting = {mail for (mail,) in db.execute("SELECT mail FROM outbox")}
        return len(queued - received - waiting) <= (not fixed)  # the buggy one may have a mail under way

    host = world.host("shop", shop)
    world.host("post", partial(serve, receive))
    return has_lost_none


@planted
def cache_filled_after_its_invalidation(world: World, fixed: bool) -> Check:
    """A web server caches the answer of its database, although an update has overtaken that answer."""
    stale: list[int] = []

    async def store() -> None:
        db = database("CREATE TABLE IF NOT EXISTS item AS SELECT 0 AS price")

        async def run(step: int) -> int:
            with db:
                db.execute("UPDATE item SET price = price + ?", [step])
            return db.execute("SELECT price FROM item").fetchone()[0]

        await serve(run)

    async def web() -> None:
        cache = {"price": None, "updated": 0}

        async def update() -> None:
            cache["updated"] = await call("store", 1)
            cache["price"] = None

        async def show() -> None:
            if cache["price"] is None:
                price = await call("store", 0)
                if not fixed or price >= cache["updated"]:
                    cache["price"] = price
            elif cache["price"] < cache["updated"]:
                stale.append(cache["price"])

        await asyncio.gather(repeat(update), repeat(show), repeat(show))

    world.host("store", store)
    world.host("web", web)
    return lambda: not stale


@planted
def lease_without_fencing(world: World, fixed: bool) -> Check:
    """A worker with a lease of 15 s reads a total and writes it back, and the server does not check its token."""
    totals: list[int] = []

    async def server() -> None:
        db = database("CREATE TABLE IF NOT EXISTS job AS SELECT 0 AS token, 0.0 AS until, 0 AS total")

        async def handle(*request: object) -> list[int] | None:
            with db:
                match request:
                    case ["acquire"]:
                        take = "UPDATE job SET token = token + 1, until = ?1 + 15 WHERE until <= ?1"
                        if not db.execute(take, [world.now]).rowcount:
                            return None
                    case ["write", token, total]:
                        write = "UPDATE job SET total = ?, until = 0 WHERE until > 0 AND token = ? OR NOT ?"
                        if not db.execute(write, [total, token, fixed]).rowcount:
                            return None
            return db.execute("SELECT token, total FROM job").fetchone()

        await serve(handle)

    async def work() -> None:
        if lease := await call("server", "acquire"):
            token, total = lease
            await asyncio.sleep(0.05)
            if await call("server", "write", token, total + 1):
                totals.append(total + 1)

    world.host("server", server)
    for name in ("a", "b"):
        world.host(name, partial(repeat, work))
    return lambda: are_unique(totals)


@planted
def lease_only_in_memory(world: World, fixed: bool) -> Check:
    """A lock server keeps its lease in memory, so after a restart it grants one that another worker still holds."""
    granted: list[float] = []

    async def server() -> None:
        until = float(load("lease", "0"))

        async def acquire() -> float | None:
            nonlocal until
            now = world.now
            if now < until:
                return None
            until = now + 3.0
            if fixed:
                save("lease", str(until))
            return now

        await serve(acquire)

    async def work() -> None:
        if since := await call("locks"):
            granted.append(since)

    world.host("locks", server)
    for name in ("a", "b"):
        world.host(name, partial(repeat, work))
    return lambda: not any(0 < one - other < 3.0 for one in granted for other in granted)
