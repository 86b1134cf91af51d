"""Estimates how many tasks wait for an agent, or for their start time, in the whole mesh."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from mesh.base.errors import MeshError
from mesh.core.extension import Context
from mesh.messaging.content.received import Request
from mesh.storage.records.members import Members
from mesh.transport.identity import NodeId
from mesh.work.tasks.journal.errors import TasksFull

PENDING_MAX = 10_000  # of one namespace; beyond it something is wrong, and more of them only cost memory
DELAYED_MAX = 100_000  # of one namespace; each is in its keepers' memory, and is looked at once a second
ASK_EVERY_S = 1.0
PENDING = "mesh/tasks/pending"  # a request: how many tasks of a namespace wait, of those that you coordinate
DELAYED = "mesh/tasks/delayed"  # the same for those whose start time has not come


class PendingCount:
    """One node's estimate. ``count``: how many wait of those that this node coordinates. ``is_delayed``: they wait
    for their start time, and not for an agent."""

    def __init__(
        self, context: Context, members: Members, count: Callable[[str], int], is_delayed: bool = False
    ) -> None:
        self._is_delayed, self._request = is_delayed, DELAYED if is_delayed else PENDING
        self._context, self._members, self._clock, self._spawn = context, members, context.clock, context.spawn
        self._counts: dict[str, dict[NodeId, int]] = {}  # by namespace and coordinator
        self._total: dict[str, int] = {}  # in the whole mesh, by these
        self._own: Counter[str] = Counter()  # submitted here since the last answer
        self._asked: dict[str, float] = {}

        async def answer(request: Request[str]) -> int:
            return count(request.body)

        context.serve(self._request, answer)

    def check(self, namespace: str, id: str) -> None:
        """A task is about to be submitted. Raises ``TasksFull``."""
        total = self._total.get(namespace, 0) + self._own[namespace]
        if self._clock() - self._asked.get(namespace, -ASK_EVERY_S) >= ASK_EVERY_S:
            self._asked[namespace] = self._clock()
            for keeper in self._members.place(id)[:1]:
                self._spawn(self._ask(namespace, NodeId(keeper)), "count of tasks")
        if total >= (DELAYED_MAX if self._is_delayed else PENDING_MAX):
            raise TasksFull(namespace, total, is_delayed=self._is_delayed)
        self._own[namespace] += 1

    def fill(self, counts: Counter[str]) -> tuple[int, int]:
        """The highest of this node's ``counts`` by namespace, and this node's part of the limit."""
        limit = DELAYED_MAX if self._is_delayed else PENDING_MAX
        return max(counts.values(), default=0), max(1, limit // max(1, len(self._members.usable)))

    async def _ask(self, namespace: str, keeper: NodeId) -> None:
        with suppress(MeshError):
            count = await self._context.request(keeper, self._request, namespace, timeout=ASK_EVERY_S)
            alive = {*self._members.usable}
            known = self._counts.setdefault(namespace, {})
            known[keeper] = count
            counts = self._counts[namespace] = {node: each for node, each in known.items() if node in alive}
            self._total[namespace] = sum(counts.values()) * len(alive) // max(1, len(counts))
            self._own[namespace] = 0
