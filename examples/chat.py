"""A chat on the LAN: each line that you type is sent to all nodes with the same secret file.

python examples/chat.py mesh.secret anna
"""

import asyncio
import sys
import threading
from pathlib import Path

from gossamer import Node


async def read(node: Node) -> None:
    async with node.subscribe("chat.**") as messages:
        print(f"{node.name} is here", flush=True)
        async for message in messages:
            if message.sender != node.id:
                print(f"{message.body['from']}: {message.body['text']}", flush=True)


def read_keyboard(loop: asyncio.AbstractEventLoop, lines: asyncio.Queue[str]) -> None:
    for line in sys.stdin.buffer.raw:  # a buffered reader's lock would block the exit
        loop.call_soon_threadsafe(lines.put_nowait, line.decode())
    loop.call_soon_threadsafe(lines.put_nowait, "")


async def main(secret: str, name: str) -> None:
    async with Node(name, secret=secret) as node:
        reading = asyncio.create_task(read(node))
        lines: asyncio.Queue[str] = asyncio.Queue()
        threading.Thread(target=read_keyboard, args=(asyncio.get_running_loop(), lines), daemon=True).start()
        while line := await lines.get():
            await node.publish("chat.lobby", {"from": name, "text": line.strip()})
        reading.cancel()


if len(sys.argv) != 3:
    sys.exit("usage: python examples/chat.py SECRET_FILE NAME")
asyncio.run(main(Path(sys.argv[1]).read_text(), sys.argv[2]))
