"""Recognizes the calls of a job that were lost because their provider had crashed before they were sent.

A crashed node gets calls until it is reported down. The retries of an item limit the harm that it can do, so they
should not be spent on those calls. A preference for other providers would not help if all have crashed together.
"""

from typing import NamedTuple

from gossamer.mesh.core.extension import Context
from gossamer.transport.identity import NodeId


class Process(NamedTuple):
    """What the caller knew of a provider's node when it sent a call."""

    node: NodeId
    incarnation: int
    is_in_doubt: bool  # it was suspected, or had lost a call and returned no result since


class Crashes:
    """The signs of crashes that one job has seen."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._lost: dict[NodeId, int] = {}  # the incarnation that has lost a call, until the node returns a result

    def process_of(self, node: NodeId) -> Process | None:
        """Return what is known of ``node`` now, or None if it is not a member."""
        member = self._context.peers.get(node)
        if member is None:
            return None
        is_in_doubt = member.state == "suspect" or self._lost.get(node) == member.incarnation
        return Process(node, member.incarnation, is_in_doubt)

    def on_loss(self, process: Process) -> None:
        self._lost[process.node] = process.incarnation

    def on_result(self, node: NodeId) -> None:
        self._lost.pop(node, None)

    def was_dead(self, process: Process) -> bool:
        """Whether ``process`` was in doubt before its call, and is down or has restarted now."""
        member = self._context.peers.get(process.node)
        has_ended = member is None or member.state == "down" or member.incarnation != process.incarnation
        return process.is_in_doubt and has_ended
