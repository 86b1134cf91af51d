"""The control requests of an administrator. The command signs, so the administrator's key never reaches a node."""

from typing import Annotated, Any

from msgspec import Meta

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.core.admission import Admission
from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, NotSo
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.trust.statements import KEY, parse
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.identity import NodeId

STATEMENTS_MAX = 128  # in one request: each costs a signature check


def _admission(node: CoreNode) -> Admission:
    if (admission := Process.of(node).context.rights.admission) is None:
        raise NotSo(f"{node.name} was not started with --invite; choose a node that was, with --data")
    return admission


class Statements(ControlQuery, frozen=True, tag="trust.statements"):
    """All statements that the node holds, the charter first, and the unreachable members, which may hold others."""

    async def answer(self, node: CoreNode) -> Any:
        trust = _admission(node).trust
        context = Process.of(node).context
        assert context.rights.guard is not None
        if context.rights.guard.is_presumed_revoked or not trust.is_member(
            node.id
        ):  # it hears no news, and could spread none
            raise NotSo(f"{node.name} was revoked; choose another node with --data")
        return {
            "statements": trust.statements(), "had_secret": trust.had_secret, "now_ms": context.now_ms(),
            "absent": _absent(context, trust, ("suspect", "down")), "left": _absent(context, trust, ("left",)),
        }  # fmt: skip


def _absent(context: Context, trust: Trust, states: tuple[str, ...]) -> list[str]:
    """The members in these states, and those that are not listed: a node that has just started lists no other."""
    peers = context.peers
    standings = trust.invitees
    names = {id: id.short for id in context.members.unheard()}
    unlisted = [each for id, each in standings.items() if id not in peers and not each.is_client]
    names |= {each.key: each.label for each in unlisted if not each.is_replica or context.may_return(each.key)}
    names |= {id: each.name for id, each in peers.items() if each.state in states}
    return sorted({name for id, name in names.items() if trust.is_member(id) and not context.members.is_retired(id)})


class Cut(ControlRequest, frozen=True, tag="trust.cut"):
    """Compute the log positions up to which writes stay valid when a right is revoked (see ``log_positions.py``).

    Without ``keys``, this covers all authors that are not invited to write. With ``namespace``, it returns the further
    fields of its ``Privacy``. ``force`` allows undoing confirmed writes. With a signed ``notice``, members accept no
    writes beyond these positions until the revoking statement arrives.
    """

    for_clients = True
    right = "reader"

    keys: list[KEY] | None = None
    namespace: str | None = None
    force: bool = False
    notice: bytes = b""

    async def answer(self, node: CoreNode) -> Any:
        _admission(node)
        positions = ClientsExtension.of(node).log_positions
        if self.namespace is not None:
            return await positions.cut_of_namespace(self.namespace, self.notice, force=self.force)
        keys = None if self.keys is None else [*map(NodeId, self.keys)]
        return await positions.cut(keys, self.notice, force=self.force)


class Publish(ControlRequest, frozen=True, tag="trust.publish"):
    """Add signed trust statements, and respond when they are on this node's disk. They are refused if the ``notice``
    that announced them is too old."""

    for_clients = True
    right = "reader"  # each statement carries the signature that authorizes it

    statements: Annotated[list[bytes], Meta(max_length=STATEMENTS_MAX)]
    notice: bytes = b""

    async def answer(self, node: CoreNode) -> Any:
        admission = _admission(node)
        if self.notice:
            ClientsExtension.of(node).log_positions.check_in_time(self.notice)
        admission.trust.add(self.statements)
        if any(parse(each).id not in admission.trust.held for each in self.statements):
            raise NotSo("this key is not authorized for this mesh; use the current administrator's key")
        try:
            await admission.flush()
        except StorageFault:
            raise NotSo(
                f"{node.name} cannot write to its disk. The change applies on the members that it has reached, and is "
                "lost if there is none. Keep all key files, free disk space, and check: gossamer admin list"
            ) from None
        return True
