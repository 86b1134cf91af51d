"""A price list with a cache in a global. It is right with one worker, and serves old prices with two.

``PUT /tea/5`` sets a price, and ``GET /tea`` returns it. With ``CACHE=off``, every request reads the database.
"""

import os
import sqlite3
from typing import Any

database = sqlite3.connect("prices.db")
database.execute("CREATE TABLE IF NOT EXISTS prices (item TEXT PRIMARY KEY, price TEXT)")
cache: dict[str, str] = {}


def set_price(item: str, price: str) -> str:
    with database:
        database.execute("REPLACE INTO prices VALUES (?, ?)", (item, price))
    cache.pop(item, None)  # the bug: the other worker has a cache too
    return price


def get_price(item: str) -> str:
    if item not in cache or os.environ.get("CACHE") == "off":
        (cache[item],) = database.execute("SELECT price FROM prices WHERE item = ?", (item,)).fetchone()
    return cache[item]


async def app(scope: dict[str, Any], receive: Any, send: Any) -> None:
    if scope["type"] == "http":
        arguments = scope["path"].strip("/").split("/")
        price = set_price(*arguments) if scope["method"] == "PUT" else get_price(*arguments)
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": price.encode()})
