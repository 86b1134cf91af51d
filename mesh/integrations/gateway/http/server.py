"""An HTTP server on the event loop of the node. Signals and logging stay with the program."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Coroutine, Iterator
from typing import Any

import uvicorn

from gossamer.mesh.extensions.http.request_checks import App
from gossamer.mesh.extensions.http.tls import Tls
from gossamer.mesh.integrations.gateway.base.stopping import OPEN_S
from gossamer.mesh.integrations.gateway.http.protocol import HttpProtocol
from gossamer.transport.address import join_address, split_address
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import allow_restart, keep_accepting, stop_accepting
from gossamer.transport.tasks import cancel_and_wait

LAST_S = 1  # after ``OPEN_S``, for the responses that say that the server has stopped


class _Server(uvicorn.Server):
    """A uvicorn server that leaves SIGINT and SIGTERM to the program, and reports when it is ready."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.answers = asyncio.Event()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        self.answers.set()

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        for listening in sockets or ():
            await stop_accepting(listening)
        await super().shutdown(sockets)

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


def listen(address: str) -> socket.socket:
    """A socket that listens at ``HOST:PORT``; port 0: any. Raises ``ValueError`` and ``OSError``."""
    host, port = split_address(address)
    family, kind, number, _, where = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
    new = hold(socket.socket(family, kind, number))
    try:
        allow_restart(new)
        new.bind(where)
        new.listen(1024)
        new.setblocking(False)
    except BaseException:
        new.close()
        raise
    return new


def address_of(listening: socket.socket) -> str:
    host, port = listening.getsockname()[:2]
    return join_address(host, port)


@contextlib.asynccontextmanager
async def serving(app: App, listening: socket.socket, tls: Tls | None = None) -> AsyncIterator[None]:
    """Answer requests with ``app`` while the block runs; ``listening`` is closed then."""
    keep_accepting(listening)
    config = uvicorn.Config(
        app, http=HttpProtocol, log_config=None, access_log=False, lifespan="on", ws="none", proxy_headers=False,
        server_header=False, timeout_graceful_shutdown=OPEN_S + LAST_S,
    )  # fmt: skip
    config.load()
    config.ssl = tls and tls.context()
    server = _Server(config)
    running = asyncio.create_task(server.serve(sockets=[listening]))
    ready = asyncio.create_task(server.answers.wait())
    try:
        await asyncio.wait((running, ready), return_when=asyncio.FIRST_COMPLETED)
        if running.done():
            running.result()
            raise RuntimeError("the HTTP server did not start; see its log")
        yield
    finally:
        ready.cancel()
        server.should_exit = True
        await asyncio.gather(running, return_exceptions=True)
        listening.close()


@contextlib.asynccontextmanager
async def beside(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    """Run ``work`` in the background, and cancel it at the end of the block."""
    running = asyncio.create_task(work)
    try:
        yield
    finally:
        await cancel_and_wait([running])
