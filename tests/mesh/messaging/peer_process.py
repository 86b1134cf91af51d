"""One end of a conversation, as a process that may be killed: ``courier send|ask|take DATA LISTEN PEER LOG``.

The sender promises a letter by a line in LOG once ``send`` returned. The asker writes down a key before it asks under
it, and the answer behind it; what it finds without an answer when it starts it asks again. The taker counts both in its
space, and prints the count and what it saw when asked by a line on its standard input.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path
from typing import Any

from gossamer import Node
from gossamer.mesh.base.errors import MeshError

SURE = 2000  # of the 2048 answers that a receiver remembers of one sender: a few of them were not written down here
SECRET = "courier-" + "0" * 24


async def send(node: Node, to: str, log: Path) -> None:
    """Send letters without end, each with a name of its own."""
    with log.open("a") as promises:
        for number in range(1_000_000):
            name = f"{os.getpid()}-{number}"
            await node.send(to, name, durable=True)
            print(name, file=promises, flush=True)
            await asyncio.sleep(0.001)


def read(log: Path) -> list[list[str]]:
    """What an asker wrote: a key, or a key and its answer."""
    return [line.split() for line in log.read_text().splitlines()] if log.exists() else []


async def ask(node: Node, to: str, log: Path) -> None:
    """Ask without end, four at a time."""
    told = read(log)
    answered = {line[0] for line in told if len(line) == 2}
    pending = [line[0] for line in told if len(line) == 1 and line[0] not in answered]
    with log.open("a") as lines:

        async def until_answered(key: str) -> None:
            while True:
                try:
                    answer = await node.request(to, "book", key, key=key, timeout=2.0)
                except MeshError:
                    await asyncio.sleep(0.02)
                else:
                    print(key, answer, file=lines, flush=True)
                    return

        async def one_of_four(which: int) -> None:
            for number in range(1_000_000):
                key = f"{os.getpid()}-{which}-{number}"
                print(key, file=lines, flush=True)
                await until_answered(key)
                await asyncio.sleep(0.01)

        async with asyncio.TaskGroup() as group:
            for key in pending:
                group.create_task(until_answered(key))
            for which in range(4):
                group.create_task(one_of_four(which))


async def ask_again(node: Node, to: str, log: Path) -> None:
    """Ask under every key that is remembered once more. Raises when an answer is another one than before, or comes
    after minutes. Answers are numbered as they were given, which is not the order in which they were written down."""
    answers = {line[0]: int(line[1]) for line in read(log) if len(line) == 2}
    newest = max(answers.values(), default=0)
    for key, answer in answers.items():
        if answer <= newest - SURE:
            continue
        again = await node.request(to, "book", key, key=key, timeout=60.0)
        if again != answer:
            raise SystemExit(f"{key} was answered with {answer}, and asked again with {again}")


async def main(role: str, data: str, listen: str, peer: str, log: str) -> None:
    async with Node(role, secret=SECRET, listen=listen, bootstrap=[peer], discovery=False, data=data) as node:
        letters = node.space("letters")

        def count(what: str) -> int:
            with letters.transaction():
                letters.counter("count").increment()
                letters.set("seen").add(what)
            return letters.counter("count").value

        @node.on_message
        async def take(message: Any) -> None:
            count(message.body)

        @node.on("book")
        async def book(request: Any) -> int:
            return count(request.body)

        loop = asyncio.get_running_loop()
        reader = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        print(json.dumps({"id": str(node.id)}), flush=True)
        if role != "take":
            to = (await reader.readline()).decode().strip()
            sending = asyncio.create_task((send if role == "send" else ask)(node, to, Path(log)))
            await reader.readline()  # "enough": what is in the outbox still goes
            sending.cancel()
        if role == "ask":
            await ask_again(node, to, Path(log))
        while await reader.readline():
            value = letters.value
            print(json.dumps({"count": value.get("count", 0), "seen": value.get("seen", [])}), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
