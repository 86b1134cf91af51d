"""Opens the port at which a node listens: the given one, or the next that is free."""

import errno
import socket
from collections.abc import Callable, Sequence

from gossamer.mesh.base.errors import CannotListen, MayNotListen
from gossamer.mesh.core.config import PORTS_TRIED
from gossamer.transport.address import ALL_INTERFACES, split_address
from gossamer.transport.base import Conduit, Listener, Transport
from gossamer.transport.system.network import is_port_taken


async def listen(
    transport: Transport, accept: Callable[[Conduit], None], *, address: str | None, host: str, port: int
) -> Listener:
    """Listen at ``address``, or without one at the first free port of ``host`` from ``port`` on. Raises
    ``CannotListen``."""
    try:
        if address is None:
            return await _at_free_port(transport, accept, host, port)
        return await _at(transport, accept, address)
    except OSError as error:
        refused = MayNotListen if isinstance(error, PermissionError) else CannotListen
        raise refused(*error.args) from error


def is_listening_at(address: str | None, bound: Sequence[str], host: str) -> bool:
    """Whether a node that was given ``address``, and has ``bound`` these, accepts connections at its own ``host``."""
    if address is None:
        return True
    given, _ = split_address(address)
    if given == ALL_INTERFACES:
        return True
    if given in ("0.0.0.0", "::"):
        return (":" in host) == (":" in given)  # all interfaces, but of one address family
    return any(_host_without_zone(own) == host for own in bound)


def _host_without_zone(address: str) -> str:
    host, _ = split_address(address)
    return host.partition("%")[0]


async def _at(transport: Transport, accept: Callable[[Conduit], None], address: str) -> Listener:
    try:
        return await transport.listen(address, accept)
    except socket.gaierror as error:
        why = f"cannot listen at {address}: no such host ({error.strerror})"
        raise socket.gaierror(error.errno, why) from None
    except OSError as error:
        remedy = "; without `listen` the next free port is taken" if error.errno == errno.EADDRINUSE else ""
        raise OSError(error.errno, f"cannot listen at {address}: {error.strerror}{remedy}") from None


async def _at_free_port(transport: Transport, accept: Callable[[Conduit], None], host: str, port: int) -> Listener:
    for candidate in range(port, min(port + PORTS_TRIED, 65536)):
        try:
            return await transport.listen(f"{host}:{candidate}", accept)
        except OSError as error:
            if not is_port_taken(error):
                raise
    return await transport.listen(f"{host}:0", accept)
