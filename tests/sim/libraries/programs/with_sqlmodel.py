"""FastAPI with SQLModel and prometheus_client under uvicorn, and a blocking client with httpx."""

import sys
import time
from contextlib import suppress

import httpx
import uvicorn
from fastapi import FastAPI
from prometheus_client import Counter, make_asgi_app
from sqlmodel import Field, Session, SQLModel, create_engine

NOTES = Counter("notes", "Notes that were added")


class Note(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    text: str


engine = create_engine("sqlite:///notes.db")
app = FastAPI()
app.mount("/metrics", make_asgi_app())


@app.post("/notes")
def add(text: str) -> Note:
    with Session(engine) as session:
        note = Note(text=text)
        session.add(note)
        session.commit()
        session.refresh(note)
    NOTES.inc()
    return note


if sys.argv[1] == "server":
    SQLModel.metadata.create_all(engine)
    uvicorn.run(app, host="0.0.0.0", port=80)
latest = 0
with httpx.Client(base_url="http://server", timeout=2, verify=False) as client:
    while True:
        with suppress(httpx.TransportError, httpx.HTTPStatusError):
            number = client.post("/notes", params={"text": "tea"}).raise_for_status().json()["id"]
            assert number > latest
            latest = number
            assert "notes_total" in client.get("/metrics/").text
            print("answered")
        time.sleep(0.5)
