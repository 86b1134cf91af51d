"""The protocols of one node, as pure state machines: membership, the overlay of links, broadcast and repair.

Start with ``stack``, which combines ``swim``, ``hyparview``, ``plumtree`` and ``antientropy``. Each receives an event
and the time, and returns effects (see ``effects``). None has a clock, a socket or randomness of its own, so a real node
and the simulator run the same code.

A member is a node in the member table. It is present while it is alive or suspect, and absent once it is down or
has left. A peer or neighbour has a link to this node in the overlay. A stream is a replicated space, or the
messages of all topics. A log is the chain of signed frames that one origin (a node's key and a log id) writes to
one stream.
"""

from gossamer.mesh.protocol.members import MemberView
from gossamer.mesh.protocol.stack import Stack, StackConfig

__all__ = ["MemberView", "Stack", "StackConfig"]
