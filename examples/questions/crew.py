"""Runs the workers of `crew.toml` for as long as the coordinator needs them."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from gossamer import Node

START_S = 120.0  # for the first worker


@asynccontextmanager
async def running(node: Node, mesh: str, data: Path) -> AsyncIterator[None]:
    """Enter the block when a worker has joined ``node``. Raises ``TimeoutError`` if none does."""
    log = data.with_suffix(".log")
    options = ["--mesh", mesh, "--data", str(data), "--listen", "127.0.0.1:0", "--join", node.addresses[0]]
    with log.open("ab") as output:
        guard = await asyncio.create_subprocess_exec(
            sys.executable, __file__, *options, stdin=subprocess.PIPE, stdout=output, stderr=output
        )
    try:
        deadline = asyncio.get_running_loop().time() + START_S
        while not any(worker.ready and not worker.stale for worker in node.agents("answer")):
            if asyncio.get_running_loop().time() > deadline or guard.returncode is not None:
                raise TimeoutError(f"No worker has started. {log} has the cause.")
            await asyncio.sleep(0.1)
        yield
    finally:
        guard.stdin.close()
        await guard.wait()


def guard_crew(options: list[str]) -> None:
    """Run the crew until the standard input ends. The system closes that even if the coordinator is killed."""
    file = Path(__file__).with_name("crew.toml")
    with subprocess.Popen([sys.executable, "-m", "gossamer", "run", file, *options], stdin=subprocess.DEVNULL) as crew:
        sys.stdin.read()
        crew.terminate()


if __name__ == "__main__":
    guard_crew(sys.argv[1:])
