"""The interface through which the helpers of ``Runtime`` use the node's other components.

``Links``, ``Admission`` and ``Drain`` each coordinate most parts of a node, and ``Admission`` has to exist before those
parts do. This interface lets them use the parts without importing the runtime, or reaching each other.
"""

from typing import Protocol

from gossamer.mesh.base.waits import Progress
from gossamer.mesh.core.delivery import Delivery
from gossamer.mesh.core.serving import Serving
from gossamer.mesh.messaging.content.guard import Guard
from gossamer.mesh.messaging.topics.topic import Topics
from gossamer.mesh.protocol.effects import Event
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.joining import Joining
from gossamer.mesh.protocol.stack import Stack
from gossamer.mesh.state.spaces import Spaces
from gossamer.transport.base import Env, Storage
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.link import EstablishedLink


class NodeParts(Protocol):
    """The components of a running node."""

    env: Env  # clock, network and threads, real or simulated
    identity: Identity
    mesh: Mesh
    storage: Storage
    guard: Guard | None  # checks rights, in a mesh with invitations
    dialer: Dialer  # opens and accepts links
    neighbours: dict[NodeId, EstablishedLink]  # the links of the overlay
    stack: Stack  # the protocols: membership, overlay, broadcast and repair
    joining: Joining
    progress: Progress
    spaces: Spaces  # replicated state
    topics: Topics  # published messages
    delivery: Delivery  # messages and requests for one member
    serving: Serving  # sends frames and snapshots to peers
    left_behind: list[str]  # what the stop could not hand over

    def feed(self, event: Event) -> None:
        """Pass an event to the stack, and carry out its effects."""

    def emit(self, fact: Fact) -> None:
        """Log an event, and pass it to the node's observers."""
