"""The request by which a client stays with one node. Clients import this module, so it loads no part of a node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import msgspec

from gossamer.mesh.core.control_request import ControlQuery

if TYPE_CHECKING:
    from gossamer.mesh.control.server.extension import ClientsExtension
    from gossamer.mesh.core.node import CoreNode


def clients_of(node: CoreNode) -> ClientsExtension:
    """Return the extension that serves the clients of ``node``. It is imported late, since it loads a whole node."""
    from gossamer.mesh.control.server.extension import ClientsExtension

    return ClientsExtension.of(node)


class Attach(ControlQuery, frozen=True, tag="attach"):
    """The first request of a client that uses only this data directory's node, which then answers it to its end.

    ``is_resuming``: the client has used the previous node of the directory. With ``key``, its callers may extend this
    session by connections to the control socket.
    """

    is_resuming: bool = False
    key: Annotated[bytes, msgspec.Meta(max_length=64)] | msgspec.UnsetType = msgspec.UNSET

    async def answer(self, node: CoreNode) -> None:
        extension = clients_of(node)
        extension.is_attached = True
        extension.has_taken_over |= self.is_resuming
