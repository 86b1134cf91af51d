"""Serves an application of aiohttp at an address."""

import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from aiohttp import web

from gossamer.mesh.extensions.http.tls import Tls
from gossamer.transport.address import ALL_INTERFACES, join_address, split_address
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system.network import keep_accepting, stop_accepting

IDLE_S = 75.0  # a connection without a request is closed after this long
STOP_S = 0.5  # for open requests when the server stops; then they are cancelled
HEADER_BYTES_MAX = 256 << 10  # Chromium's limit. A browser sends the cookies of all ports of a host, in one header


@asynccontextmanager
async def serving_app(
    app: web.Application, address: str, tls: Tls | None, *, cancels_handlers: bool
) -> AsyncIterator[str]:
    """Serve ``app`` during the block, and yield its URL. Raises ``OSError`` if it cannot listen at ``address``.

    ``cancels_handlers``: a handler is cancelled when its client leaves.
    """
    host, port = split_address(address)
    runner = web.AppRunner(
        app,
        access_log=None,
        max_field_size=HEADER_BYTES_MAX,
        handler_cancellation=cancels_handlers,
        keepalive_timeout=IDLE_S,
        shutdown_timeout=STOP_S,
    )
    await runner.setup()
    async with AsyncExitStack() as stop:
        stop.push_async_callback(runner.cleanup)
        listening = hold(_listen(host, port))
        keep_accepting(listening)
        await web.SockSite(runner, listening, ssl_context=tls.context() if tls else None).start()
        stop.push_async_callback(stop_accepting, listening)
        shown = "localhost" if host in (ALL_INTERFACES, "0.0.0.0", "::") else host
        yield f"{'https' if tls else 'http'}://{join_address(shown, listening.getsockname()[1])}/"


def _listen(host: str, port: int) -> socket.socket:
    if host == ALL_INTERFACES and socket.has_dualstack_ipv6():
        return socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server(("" if host == ALL_INTERFACES else host, port), family=family)
