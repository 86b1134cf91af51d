"""The protocols of one node, as pure state machines: membership, the overlay of links, broadcast and repair.

Start with ``stack``, which combines ``swim``, ``hyparview``, ``plumtree`` and ``antientropy``. Each receives an event
and the time, and returns effects (see ``effects``). None has a clock, a socket or randomness of its own, so a real node
and the simulator run the same code.
"""

from mesh.protocol.members import MemberView
from mesh.protocol.stack import Stack, StackConfig

__all__ = ["MemberView", "Stack", "StackConfig"]
