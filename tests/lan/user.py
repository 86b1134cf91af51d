"""``python -m tests.lan.user DATA``: use the node at DATA until standard input ends, then tell how it was, as JSON:
how many seconds each round of a put and a get took, and what failed ("" if nothing)."""

from __future__ import annotations

import itertools
import json
import select
import sys
import time
from pathlib import Path

from gossamer.mesh.control.machine.connection import Client, ControlError

EVERY_S = 0.02


def main(data: str) -> None:
    rounds, failed = [], ""
    with Client(Path(data), timeout=20) as client:
        client.ask("put", key="mine", value=-1, space="user")
        print("at work", flush=True)
        for number in itertools.count():
            began = time.monotonic()
            try:
                client.ask("put", key="mine", value=number, space="user", wait=20)
                read = client.ask("get", key="mine", space="user", wait=20)
            except ControlError as wrong:
                failed = repr(wrong)
                break
            if read != number:
                failed = f"read {read} after {number} was written"
                break
            rounds.append(time.monotonic() - began)
            if select.select([sys.stdin], [], [], EVERY_S)[0] and len(rounds) > 5:
                break
    print(json.dumps([rounds, failed]))


if __name__ == "__main__":
    main(sys.argv[1])
