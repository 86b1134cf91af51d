"""Apps without a mesh: TCP, HTTP and threads on hosts."""

from __future__ import annotations

import asyncio
import random
import threading
import time
import uuid
from contextlib import nullcontext
from functools import partial

import aiohttp
from aiohttp import web

from gossamer.sim import World
from tests.sim.planted import support
from tests.sim.planted.support import (
    BILLING,
    PORT,
    Check,
    Database,
    are_unique,
    call,
    order_with_retries,
    planted,
    repeat,
    serve,
)


@planted
def state_in_a_global(world: World, fixed: bool) -> Check:
    """The orders that were charged are remembered in a global, so a retry after a restart is charged again."""
    charges = BILLING["charges"] = []
    world.host("billing", "tests.sim.planted.billing:main", args=["--fixed"] * fixed, share=[support.__name__])
    world.host("shop", partial(repeat, partial(order_with_retries, partial(call, "billing"))))
    return lambda: are_unique(charges)


@planted
def race_of_threads(world: World, fixed: bool) -> Check:
    """Two threads read the same invoice number."""
    numbers: list[int] = []

    async def office() -> None:
        lock = threading.Lock() if fixed else nullcontext()

        def invoice() -> None:
            with lock:
                number = len(numbers)
                time.sleep(0.0002)
                numbers.append(number)

        await serve(partial(asyncio.to_thread, invoice))

    world.host("office", office)
    for name in ("ann", "ben"):
        world.host(name, partial(repeat, partial(call, "office")))
    return lambda: are_unique(numbers)


@planted
def foreign_monotonic(world: World, fixed: bool) -> Check:
    """An offer's deadline is a monotonic time of the server, which the client compares with its own."""
    ages: list[float] = []

    async def offer() -> tuple[float, float]:
        return time.monotonic() + 0.5, world.now

    async def buy() -> None:
        asked = time.monotonic()
        deadline, made = await call("market")
        if time.monotonic() < (asked + 0.5 if fixed else deadline):
            ages.append(world.now - made)

    world.host("market", partial(serve, offer))
    world.host("buyer", partial(repeat, buy))
    return lambda: all(age <= 0.5 for age in ages)


@planted
def retry_without_a_key(world: World, fixed: bool) -> Check:
    """An HTTP client makes a new idempotency key for each attempt."""
    payments = Database()

    async def pay(request: web.Request) -> web.Response:
        await payments.run(payments.setdefault, request.headers["Idempotency-Key"], request.query["order"])
        return web.Response()

    def bank() -> None:
        app = web.Application()
        app.router.add_post("/pay", pay)
        web.run_app(app, port=PORT, print=None)

    async def shop() -> None:
        async def send(order: str) -> None:
            headers = {"Idempotency-Key": order if fixed else uuid.uuid4().hex}
            async with session.post(f"http://bank:{PORT}/pay?order={order}", headers=headers) as response:
                response.raise_for_status()

        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(2.0)) as session:
            await repeat(partial(order_with_retries, send))

    world.host("bank", bank)
    world.host("shop", shop)
    return lambda: are_unique([*payments.values()])


@planted
def two_commits(world: World, fixed: bool) -> Check:
    """A transfer debits and credits in two transactions."""
    accounts = Database(ann=100, ben=0)
    totals: set[int] = set()

    async def transfer() -> None:
        ann, ben = await accounts.read("ann"), await accounts.read("ben")
        totals.add(ann + ben)
        if fixed:
            await accounts.write(ann=ann - 1, ben=ben + 1)
        else:
            await accounts.write(ann=ann - 1)
            await accounts.write(ben=ben + 1)

    world.host("bank", partial(repeat, transfer))
    return lambda: totals <= {100}


@planted
def offset_before_the_work(world: World, fixed: bool) -> Check:
    """A blocking consumer commits its offset before it has handled the message."""
    offsets = [0]
    handled: set[int] = set()

    def commit(offset: int) -> None:
        time.sleep(0.001)
        offsets.append(offset)

    def consumer() -> None:
        while True:
            time.sleep(1.0)
            offset = offsets[-1]
            if not fixed:
                commit(offset + 1)
            time.sleep(0.001)
            handled.add(offset)
            if fixed:
                commit(offset + 1)

    world.host("consumer", consumer)
    return lambda: handled >= set(range(offsets[-1] - 1))


@planted
def stale_cache_fill(world: World, fixed: bool) -> Check:
    """A reader fills the cache with a price that a writer has replaced meanwhile."""
    database, cache = Database(price=0), Database()
    published = [0]
    stale: list[int] = []

    async def change() -> None:
        price = await database.read("price") + 1
        await database.write(price=price)
        await cache.write(price=None, version=price)
        published.append(price)

    def fill(price: int) -> None:
        if not fixed or price >= cache.get("version", 0):
            cache["price"] = price

    async def show() -> None:
        least = published[-1]
        if (price := await cache.read("price")) is None:
            await cache.run(fill, await database.read("price"))
        elif price < least:
            stale.append(price)

    world.host("admin", partial(repeat, change))
    world.host("web", partial(repeat, show))
    return lambda: not stale


@planted
def release_of_anothers_lease(world: World, fixed: bool) -> Check:
    """A worker deletes a lease without checking that it still holds it."""
    leases = Database()
    robbed: list[str] = []

    def acquire(me: str) -> bool:
        if leases.get("until", 0.0) <= world.now:
            leases.update(holder=me, until=world.now + 15.0)
        return leases["holder"] == me

    def release(me: str) -> None:
        if leases.get("holder", me) != me:
            if fixed:
                return
            robbed.append(leases["holder"])
        leases.clear()

    async def work() -> None:
        me = uuid.uuid4().hex
        if await leases.run(acquire, me):
            await asyncio.sleep(0.5)
            await leases.run(release, me)

    for name in ("a", "b", "c"):
        world.host(name, partial(repeat, work))
    return lambda: not robbed


@planted
def late_answer(world: World, fixed: bool) -> Check:
    """A client keeps its connection after a timeout, and takes the late answer for the next one."""
    pairs: list[tuple[bytes, bytes]] = []

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                writer.write(await reader.readuntil())
        except OSError, EOFError:
            writer.close()

    async def server() -> None:
        await (await asyncio.start_server(echo, "0.0.0.0", PORT)).serve_forever()

    async def session() -> None:
        reader, writer = await asyncio.wait_for(asyncio.open_connection("server", PORT), 2.0)
        try:
            while True:
                await asyncio.sleep(1.0)
                question = f"{uuid.uuid4()}\n".encode()
                writer.write(question)
                try:
                    pairs.append((question, await asyncio.wait_for(reader.readuntil(), 2.0)))
                except TimeoutError:
                    if fixed:
                        return
        finally:
            writer.close()

    world.host("server", server)
    world.host("client", partial(repeat, session))
    return lambda: all(question == answer for question, answer in pairs)


@planted
def order_by_wall_clocks(world: World, fixed: bool) -> Check:
    """Edits are ordered by the clocks of their machines, so one can precede the edit that it has read."""
    page = Database(version=0.0)
    edits: list[tuple[float, float]] = []

    async def edit() -> None:
        read = await page.read("version")
        version = max(time.time(), read + 0.001) if fixed else time.time()
        edits.append((read, version))
        await page.write(version=version)

    for name in ("ann", "ben"):
        world.host(name, partial(repeat, edit))
    return lambda: all(read < version for read, version in edits)


@planted
def check_then_insert(world: World, fixed: bool) -> Check:
    """Two replicas of a service check that a seat is free, and then both book it."""
    seats = Database()
    confirmed: list[str] = []

    async def book() -> None:
        seat = str(await seats.run(len, seats))
        guest = uuid.uuid4().hex
        if fixed:
            if await seats.run(seats.setdefault, seat, guest) == guest:
                confirmed.append(seat)
        elif await seats.read(seat) is None:
            await seats.write(**{seat: guest})
            confirmed.append(seat)

    for name in ("web1", "web2"):
        world.host(name, partial(serve, book))
    world.host("guests", partial(repeat, lambda: call(random.choice(["web1", "web2"]))))
    return lambda: are_unique(confirmed)


@planted
def truncate_before_snapshot(world: World, fixed: bool) -> Check:
    """A rare compaction, beside a busy health check, clears the log before its snapshot is stored."""
    disk = Database(log=[], snapshot=[])
    acknowledged: set[str] = set()
    lost: set[str] = set()

    async def append() -> None:
        entry = uuid.uuid4().hex
        log = [*await disk.read("log"), entry]
        await disk.write(log=log)
        acknowledged.add(entry)
        if len(log) >= 4:
            steps = [{"snapshot": await disk.read("snapshot") + log}, {"log": []}]
            for step in steps if fixed else reversed(steps):
                await disk.write(**step)

    async def check_health() -> None:
        while True:
            await disk.read("log")
            await asyncio.sleep(0.1)

    async def main() -> None:
        lost.update(acknowledged - {*disk["log"], *disk["snapshot"]})
        await asyncio.gather(check_health(), repeat(append))

    world.host("journal", main)
    return lambda: not lost


@planted
def slot_leaked_by_a_timeout(world: World, fixed: bool) -> Check:
    """A proxy does not return its slot to the pool when the call to its backend fails."""
    free_when_idle: set[int] = set()

    async def proxy() -> None:
        pool = [*range(50)]

        async def forward() -> None:
            free_when_idle.add(len(pool))
            slot = pool.pop()
            try:
                await call("backend", 0.01)
            except (OSError, EOFError) as error:
                if isinstance(error, TimeoutError) and not fixed:
                    return
            pool.append(slot)

        await repeat(forward)

    world.host("backend", partial(serve, asyncio.sleep))
    world.host("proxy", proxy)
    return lambda: free_when_idle <= {50}
