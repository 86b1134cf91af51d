"""Follows the requests of a step whose handlers may go on without their caller.

As with a thread, the owner waits for that work: see ``core/handler_ends.py``. For a ``once`` the journal also names the
node, so that the next owner and the undos wait for it if this owner cannot.
"""

import asyncio
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from gossamer.mesh.base.durations import ONCE_CALL_S
from gossamer.mesh.core.executor_jobs import JOBS
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.function_threads import HERE
from gossamer.mesh.core.handler_ends import may_outlive, watch_handlers
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.tasks.execution.ownership import Ownership
from gossamer.mesh.extensions.tasks.journal.entries import Reached
from gossamer.transport.identity import NodeId

CHECK_S = 1.0  # between checks whether the journal is lost


class RemoteWork:
    """The requests of one try of the step ``name``."""

    def __init__(self, own: Ownership, name: str) -> None:
        self._own = weakref.ref(own)  # asyncio tasks that the step starts must not keep the task in memory
        self._name = name
        self._unanswered: dict[NodeId, int] = {}  # how many, for each node that the journal names
        self._written: asyncio.Future[int] | None = None  # the entry that names them all

    @asynccontextmanager
    async def follow(self, node: NodeId) -> AsyncIterator[str]:
        """Enclose a request to ``node``, and yield the id of the task, or "" if nothing would wait for its handler."""
        own = self._own()
        jobs = JOBS.get()
        if own is None or jobs is None or jobs.is_wanted is None or not jobs.is_wanted():
            yield ""
            return
        task_id = own.journal.status.id
        context = AgentsExtension.of(HERE.get()).context
        is_recorded = bool(ONCE_CALL_S.get()) and node != context.id
        if is_recorded:
            await self._record(own, node)
            self._unanswered[node] += 1
        try:
            yield task_id
        except (Exception, asyncio.CancelledError) as error:
            if may_outlive(error):
                if is_recorded:
                    is_recorded = False  # it stays unanswered
                    _follow_once(own, context, self._name, node)
                else:
                    jobs.follow(watch_handlers(context, node, task_id, is_once=False))
            raise
        finally:
            if is_recorded:
                self._unanswered[node] -= 1

    async def _record(self, own: Ownership, node: NodeId) -> None:
        """Return when the journal names ``node``. If it is lost, the undos wait for this owner instead."""
        if node not in self._unanswered:
            self._unanswered[node] = 0
            self._written = own.write(Reached(self._name, tuple(map(str, self._unanswered))))
        assert self._written is not None
        # The write of a lost journal stays pending for ever.
        while not (self._written.done() or own.journal.is_lost):
            await asyncio.wait((self._written,), timeout=CHECK_S)

    def close(self) -> None:
        """End the try. The journal keeps only the nodes that have not answered."""
        own = self._own()
        if own is not None and not all(self._unanswered.values()):
            nodes = tuple(str(node) for node, count in self._unanswered.items() if count)
            own.journal.defer(Reached(self._name, nodes))  # it is sent with the outcome


def follow_former_owners(own: Ownership) -> None:
    """Count the handlers that earlier owners have left as work of their ``once``, so that its locks stay held."""
    status = own.journal.status
    if status.is_bare:
        return
    for name, nodes in status.undos.reached.items():
        for node in nodes:
            _follow_once(own, AgentsExtension.of(HERE.get()).context, name, NodeId.parse(node))


def _follow_once(own: Ownership, context: Context, name: str, node: NodeId) -> None:
    ended = watch_handlers(context, node, own.journal.status.id, is_once=True)
    # This takes no slot, or one silent provider would bring all its callers to a halt for an hour.
    own.follow((name, ended), ended)
