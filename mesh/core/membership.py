"""``Member``: a node as applications see it. Clients import this module, so it imports no part of a node."""

from dataclasses import dataclass, fields
from typing import Any

from gossamer.mesh.base.member_state import MemberState
from gossamer.transport.identity import NodeId


@dataclass(frozen=True, slots=True)
class Member:
    """A node that this node knows. ``rtt_ms``: the round-trip time; None without a link, 0.0 for this node itself.
    ``has_disk``: its state survives a restart. ``machine``: the same for members on one machine; its id if that is
    unknown."""

    id: NodeId
    name: str
    state: MemberState
    addresses: tuple[str, ...]
    incarnation: int
    rtt_ms: float | None
    has_disk: bool = False
    machine: str = ""

    def as_dict(self) -> dict[str, Any]:
        """The member as plain values, for JSON."""
        names = [field.name for field in fields(self) if field.name not in ("has_disk", "machine")]
        plain = {name: getattr(self, name) for name in names}
        return plain | {"id": str(self.id), "addresses": list(self.addresses)}
