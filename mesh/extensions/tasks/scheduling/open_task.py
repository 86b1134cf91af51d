"""The scheduling state that a coordinator keeps in memory for one task whose record is not sealed yet."""

import asyncio
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from gossamer.mesh.extensions.records.wire import Header
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head
from gossamer.mesh.extensions.tasks.scheduling.decisions import Owner
from gossamer.mesh.extensions.tasks.scheduling.queue import Kind
from gossamer.transport.identity import NodeId

node_id = lru_cache(4096)(NodeId.parse)


class Agent(NamedTuple):
    """One task function of one agent on one node. Slots are counted for each of these."""

    node: NodeId
    namespace: str
    name: str
    task: str


@dataclass(slots=True)
class OpenTask:
    """A task that this node coordinates. Times in ms are by the shared clock, the others by the monotonic one."""

    id: str
    head: Head
    header: Header
    agent: Agent | None = None  # to which it was last offered
    assignee: NodeId | None = None  # the node to which it was offered, until that refuses or writes its start
    is_granted: bool = False  # the assignee got the first ballot, so it may begin before its start is written
    assignee_fate: Owner = "none"  # what became of such an assignee, if it never wrote its start
    is_owner_lost: bool = False  # the owner has answered that it does not run the task
    cause: str = ""  # what became of its last owner, for the next offer
    is_writing: bool = False  # this node is writing to its record
    compensation: asyncio.Task[Any] | None = None  # the write that runs its undos, which may take days
    released_at: float = 0.0  # when it was seen to be released or parked
    not_before: float = 0.0  # until then it may have an assignee that this node does not know of
    recheck_ms: int | None = None  # when to evaluate it again
    recheck_s: float | None = None
    is_due: bool = False  # the shared clock has reached its start time
    is_woken: bool = False  # it is parked, and its deadline is near

    @property
    def is_parked(self) -> bool:
        """Whether it needs no owner for now."""
        return self.head.parked is not None and not self.is_woken and self.assignee is None

    def began_ms(self, deadline_ms: int) -> int:
        """Return when the duration began that ends at this deadline."""
        head = self.head
        if head.parked is not None and head.parked.until_ms is not None:
            return head.parked.until_ms - head.parked.duration_ms
        return head.ended_ms or self.delayed_since_ms or deadline_ms - head.ttl_ms

    @property
    def kind(self) -> Kind:
        """What an agent must offer to run it."""
        head = self.head
        # A task that has begun in the function without a version stays with it: another may not fit its journal.
        version = "" if head.version is None and head.starts else head.version
        return Kind(head.namespace, head.name, version, head.agent, head.preference, is_takeover=head.epoch > 0)

    @property
    def is_early(self) -> bool:
        """Whether it has a start time that is not known to have come."""
        return self.head.start_ms is not None and not self.is_due

    @property
    def delayed_since_ms(self) -> int | None:
        """When its ``delay`` began. None if it starts at once, or at a date."""
        head = self.head
        if head.start_ms is None or not head.start_delay_ms:
            return None
        return head.start_ms - head.start_delay_ms

    @property
    def is_committed(self) -> bool:
        """Whether all of its record is known to be final."""
        return self.header.committed >= self.header.seq

    @property
    def is_with_owner(self) -> bool:
        """Whether its last owner has yet to run it, or to commit its outcome."""
        head = self.head
        is_settled = head.state in ENDED and self.is_committed
        return bool(head.owner) and not head.left and not is_settled

    def expected_node(self) -> NodeId | None:
        """Return the node that should be running it, or committing its outcome."""
        if self.assignee is not None:
            return self.assignee
        if not self.is_with_owner or self.is_parked:
            return None
        return node_id(self.head.owner)

    def stop_compensation(self) -> None:
        if self.compensation is not None:
            self.compensation.cancel()

    def lose_assignee(self, fate: Owner) -> None:
        """Note that the assignee will not write its start."""
        self.assignee = None
        # Without a grant a node writes its start before it calls the function, so the task cannot have crashed it.
        self.assignee_fate = fate if self.is_granted else "none"
