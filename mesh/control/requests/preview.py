"""The control request behind ``--dry-run``: it lists the data that a destructive request would lose."""

from typing import Any

from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.session import pack
from gossamer.mesh.core.control_request import ControlQuery, DangerousRequest, NotSo
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.trust.policy import Need


class Preview(ControlQuery, frozen=True, tag="preview"):
    """The losses of ``request``, which is not carried out. It needs the same right."""

    request: dict[str, Any]

    def _decoded(self, node: CoreNode) -> DangerousRequest:
        request = dispatch.decode(pack(self.request), Extension.control_of(node))
        if not isinstance(request, DangerousRequest):
            raise NotSo(f"the request {self.request['do']!r} has no preview")
        return request

    async def need(self, node: CoreNode) -> Need:
        return await self._decoded(node).need(node)

    async def answer(self, node: CoreNode) -> list[str]:
        danger = await self._decoded(node).danger(node)
        return [] if danger is None else [*danger.losses]
