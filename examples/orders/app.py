"""A shop whose workers share a data directory as their database: stock, order numbers and sign-ups stay right.

    pip install fastapi uvicorn
    cd examples/orders
    gossamer secret > mesh.secret        # once; copy this file to a second site, if there is one
    SITE=bonn uvicorn app:app --workers 3

    curl localhost:8000/stock/tea -X PUT --json '{"units": 20}'
    curl localhost:8000/customers --json '{"email": "ann@example.org"}'
    curl localhost:8000/orders --json '{"customer": "ID", "product": "tea"}'
    curl localhost:8000/report

Transactions are serializable within one site, and other sites merge with it. So each site has its own stock and its own
order numbers, and can sell while it is offline. Two sites that are apart may both sign up one address; the report then
lists that.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException

from gossamer import Client, Duplicate

SITE = os.environ.get("SITE", "main")


@dataclass
class Customer:
    email: str


@dataclass
class Stock:
    units: int


@dataclass
class Order:
    site: str
    number: int
    customer: str
    product: str


client = Client(data="orders-data", node=True, secret_file="mesh.secret")
customers = client.table("customers", Customer, unique="email")
stock = client.table("stock", Stock)
orders = client.table("orders", Order, index=("site", "number"))


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/customers", status_code=201)
async def sign_up(email: Annotated[str, Body(embed=True)]) -> str:
    try:
        return await customers.add(Customer(email.casefold()))
    except Duplicate:
        raise HTTPException(409, "this address has signed up already") from None


@app.put("/stock/{product}", status_code=204)
async def set_stock(product: str, units: Annotated[int, Body(embed=True, ge=0)]) -> None:
    await stock.put(f"{SITE}/{product}", Stock(units))


@app.post("/orders", status_code=201)
async def order(customer: Annotated[str, Body()], product: Annotated[str, Body()]) -> Order:
    async with client.transaction():  # an exception in the block writes nothing
        if await customers.get(customer) is None or await stock.get(f"{SITE}/{product}") is None:
            raise HTTPException(404)
        async with stock.edit(f"{SITE}/{product}") as left:
            if left.units < 1:
                raise HTTPException(409, "sold out")
            left.units -= 1
        latest = await orders.select({"site": SITE}, order="-number", limit=1)
        placed = Order(SITE, 1 + max((it.number for it in latest.values()), default=0), customer, product)
        await orders.put(f"{SITE}/{placed.number}", placed)
    return placed


@app.get("/report")
async def report() -> dict[str, Any]:
    sales = "SELECT site, product, count(*) AS units FROM orders GROUP BY site, product ORDER BY site, product"
    status = await client.sync_status()
    return {
        "sales": await client.sql(sales),
        "same address": [duplicate.ids for duplicate in await client.duplicates()],
        "connected sites": status.peers,
        "only on this site": status.pending,
    }
