"""A node has lost a block of a map. An export lacks those entries, and a restore would delete them, so it warns."""

import json
import logging
import sqlite3
import time
from contextlib import closing, suppress
from random import Random

from gossamer import Node, StorageFault

LOCAL = {"data": "depot", "listen": "127.0.0.1:0", "discovery": False}
LARGEST = "SELECT key FROM blocks ORDER BY length(value) DESC LIMIT 1"


class Collector(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if "export" in record.getMessage():
            warnings.append(record)


def count_parts() -> int:
    while True:
        with suppress(StorageFault):  # until the node has set the damaged block aside
            return len(node.map("stock").value)
        time.sleep(0.1)


rng = Random(1)
with Node("depot", **LOCAL) as node:
    node.space("staff").map("shifts")["ann"] = "early"
    for number in range(2000):
        node.map("stock")[str(number)] = rng.randbytes(3000)
while True:
    with closing(sqlite3.connect("depot/state.db")) as db, db, suppress(sqlite3.OperationalError):
        if db.execute(f"UPDATE blocks SET value = x'00' || value WHERE key = ({LARGEST})").rowcount:
            break
    with Node("depot", **LOCAL):  # it has not compacted its log into blocks yet
        time.sleep(3)

warnings = []
with Node("depot", **LOCAL) as node:
    assert count_parts() < 2000
    logging.getLogger("gossamer").addHandler(Collector(logging.WARNING))
    assert len(json.loads(node.space().export())["values"]["stock"]) < 2000
    assert warnings, "the export is incomplete, without a warning"
