"""Two real processes for the benches: this one writes, the other (run as a program) receives and reports."""

import asyncio
import json
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from bench.memory import resident_mb
from gossamer import Fact, MemberDown, MemberSuspect, Node

SECRET = "bench-" + "0" * 26
ROOT = Path(__file__).parents[1]


@asynccontextmanager
async def piped_process(module: str, *arguments: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a module of the benches. The end of the block closes its standard input, and waits for it to exit."""
    command = (sys.executable, "-m", f"bench.{module}", *arguments)
    process = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, cwd=ROOT)
    try:
        yield process
    finally:
        assert process.stdin is not None
        process.stdin.close()
        await process.wait()


class Peer:
    """A node in a process of its own, asked one question at a time over its pipes."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def ask(self, **question: Any) -> Any:
        """Send a question, and return the decoded answer."""
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.write(json.dumps(question).encode() + b"\n")
        line = await self._process.stdout.readline()
        return json.loads(line)


@asynccontextmanager
async def peer(data: str | None = None, bootstrap: tuple[str, ...] = ()) -> AsyncIterator[Peer]:
    """Run a node in a second process until the block ends. It joins at ``bootstrap``."""
    async with piped_process("nodes", json.dumps({"data": data, "bootstrap": bootstrap})) as process:
        yield Peer(process)


async def _serve(options: dict[str, Any]) -> None:
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async with Node(
        "peer", secret=SECRET, listen="127.0.0.1:0", bootstrap=options["bootstrap"], data=options["data"],
        discovery=False,
    ) as node:  # fmt: skip
        doubts: list[Fact] = []
        node.observe(lambda fact: doubts.append(fact) if isinstance(fact, MemberSuspect | MemberDown) else None)
        while line := await reader.readline():
            question = json.loads(line)
            space = node.space("main")
            match question["do"]:
                case "address":
                    answer: Any = node.addresses[0]
                case "members":
                    await node.wait_for_members(question["count"], timeout=10)
                    answer = True
                case "until":  # the clock's sum has reached ``count``
                    while sum(space.clock.values()) < question["count"]:  # noqa: ASYNC110 - watching would cost
                        await asyncio.sleep(0.002)
                    answer = True
                case "doubts":  # how often a member was suspected, or down without having left
                    answer = sum(getattr(fact, "cause", "") != "left" for fact in doubts)
                case "memory":
                    answer = resident_mb()
                case "digest":
                    answer = space.digest()
                case other:
                    raise ValueError(other)
            print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    asyncio.run(_serve(json.loads(sys.argv[1])))
