"""Two tills and an office. Each has a full copy of the shop, and keeps working without the others.

python examples/till/app.py                                    # all three on this machine
python examples/till/app.py till-3 --secret-file mesh.secret   # or one on each machine of a LAN, and one as "office"

Open the printed addresses side by side. Tick "Offline" on a till, sell there, change a price in the office, and
untick it. shop.py has the tables and the queries; this file serves them to a browser.
"""

import argparse
import asyncio
import re
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import date
from decimal import Decimal
from pathlib import Path

import msgspec
from aiohttp import web

from gossamer import InvalidValue, MeshError, Node

from shop import Product, Shop, Total, span_of

HERE = Path(__file__).parent
REFRESH_S = 30  # an idle page also moves to the next day


class Form(msgspec.Struct):
    """What the user has typed. ``base`` is the product as it was when the form opened."""

    name: str
    price: str
    stock: str
    base: Product | None = None

    def product(self) -> Product:
        name, price, stock = self.name.strip(), self.price.strip(), self.stock.strip()
        if not 1 <= len(name) <= 40:
            raise web.HTTPBadRequest(text="Enter a name of at most 40 characters.")
        if not re.fullmatch(r"\d{1,4}([.,]\d\d?)?", price):
            raise web.HTTPBadRequest(text="Enter a price from 0 to 9999.99, such as 2.50.")
        if not re.fullmatch(r"-?\d{1,6}", stock):
            raise web.HTTPBadRequest(text="Enter the stock as a whole number of at most six digits.")
        return Product(name, round(Decimal(price.replace(",", ".")), 2), int(stock))


class Site:
    """The page of one node, and the requests that it sends."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.node = shop.node
        self.is_offline = False
        self.changed = asyncio.Event()  # one flag for all pages, so that a slow page skips views and needs no queue

    async def sell(self, request: web.Request) -> web.Response:
        if not self.shop.is_till:
            raise web.HTTPForbidden(text="Only a till can sell.")
        return web.Response(text=f"Sold {self.shop.sell(request.match_info['id']).item}.")

    async def add(self, request: web.Request) -> web.Response:
        form = msgspec.json.decode(await request.read(), type=Form)
        self.shop.products.add(form.product())  # no undo step: it would also delete what others wrote since
        return web.Response(text="Added.")

    async def save(self, request: web.Request) -> web.Response:
        form = msgspec.json.decode(await request.read(), type=Form)
        if form.base is None:
            raise web.HTTPBadRequest(text="Send the product that the form showed as `base`.")
        self.shop.save(request.match_info["id"], form.product(), form.base)
        return web.Response(text="Saved.")

    async def delete(self, request: web.Request) -> web.Response:
        self.shop.delete(request.match_info["id"])
        return web.Response(text="Deleted.")

    async def undo(self, request: web.Request) -> web.Response:
        if not self.shop.undo_stack:
            raise web.HTTPConflict(text="There is nothing to undo.")
        return web.Response(text="Undone." if self.shop.undo() else "Nothing was undone: a newer change stays.")

    async def offline(self, request: web.Request) -> web.Response:
        self.is_offline = request.method == "PUT"
        if self.is_offline:
            # This disconnects the members that are known now. One that joins later still connects.
            self.node.chaos_cut(member.id for member in self.node.members() if member.id != self.node.id)
        else:
            self.node.chaos_heal()
        return web.Response()

    async def live(self, request: web.Request) -> web.StreamResponse:
        """Send all that the page shows, now and after each change."""
        try:
            chosen = date.fromisoformat(request.query["day"]) if request.query.get("day") else None
            span_of(chosen or date.today())
        except ValueError, OverflowError:
            raise web.HTTPBadRequest(text="Enter a day such as 2027-01-31.") from None
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        with suppress(ConnectionError):
            while True:
                await self.send_views(response, chosen)
        return response

    async def send_views(self, response: web.StreamResponse, chosen: date | None) -> None:
        """Send the views of the ``chosen`` day. Without one, send those of today, and return when that is over."""
        day = chosen or date.today()
        results = self.shop.totals(day)
        totals = await anext(results)

        async def follow() -> None:
            nonlocal totals
            async for newer in results:
                totals = newer
                self.refresh()

        following = asyncio.create_task(follow())
        try:
            while chosen or day == date.today():
                changed = self.changed
                await response.write(b"data: %b\n\n" % msgspec.json.encode(self.view(day, totals)))
                with suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), REFRESH_S)
        finally:
            following.cancel()

    def view(self, day: date, totals: list[Total]) -> dict:
        latest = self.shop.undo_stack[-1] if self.shop.undo_stack else None
        return {
            "name": self.node.name,
            "is_till": self.shop.is_till,
            "is_offline": self.is_offline,
            "products": self.shop.price_list(),
            "report": self.shop.report(day, totals),
            "undo": latest and {"old": latest.old, "new": latest.new},
        }

    def refresh(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    async def follow(self, changes: AsyncIterator[object]) -> None:
        async for _ in changes:
            self.refresh()

    async def file(self, request: web.Request) -> web.FileResponse:
        policy = {"Content-Security-Policy": "script-src 'self'; frame-ancestors 'none'"}
        return web.FileResponse(HERE / (request.match_info["file"] or "page.html"), headers=policy)

    @web.middleware
    async def check(self, request: web.Request, handler) -> web.StreamResponse:
        """Reject cross-origin requests, since this app has no login. Map table errors to HTTP status codes."""
        own = f"http://{request.host}"
        if request.url.host not in ("127.0.0.1", "localhost") or request.headers.get("Origin", own) != own:
            raise web.HTTPForbidden
        try:
            return await handler(request)
        except KeyError:
            raise web.HTTPNotFound(text="This product was deleted, so nothing was changed.") from None
        except (InvalidValue, msgspec.DecodeError) as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        finally:
            if request.method != "GET":
                self.refresh()  # the undo stack and the switch are in no table


@asynccontextmanager
async def serving(node: Node, port: int) -> AsyncIterator[None]:
    """Run ``node`` and its page."""
    async with asyncio.TaskGroup() as tasks, node:
        site = Site(Shop(node))
        for changes in (site.shop.products.watch(), node.space().watch("tills")):
            tasks.create_task(site.follow(changes))  # a watch ends with its node
        tasks.create_task(site.follow(node.events()))  # an author has a name only once this node knows that member
        app = web.Application(middlewares=[site.check])
        app.router.add_get("/{file:(page[.]js)?}", site.file)
        app.router.add_get("/live", site.live)
        app.router.add_post("/products", site.add)
        app.router.add_put("/products/{id}", site.save)
        app.router.add_delete("/products/{id}", site.delete)
        app.router.add_post("/products/{id}/sales", site.sell)
        app.router.add_post("/undo", site.undo)
        app.router.add_put("/offline", site.offline)
        app.router.add_delete("/offline", site.offline)
        runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)  # an open page never finishes
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", port).start()
            print(f"{node.name:8} http://127.0.0.1:{runner.addresses[0][1]}/", flush=True)
            yield
        finally:
            await runner.cleanup()


async def main(options: argparse.Namespace) -> None:
    loop = asyncio.get_running_loop()
    stopped = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(stopped.set))
    async with AsyncExitStack() as stack:
        addresses: list[str] = []
        for number, name in enumerate([options.name] if options.name else ["office", "till-1", "till-2"]):
            if options.name:
                network = {"secret_file": options.secret_file}
            else:
                network = {"listen": "127.0.0.1:0", "discovery": False, "bootstrap": tuple(addresses)}
            node = Node(name, mesh="till", data=options.data / name, **network)
            await stack.enter_async_context(serving(node, options.port and options.port + number))
            addresses += node.addresses
        await stopped.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", nargs="?", help='start only this node: "office", or any name for a till')
    parser.add_argument("--secret-file", help="with a name: a file with the output of `gossamer secret`")
    parser.add_argument("--port", type=int, default=8001, help="the port of the first page, or 0 for free ports")
    parser.add_argument("--data", type=Path, default=HERE / "data", help="the folder for the data of the nodes")
    try:
        asyncio.run(main(parser.parse_args()))
    except* (OSError, MeshError) as errors:
        sys.exit(f"The shop cannot run: {errors.exceptions[0]}")
