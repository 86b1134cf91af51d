"""``examples/till`` as a program, used over HTTP."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import asynccontextmanager
from datetime import UTC, date, datetime, timedelta

import aiohttp
import pytest

from tests.test_examples import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.posix]


class Page:
    """The requests of one node's page."""

    def __init__(self, http, url):
        self.http = http
        self.url = url

    async def send(self, method, path, body=None, headers=None):
        async with self.http.request(method, self.url + path, json=body, headers=headers) as response:
            return response.status, await response.text()

    async def view(self, condition=lambda view: True, day=""):
        """The first view that meets ``condition``. The test's timeout is the bound."""
        async with self.http.get(f"{self.url}live?day={day}") as response:
            async for line in response.content:
                if line.startswith(b"data:") and condition(view := json.loads(line.removeprefix(b"data:"))):
                    return view
        raise AssertionError("the program has ended")

    async def product(self, id, priced_by=None, **expected):
        """Wait until the product has these values, and return its entry in the price list."""

        def matches(entry):
            has_author = priced_by in (None, entry["priced"]["member"])
            return entry["id"] == id and has_author and expected.items() <= entry["product"].items()

        view = await self.view(lambda view: any(map(matches, view["products"])))
        return next(filter(matches, view["products"]))

    async def save(self, opened, **typed):
        shown = {name: str(value) for name, value in opened["product"].items()}
        return await self.send("PUT", f"products/{opened['id']}", {**shown, **typed, "base": opened["product"]})

    async def sell(self, *ids):
        for id in ids:
            status, text = await self.send("POST", f"products/{id}/sales")
            assert status == 200, text


@asynccontextmanager
async def running_shop(data):
    """The pages of the office and both tills."""
    near_noon = f"SHOP{datetime.now(UTC).hour - 12:+}"  # a time zone in which the day does not end during the test
    command = [sys.executable, "examples/till/app.py", "--port", "0", "--data", str(data)]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "TZ": near_noon}
    app = await asyncio.create_subprocess_exec(*command, cwd=ROOT, env=environment, stdout=subprocess.PIPE)
    try:
        lines = [await app.stdout.readline() for _ in range(3)]
        urls = dict(line.decode().split() for line in lines)
        async with aiohttp.ClientSession() as http:
            yield [Page(http, urls[name]) for name in ("office", "till-1", "till-2")]
    finally:
        app.send_signal(signal.SIGTERM)
        await app.wait()
    assert app.returncode == 0


async def test_the_report_counts_offline_sales_and_survives_a_restart(tmp_path):
    async with running_shop(tmp_path) as (office, first, second):
        await second.sell("tea")
        await first.sell("coffee")
        for page in (office, first, second):
            await page.view(lambda view: view["report"]["count"] == 2)

        # A cut applies only to known members, and a node knows those whose names it shows.
        for page, name, price in ((office, "office", "2.00"), (first, "till-1", "2.10")):
            await page.save(await page.product("croissant"), price=price)
            await second.product("croissant", priced_by=name)
            await first.product("croissant", price=price)
        await second.send("PUT", "offline")
        await second.sell(*["coffee"] * 8)
        await first.sell("juice")
        await office.product("juice", stock=17)
        assert (await office.view())["report"]["count"] == 3

        await second.send("DELETE", "offline")
        await office.product("coffee", stock=51)
        report = (await office.view(lambda view: view["report"]["count"] == 11))["report"]
        assert report["total"] == "30.80"
        assert report["tills"] == [
            {"name": "till-1", "total": "6.20", "count": 2},
            {"name": "till-2", "total": "24.60", "count": 9},
        ]
        assert [sale["item"] for sale in report["newest"]] == ["Orange juice", *["Coffee"] * 7]
        for days in (-1, 1):
            other_day = date.fromisoformat(report["day"]) + timedelta(days=days)
            assert (await office.view(day=other_day))["report"]["count"] == 0

    async with running_shop(tmp_path) as (office, first, second):
        assert (await office.view())["report"]["tills"] == report["tills"]
        await first.sell("coffee")
        await second.product("coffee", stock=50)


async def test_a_form_and_its_undo_keep_what_others_wrote(tmp_path):
    async with running_shop(tmp_path) as (office, first, second):
        opened = await office.product("tea")
        assert opened["priced"] == {"member": None, "time": None}
        await first.sell("tea")
        await first.save(await first.product("tea"), price="2,5")
        await office.product("tea", price="2.50", stock=39)

        assert await office.save(opened, name="Green tea", stock="50") == (200, "Saved.")
        saved = await second.product("tea", priced_by="till-1", name="Green tea", price="2.50", stock=49)
        assert datetime.fromisoformat(saved["priced"]["time"]).tzinfo == UTC

        await second.save(saved, name="Mint tea", price="2.60")
        await office.product("tea", name="Mint tea")
        assert await office.send("POST", "undo") == (200, "Undone.")
        undone = await first.product("tea", priced_by="till-2", name="Mint tea", price="2.60", stock=39)
        assert await first.send("POST", "undo") == (200, "Nothing was undone: a newer change stays.")
        assert await first.send("POST", "undo") == (409, "There is nothing to undo.")

        await office.send("DELETE", "products/tea")
        await first.view(lambda view: len(view["products"]) == 3)
        assert await first.save(undone, price="1") == (404, "This product was deleted, so nothing was changed.")
        await office.send("POST", "undo")
        await first.product("tea", name="Mint tea", price="2.60", stock=39)

        await office.send("POST", "products", {"name": "Cake", "price": "4", "stock": "8"})
        await first.view(lambda view: view["products"][0]["product"] == {"name": "Cake", "price": "4.00", "stock": 8})


async def test_bad_input_and_other_sites_change_nothing(tmp_path):
    async with running_shop(tmp_path) as (office, till, _):
        opened = await till.product("tea")
        wrong = {"name": [" ", "x" * 41], "price": ["", "-1", "NaN", "1e3", "1.234"], "stock": ["", "1.5", "9" * 30]}
        for field, values in wrong.items():
            for value in values:
                status, text = await till.save(opened, **{field: value})
                assert status == 400
                assert field in text
        assert (await till.send("PUT", "products/tea", []))[0] == 400
        assert (await till.send("GET", "live?day=9999-12-31"))[0] == 400
        assert (await office.send("POST", "products/tea/sales"))[0] == 403
        for headers in ({"Origin": "http://example.org"}, {"Origin": "null"}, {"Host": "example.org"}):
            assert (await till.send("POST", "products/tea/sales", headers=headers))[0] == 403
        assert await till.product("tea") == opened
