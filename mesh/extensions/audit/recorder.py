"""Decides which events of a node, and which signed trust statements, become entries of the audit log."""

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.audit.events import AuditLogAltered
from gossamer.mesh.extensions.audit.flood import FloodLimit
from gossamer.mesh.extensions.audit.log import AuditLog
from gossamer.mesh.protocol.facts import (
    Fact,
    LogForked,
    MemberDown,
    MemberUp,
    NodeRestored,
    PeerMisbehaved,
    PeerRefused,
    RightDenied,
    WritesRefused,
)
from gossamer.mesh.trust import statements
from gossamer.mesh.trust.statements import Signed
from gossamer.transport.address import host_of
from gossamer.transport.identity import NodeId


class Recorder:
    """Observes the node from its creation until ``close``."""

    def __init__(self, context: Context, log: AuditLog) -> None:
        self._context = context
        self._log = log
        self._flood = FloodLimit()
        self._present = {context.id}
        log.add("node.started", {"name": context.node.name, "mesh": context.mesh.name})
        self._ends = [context.observe(self._on_event)]
        context.dangers.record = self._on_danger
        if (admission := context.rights.admission) is not None:
            recorded = log.dedup_keys()
            new = (each for each in admission.trust.held.values() if _dedup_key(each) not in recorded)
            self._on_statements(sorted(new, key=lambda each: each.order))
            self._ends.append(admission.trust.on_change.add(self._on_statements))

    def close(self) -> None:
        if self._context.rights.guard is not None:
            self._context.rights.guard.flush()
        self._context.dangers.record = lambda danger: None
        for end in self._ends:
            end()
        self._log.add("node.stopped", {})

    def _on_danger(self, danger: Danger) -> None:
        guard = self._context.rights.guard
        caller = guard and guard.caller
        fields = {"caller": caller and caller.name, **danger.fields, "losses": "; ".join(danger.losses)}
        if danger.event == "blob.deleted":  # a program may do that for each job
            self._limited(danger.event, fields["caller"], str(fields["blob"]), fields)
        else:
            self._log.add(danger.event, fields)

    def _on_event(self, event: Fact) -> None:
        fields: dict[str, object]
        match event:
            case MemberUp(member, name) if member not in self._present:
                self._present.add(member)
                self._limited("member.joined", member, "", {"name": self._name(member) or name, "member": member})
            case MemberDown(member, name, cause):
                self._present.discard(member)
                fields = {"name": self._name(member) or name, "member": member, "cause": cause}
                self._limited("member.left", member, "", fields)
            case NodeRestored():
                self._log.add(event.name, event.fields())
            case RightDenied(caller, action, count):
                self._limited(event.name, caller, action, event.fields(), count)
            case PeerRefused(address, reason, peer):
                fields = {"name": peer and self._name(peer), **event.fields()}
                self._limited(event.name, host_of(address), f"{reason} {peer}", fields)
            case PeerMisbehaved(member) | AuditLogAltered(member):
                self._limited(event.name, member, "", {"name": self._name(member), **event.fields()})
            case WritesRefused(stream, origin) if author := self._name(origin.node):
                action = f"write the space {stream!r}"
                self._limited(
                    RightDenied.name, author, action, {"caller": author, "action": action, "last": event.last}
                )
            case LogForked() | WritesRefused():
                member = event.origin.node
                self._limited(event.name, member, event.stream, {"name": self._name(member), **event.fields()})

    def _limited(self, event: str, source: object, detail: str, fields: dict[str, object], count: int = 1) -> None:
        if self._flood.admits(self._context.clock(), event, str(source), detail):
            self._log.add(event, fields)
        else:
            self._log.omit(event, count)

    def _name(self, key: NodeId) -> str | None:
        """Return a member's name from its invitation, which the member cannot choose."""
        invitee = self._context.rights.trust and self._context.rights.trust.invitee(key)
        return invitee.name if invitee else None

    def _on_statements(self, added: list[Signed]) -> None:
        for each in added:
            if (entry := self._describe(each)) is not None:
                self._log.add(entry[0], {**entry[1], "signer": each.signer}, _dedup_key(each))

    def _describe(self, signed: Signed) -> tuple[str, dict[str, object]] | None:
        trust = self._context.rights.trust
        assert trust is not None
        match signed.statement:
            case statements.Invitation(name, role):
                return "member.invited", {"name": name, "role": role}
            case statements.Acceptance(key):
                invitation = trust.invitation(signed.signer)
                uses = len(trust.users(signed.signer))
                fields = {"name": invitation.name, "role": invitation.role, "member": NodeId(key)}
                return "member.admitted", {**fields, "uses": uses if uses > 1 else None}
            case statements.Revocation(name, is_for_unused=is_for_unused):
                return "invitations.revoked" if is_for_unused else "member.revoked", {"name": name}
            case statements.Grant():
                return "right.granted", _grant(signed.id, signed)
            case statements.Withdrawal(id):
                return "right.withdrawn", _grant(id, trust.held.get(id))
            case statements.Appointment(key):
                return "admin.appointed", {"key": NodeId(key)}
            case statements.Dismissal(key):
                return "admin.dismissed", {"key": NodeId(key)}
            case statements.Privacy(namespace):
                return "namespace.private", {"namespace": namespace}
            case statements.Closure():
                return "secret.closed", {}
        return None


def _dedup_key(signed: Signed) -> bytes:
    """Return a deduplication key. A member can replace its acceptance at will, so all versions share one."""
    return signed.signer + it.key if isinstance(it := signed.statement, statements.Acceptance) else signed.id


def _grant(id: bytes, signed: Signed | None) -> dict[str, object]:
    if signed is None or not isinstance(grant := signed.statement, statements.Grant):
        return {"grant": id.hex()}
    return {"name": grant.name, grant.kind: grant.pattern, "access": grant.access, "grant": id.hex()}
