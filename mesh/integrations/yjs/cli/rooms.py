"""Checks the options of ``--yjs`` before the node starts, and opens its server afterwards."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from importlib.util import find_spec
from typing import ClassVar

from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.cli.options import ServerOptions, listening, read_access
from gossamer.mesh.extensions.http.limits import Limits
from gossamer.mesh.integrations.yjs.limits import DEFAULTS, RoomLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class YjsOptions(ServerOptions):
    """Where rooms are served, and who may use them."""

    option: ClassVar[str] = "--yjs"
    subject: ClassVar[str] = "the Yjs server"
    exposed: ClassVar[str] = "read and edit all rooms"

    origin: tuple[str, ...] = ()


def prepare_rooms(
    options: YjsOptions, limits: RoomLimits = DEFAULTS
) -> Callable[[CoreNode], AbstractAsyncContextManager[str | None]]:
    """Return what serves the rooms of a node and yields their URL, or None without ``--yjs``."""
    if (address := options.address) is None:
        return lambda node: nullcontext()
    if find_spec("pycrdt") is None:
        raise ControlError("--yjs needs an optional dependency", "run pip install '.[yjs]' in the gossamer checkout")
    from gossamer.mesh.integrations.yjs.cli.server import YjsServer

    # All clients may share one token, and reconnect at once. Their rechecks count as requests too.
    rates = Limits(requests_per_s=limits.connections_max, burst=limits.connections_max)
    access = read_access(options, address, rates)
    try:
        server = YjsServer(access, options.origin, limits)
    except ValueError as wrong:
        raise Misused(f"--yjs-origin: {wrong}", "give the site that serves your editor") from None
    return lambda node: listening(server.serving(address, node), options, address)
