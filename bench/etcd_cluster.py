"""An etcd cluster on loopback with etcd's default settings, for the bench and for tests."""

import asyncio
import os
import shutil
import socket
import ssl
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

import aiohttp

START_S = 60.0
ENVIRONMENT = {"ETCD_UNSUPPORTED_ARCH": "arm64"}  # 3.4 asks for it there


def missing() -> str:
    """Why it cannot run here; empty if it can."""
    return "" if shutil.which("etcd") else "etcd is not on PATH: install Debian's etcd-server"


def member_command(folder: Path, number: int, url: str, peers: Sequence[str]) -> list[str]:
    """The command for a member that serves clients at ``url``. ``peers`` has the peer URLs of all members."""
    command = ["etcd", f"--name=m{number}", f"--data-dir={folder}/m{number}"]
    command += [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    command += [f"--listen-peer-urls={peers[number]}", f"--initial-advertise-peer-urls={peers[number]}"]
    return [*command, "--initial-cluster=" + ",".join(f"m{at}={peer}" for at, peer in enumerate(peers))]


class Servers(ABC):
    """Numbered server processes that run until the end of a ``with`` block."""

    def __init__(self, size: int) -> None:
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self._size = size

    def __enter__(self) -> Self:
        for number in range(self._size):
            self.start(number)
        return self

    def __exit__(self, *_: object) -> None:
        for number in list(self.processes):
            self.kill(number)

    def kill(self, number: int) -> None:
        """End a member with ``SIGKILL``."""
        process = self.processes.pop(number)
        process.kill()
        process.wait()

    @abstractmethod
    def start(self, number: int) -> None: ...

    @abstractmethod
    async def leader(self) -> int: ...


class EtcdCluster(Servers):
    """``size`` members with their data in ``folder``. ``tls``: how to connect, if ``flags`` give them a certificate."""

    def __init__(self, folder: Path, size: int, flags: Sequence[str] = (), tls: ssl.SSLContext | None = None) -> None:
        with ExitStack() as held:
            ports = [
                held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(2 * size)
            ]
        self.addresses = [f"127.0.0.1:{port}" for port in ports[:size]]
        super().__init__(size)
        self._peers = [f"http://127.0.0.1:{port}" for port in ports[size:]]
        self._folder = folder
        self._flags = flags
        self._tls = tls
        self._urls = [f"{'https' if tls else 'http'}://{address}" for address in self.addresses]

    def start(self, number: int) -> None:
        """Start a member, with the data that it had."""
        command = [*member_command(self._folder, number, self._urls[number], self._peers), *self._flags]
        env = {"PATH": os.environ.get("PATH", ""), **ENVIRONMENT}
        with (self._folder / f"m{number}.log").open("ab") as log:
            self.processes[number] = subprocess.Popen(
                command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    async def ask(self, path: str, number: int = 0, token: str = "", **body: Any) -> Any:
        """The answer of a member to a request for ``/v3/PATH``."""
        url = f"{self._urls[number]}/v3/{path}"
        headers = {"Authorization": token} if token else {}
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            reply = await session.post(url, json=body, headers=headers, ssl=self._tls or True)
            return await reply.json()

    async def leader(self) -> int:
        """Wait until all running members have the same leader, and return its number."""
        async with asyncio.timeout(START_S):
            while all(process.poll() is None for process in self.processes.values()):
                with suppress(aiohttp.ClientError, KeyError, ValueError):
                    found = {number: await self.ask("maintenance/status", number) for number in self.processes}
                    (leader,) = {status["leader"] for status in found.values()}
                    return {status["header"]["member_id"]: number for number, status in found.items()}[leader]
                await asyncio.sleep(0.05)
        logs = "".join(path.read_text()[-500:] for path in self._folder.glob("m*.log"))
        raise RuntimeError(f"an etcd member exited:\n{logs}")
