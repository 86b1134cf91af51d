"""What the subjects share: datagrams, durable files, and the faults of a run."""

import asyncio
import json
import os
import uuid
from pathlib import Path
from typing import Any

from gossamer.sim import Nemesis, World, draw_plan

Message = dict[str, Any]

PORT = 7000
RETRY_S = 0.3
FAULTS_S = 10.0
SETTLE_S = 2.0  # after the faults, for restarted programs to act on what they have recovered


def run_faults(world: World) -> None:
    nemesis = Nemesis(world, draw_plan(world, FAULTS_S))
    nemesis.run(FAULTS_S)
    nemesis.end()
    world.run_for(SETTLE_S)


def now() -> float:
    return asyncio.get_running_loop().time()


class Endpoint(asyncio.DatagramProtocol):
    """JSON messages over UDP. They may be lost, duplicated, delayed and reordered."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._inbox: asyncio.Queue[Message] = asyncio.Queue()
        self._transport: asyncio.DatagramTransport

    @classmethod
    async def open(cls, name: str) -> Endpoint:
        endpoint = cls(name)
        loop = asyncio.get_running_loop()
        endpoint._transport, _ = await loop.create_datagram_endpoint(lambda: endpoint, local_addr=("0.0.0.0", PORT))
        return endpoint

    def datagram_received(self, data: bytes, addr: tuple[str | Any, int]) -> None:
        self._inbox.put_nowait(json.loads(data))

    def send(self, host: str, kind: str, **fields: Any) -> None:
        self._transport.sendto(json.dumps({"kind": kind, "sender": self._name, **fields}).encode(), (host, PORT))

    def reply(self, request: Message, **fields: Any) -> None:
        self.send(request["sender"], "reply", id=request["id"], **fields)

    async def receive(self) -> Message:
        return await self._inbox.get()

    async def receive_until(self, deadline: float) -> Message | None:
        try:
            async with asyncio.timeout_at(deadline):
                return await self._inbox.get()
        except TimeoutError:
            return None

    async def call(self, host: str, kind: str, *, attempts: int = 3, id: str = "", **fields: Any) -> Message | None:
        """Send a request until its reply arrives, and drop all other messages. Returns None after the last attempt."""
        id = id or uuid.uuid4().hex
        for _ in range(attempts):
            self.send(host, kind, id=id, **fields)
            deadline = now() + RETRY_S
            while message := await self.receive_until(deadline):
                if message["id"] == id:
                    return message
        return None


def _sync_folder() -> None:
    folder = os.open(".", os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


def store(name: str, value: Any) -> None:
    """Replace a file atomically and durably."""
    temporary = Path(f"{name}.tmp")
    with temporary.open("w", encoding="utf-8") as file:
        file.write(json.dumps(value))
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(name)
    _sync_folder()


def load(name: str, default: Any) -> Any:
    """Return what ``store`` has written."""
    if not Path(name).exists():
        return default
    # A killed process may have left its rename unsynced. This one must not act on a value that can still be lost.
    _sync_folder()
    return json.loads(Path(name).read_bytes())


def read_records(path: Path) -> list[Any]:
    """Return the records of a ``Log``, without a torn last line."""
    *lines, _ = path.read_bytes().split(b"\n") if path.exists() else [b""]
    return [json.loads(line) for line in lines]


class Log:
    """An append-only file with a JSON record on each line. ``recovered`` has the records of earlier processes."""

    def __init__(self, name: str) -> None:
        path = Path(name)
        self.recovered = read_records(path)
        self._file = path.open("ab", buffering=0)
        self._file.truncate(path.read_bytes().rfind(b"\n") + 1)
        # A killed process may have left records unsynced. This one must not act on records that can still be lost.
        self.sync()

    def append(self, record: Any, *, sync: bool = True) -> None:
        self._file.write(json.dumps(record).encode() + b"\n")
        if sync:
            self.sync()

    def sync(self) -> None:
        os.fsync(self._file.fileno())

    def clear(self) -> None:
        self._file.truncate(0)
        self.sync()
