"""What control requests know of a node's process, and the request that ends it."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping
from pathlib import Path
from typing import Any

from gossamer.mesh.core.control_request import (
    ControlStream,
    NotSo,
)
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.protocol.facts import ClockAhead, ClockUnset, Fact, PeerMisbehaved, PeerRefused

STOPPING_S = 1.0  # between heartbeats to a `leave` that waits, so that its timeout does not run out
NOTICED_MAX = 64  # past events that are kept for `gossamer doctor`; the oldest is dropped


class Process(Extension):
    """The state of a node's process that control requests need. ``ControlServer`` sets the attributes.

    ``chaos`` allows the requests that inject faults. ``invitation`` has the settings to join as this node did.
    """

    def __init__(self) -> None:
        self.data = Path()
        self.version = ""
        self.chaos = False
        self.leave: Callable[[], None] = lambda: None
        self.invitation: Mapping[str, Any] = {}
        self.noticed: deque[dict[str, Any]] = deque(maxlen=NOTICED_MAX)

    def metrics(self) -> dict[str, float]:
        """Return the metrics of all extensions."""
        return {} if self._context is None else self._context.metrics.values()

    def standing(self) -> dict[str, Any]:
        """With invitations: the node's role, and the charter, which differs between meshes of one name."""
        if self._context is None or (trust := self._context.rights.trust) is None:
            return {}
        own = trust.invitee(me := self._context.id)
        return {"charter": trust.root.id.hex(), "revoked": not trust.is_member(me), "role": own and own.role}

    def notice(self, fact: Fact) -> None:
        """Record the events that ``gossamer doctor`` needs, such as refused peers and clocks that are ahead."""
        match fact:
            case PeerRefused():
                peer = None if fact.peer is None else str(fact.peer)
                self.noticed.append({"kind": "refused", "address": fact.address, "reason": fact.reason, "peer": peer})
            case ClockAhead():
                self.noticed.append({"kind": "clock", "member": fact.origin.node.short, "by_ms": fact.by_ms})
            case ClockUnset():
                self.noticed.append({"kind": "clock-unset"})
            case PeerMisbehaved():
                self.noticed.append({"kind": "misbehaved", "member": fact.peer.short, "rule": fact.rule})

    def check_chaos(self) -> None:
        """Raises ``NotSo`` unless faults may be injected."""
        if not self.chaos:
            raise NotSo("fault injection is disabled on this node; start it with: gossamer up --chaos")


class Leave(ControlStream, frozen=True, tag="leave"):
    """Leave the mesh, then end the process. Its items are heartbeats; the connection ends when the node has stopped."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        Process.of(node).leave()
        while True:
            yield True
            await asyncio.sleep(STOPPING_S)
