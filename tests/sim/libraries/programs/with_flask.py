"""Flask with SQLite over TLS, and a client with requests."""

import socket
import sqlite3
import sys
import time
from contextlib import closing, suppress

import flask
import requests

app = flask.Flask(__name__)


@app.post("/notes")
def add():
    with closing(sqlite3.connect("notes.db")) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS note (text)")
        db.execute("INSERT INTO note VALUES (?)", [flask.request.json])
    return {"text": flask.request.json}


if sys.argv[1] == "server":
    socket.setdefaulttimeout(10)  # or a client that loses power in a handshake would block `accept` for good
    app.run(host="0.0.0.0", port=443, ssl_context=("server.pem", "server.pem"))
with requests.Session() as session:
    while True:
        with suppress(requests.RequestException):
            answer = session.post("https://server/notes", json="tea", timeout=2, verify="authority.pem")
            answer.raise_for_status()
            assert answer.json() == {"text": "tea"}
            print("answered")
        time.sleep(0.5)
