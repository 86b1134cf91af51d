"""An app whose writes a test can check from outside: as ``flask_app``, as ``fastapi_app``, or as a command."""

import os
import sys
import traceback
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from gossamer import Client, Counter

SECRET = "a secret for the tests of shared folders"


@dataclass
class Entry:
    label: str = ""
    plain: int = 0  # counts all increments only if edits exclude each other
    counter: Annotated[int, Counter] = 0


def open_client(data="data", bootstrap=()):
    options = {"discovery": False, "listen": "127.0.0.1:0", "bootstrap": bootstrap}
    return Client(data=data, node=options, secret=SECRET, timeout=240)


client = open_client(bootstrap=os.environ.get("MEMBER", ()))


@contextmanager
def noting_errors():
    try:
        yield
    except Exception:
        with Path("errors.txt").open("a") as errors:
            errors.write(traceback.format_exc())
        raise


def write(label):
    blocking = client.blocking()
    entries, totals = blocking.table("entries", Entry), blocking.table("totals", Entry)
    with noting_errors():
        id = entries.add(Entry(label))
        with totals.edit("edits") as total:
            total.plain += 1
        with blocking.batch() as batch:
            batch.save(totals, "batches", Entry(counter=1), base=Entry())
    return id


def flask_app():
    import flask

    app = flask.Flask(__name__)
    app.post("/<label>")(write)

    @app.get("/<id>")
    def read(id):
        with noting_errors():
            return client.blocking().table("entries", Entry)[id].label

    return app


def fastapi_app():
    import fastapi
    from fastapi.responses import PlainTextResponse

    @asynccontextmanager
    async def lifespan(app):
        async with client:
            yield

    app = fastapi.FastAPI(lifespan=lifespan, default_response_class=PlainTextResponse)
    entries, totals = client.table("entries", Entry), client.table("totals", Entry)

    @app.post("/{label}")
    async def write(label: str):
        with noting_errors():
            id = await entries.add(Entry(label))
            await totals.save("edits", Entry(counter=1), base=Entry())
            async with client.batch() as batch:
                batch.save(totals, "batches", Entry(counter=1), base=Entry())
        return id

    @app.get("/{id}")
    async def read(id: str):
        with noting_errors():
            return (await entries.get(id)).label

    return app


if __name__ == "__main__":
    for label in sys.argv[1:]:
        print(label, write(label), flush=True)
