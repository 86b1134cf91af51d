"""The control requests of an administrator. The command signs, so the administrator's key never reaches a node."""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import Meta

from mesh.control.log_positions import gather_cut
from mesh.control.node_requests import Process
from mesh.core.admission import Admission
from mesh.core.control_request import ControlRequest, NotSo
from mesh.core.node import CoreNode
from mesh.transport.identity import NodeId
from mesh.trust.statements import KEY, parse

STATEMENTS_MAX = 128  # in one request: each costs a signature check


def _admission(node: CoreNode) -> Admission:
    if (admission := Process.of(node).context.admission) is None:
        raise NotSo(f"{node.name} was not started with --invite; choose a node that was, with --data")
    return admission


class Statements(ControlRequest, frozen=True, tag="trust.statements"):
    """All statements that the node holds, the charter first."""

    for_clients = True

    async def answer(self, node: CoreNode) -> Any:
        trust = _admission(node).trust
        if not trust.is_member(node.id):  # it hears no news, and could spread none
            raise NotSo(f"{node.name} was revoked; choose another node with --data")
        return {"statements": trust.statements(), "had_secret": trust.had_secret}


class Cut(ControlRequest, frozen=True, tag="trust.cut"):
    """How far members have the logs of ``keys``; without any, those of all authors that are not invited to write."""

    for_clients = True

    keys: list[KEY] | None = None

    async def answer(self, node: CoreNode) -> Any:
        _admission(node)
        return await gather_cut(Process.of(node).context, None if self.keys is None else [*map(NodeId, self.keys)])


class Publish(ControlRequest, frozen=True, tag="trust.publish"):
    """Add signed statements. The answer comes when they are on this node's disk."""

    for_clients = True

    statements: Annotated[list[bytes], Meta(max_length=STATEMENTS_MAX)]

    async def answer(self, node: CoreNode) -> Any:
        admission = _admission(node)
        admission.trust.add(self.statements)
        if any(parse(each).id not in admission.trust.held for each in self.statements):
            raise NotSo("this key may not sign that for this mesh; use the present administrator's key")
        await admission.flush()
        return True
