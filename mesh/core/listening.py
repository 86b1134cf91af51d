"""Opens the port at which a node listens: the given one, or the next that is free."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Sequence

from mesh.base.errors import CannotListen, MayNotListen
from mesh.core.config import PORTS_TRIED
from mesh.transport.address import ALL_INTERFACES, split_address
from mesh.transport.base import Conduit, Listener, Transport
from mesh.transport.system.network import is_port_taken


async def listen(
    transport: Transport, accept: Callable[[Conduit], None], *, address: str | None, host: str, port: int
) -> Listener:
    """Listen at ``address``, or without one at the first free port of ``host`` from ``port`` on. Raises
    ``CannotListen``."""
    try:
        if address is None:
            return await _at_free_port(transport, accept, host, port)
        return await _at(transport, accept, address)
    except OSError as wrong:
        refused = MayNotListen if isinstance(wrong, PermissionError) else CannotListen
        raise refused(*wrong.args) from wrong


def is_listening_at(address: str | None, bound: Sequence[str], host: str) -> bool:
    """Whether a node that was given ``address``, and has ``bound`` these, accepts connections at its own ``host``."""
    given = ALL_INTERFACES if address is None else split_address(address)[0]
    if given == ALL_INTERFACES:
        return True
    if given in ("0.0.0.0", "::"):
        return (":" in host) == (":" in given)
    return any(split_address(each)[0].partition("%")[0] == host for each in bound)


async def _at(transport: Transport, accept: Callable[[Conduit], None], address: str) -> Listener:
    try:
        return await transport.listen(address, accept)
    except socket.gaierror as wrong:
        why = f"cannot listen at {address}: no such host ({wrong.strerror})"
        raise socket.gaierror(wrong.errno, why) from None
    except OSError as wrong:
        remedy = "; without `listen` the next free port is taken" if wrong.errno == errno.EADDRINUSE else ""
        raise OSError(wrong.errno, f"cannot listen at {address}: {wrong.strerror}{remedy}") from None


async def _at_free_port(transport: Transport, accept: Callable[[Conduit], None], host: str, port: int) -> Listener:
    for each in range(port, min(port + PORTS_TRIED, 65536)):
        try:
            return await transport.listen(f"{host}:{each}", accept)
        except OSError as wrong:
            if not is_port_taken(wrong):
                raise
    return await transport.listen(f"{host}:0", accept)
