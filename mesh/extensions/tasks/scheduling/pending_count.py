"""Estimates how many tasks wait for an agent, or for their start time, in the whole mesh."""

from collections import Counter
from collections.abc import Callable

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.members import Members
from gossamer.mesh.extensions.tasks.journal.errors import TasksFull
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId

PENDING_MAX = 10_000  # per namespace; beyond it something is wrong, and more of them only cost memory
DELAYED_MAX = 100_000  # per namespace; each is in its keepers' memory, and is checked once a second
ASK_EVERY_S = 1.0
PENDING = "mesh/tasks/pending"  # asks how many tasks of a namespace wait, of those that the receiver coordinates
DELAYED = "mesh/tasks/delayed"  # the same for those whose start time has not come


class PendingCount:
    """One node's estimate, by which it refuses submissions without waiting for other nodes.

    ``count`` returns how many tasks of a namespace wait, of those that this node coordinates. With ``is_delayed`` they
    wait for their start time, and not for an agent.
    """

    def __init__(
        self, context: Context, members: Members, count: Callable[[str], int], is_delayed: bool = False
    ) -> None:
        self._context = context
        self._members = members
        self._is_delayed = is_delayed
        self._request = DELAYED if is_delayed else PENDING
        # All of these are by namespace.
        self._counts: dict[str, dict[NodeId, int]] = {}  # the last answer of each coordinator
        self._total: dict[str, int] = {}  # the estimate that follows from them
        self._submitted: Counter[str] = Counter()  # on this node, since the last answer
        self._asked_at: dict[str, float] = {}

        async def answer(request: Request[str]) -> int:
            return count(request.body)

        context.serve(self._request, answer)

    @property
    def _limit(self) -> int:
        return DELAYED_MAX if self._is_delayed else PENDING_MAX

    def check(self, namespace: str, id: str) -> None:
        """Count a task that is about to be submitted. Raises ``TasksFull``."""
        # Without this node's own submissions, a burst could pass the limit between two answers.
        total = self._total.get(namespace, 0) + self._submitted[namespace]
        now = self._context.clock()
        # This comes before the refusal, or an estimate that has reached the limit would never fall.
        if now - self._asked_at.get(namespace, -ASK_EVERY_S) >= ASK_EVERY_S:
            self._asked_at[namespace] = now
            keepers = self._members.place(id)
            if keepers:
                self._context.spawn(self._ask(namespace, NodeId(keepers[0])), "count of tasks")
        if total >= self._limit:
            raise TasksFull(namespace, total, is_delayed=self._is_delayed)
        self._submitted[namespace] += 1

    def fill(self, counts: Counter[str]) -> tuple[int, int]:
        """Return the highest of this node's ``counts`` by namespace, and this node's share of the limit."""
        share = self._limit // max(1, len(self._members.usable))
        return max(counts.values(), default=0), max(1, share)

    async def _ask(self, namespace: str, coordinator: NodeId) -> None:
        try:
            count = await self._context.request(coordinator, self._request, namespace, timeout=ASK_EVERY_S)
        except MeshError:
            # A later submission asks again.
            return
        answers = self._counts.get(namespace, {}) | {coordinator: count}
        usable = set(self._members.usable)
        # The tasks of a member that is down have other coordinators now, and its last answer would never be renewed.
        counts = {node: waiting for node, waiting in answers.items() if node in usable}
        self._counts[namespace] = counts
        # Tasks are placed by a hash of their ids, so the coordinators that were asked are a sample of all.
        self._total[namespace] = sum(counts.values()) * len(usable) // max(1, len(counts))
        self._submitted[namespace] = 0
