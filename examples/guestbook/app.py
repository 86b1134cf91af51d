"""A guestbook on two machines with four web workers each, without a database server or a daemon.

    pip install fastapi uvicorn
    cd examples/guestbook
    gossamer secret > mesh.secret        # once; copy this file to the other machine
    uvicorn app:app --workers 4          # on both machines

    curl localhost:8000/entries --json '{"name": "Ann", "text": "Lovely tea"}'
    curl localhost:8000/entries/ID/likes -X POST
    curl localhost:8000/entries

Each machine shows the entries of both. Kill any worker, or disconnect the machines for a while: no entry or like that
was acknowledged is lost. `gossamer members --data guestbook-data` lists the two machines.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Annotated

from fastapi import Body, FastAPI, HTTPException

from gossamer import Client, Counter


@dataclass
class Entry:
    name: str
    text: str
    likes: Annotated[int, Counter] = 0  # concurrent likes add up, also those on different machines


client = Client(data="guestbook-data", node=True, secret_file="mesh.secret")
entries = client.table("entries", Entry)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with client:  # the first worker to get here runs the node, and another takes over when it ends
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/entries", status_code=201)
async def sign(name: Annotated[str, Body()], text: Annotated[str, Body()]) -> str:
    return await entries.add(Entry(name, text))


@app.get("/entries")
async def newest() -> dict[str, Entry]:
    return await entries.select(order="-id", limit=100)


@app.post("/entries/{id}/likes", status_code=204)
async def like(id: str) -> None:
    entry = await entries.get(id)
    if entry is None:
        raise HTTPException(404)
    await entries.save(id, replace(entry, likes=entry.likes + 1), base=entry)
