"""Retries the delivery of broker messages until the target accepts them, or they prove to be poison messages."""

import asyncio
from collections.abc import Callable, Hashable, Sequence

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.waits import wait_for_event, wait_until
from gossamer.mesh.integrations.brokers.broker import Record
from gossamer.mesh.integrations.brokers.ends import RETRIES
from gossamer.mesh.integrations.brokers.errors import Unusable, WorkerLost
from gossamer.mesh.integrations.brokers.flow import Flow
from gossamer.mesh.integrations.brokers.targets import Publication, Target
from gossamer.transport.backoff import Backoff

WAIT_MIN_S = 0.05  # delay before a retry while the mesh is unavailable; doubled each time
WAIT_MAX_S = 1.0
RETRY_MIN_S = 0.25  # delay before a function that has failed is called again; doubled each time
RETRY_MAX_S = 10.0
REPORT_AFTER_S = 3.0  # a shorter wait is usual, for example after a start
ALONE_AFTER_LOSSES = 2  # one lost worker is usual


class Delivery:
    """The retry loop of one inbound route."""

    def __init__(self, flow: Flow, target: Target) -> None:
        self.target = target
        self._flow = flow
        self._delivered_at = flow.context.clock()
        self._lock = asyncio.Lock()  # held during an attempt that runs alone
        self._running = 0
        self._idle = asyncio.Event()

    async def deliver(
        self, records: Sequence[Record], is_assigned: Callable[[Record], bool]
    ) -> Sequence[Publication] | None:
        """Deliver with retries. Returns None if the route stops or loses the partition first. Raises ``Unusable``."""
        flow = self._flow
        began = flow.context.clock()
        rng = flow.context.rng("backoff")
        while_unreached = Backoff(WAIT_MIN_S, WAIT_MAX_S, rng)
        while_failing = Backoff(RETRY_MIN_S, RETRY_MAX_S, rng)
        retries = flow.ends.mesh.retries
        # Workers also end for reasons of their own, so a low ``retries`` does not apply to that.
        losses_max = max(retries, RETRIES)
        lost_workers: set[Hashable] = set()
        while True:
            try:
                publications = await self._attempt(records, is_assigned, len(lost_workers) >= ALONE_AFTER_LOSSES)
            except Unusable as wrong:
                if not wrong.is_transient or len(records) > 1 or not retries:
                    flow.set_waiting("")
                    raise
                retries -= 1
                pause_s = while_failing.next_s()
                reason = str(wrong)
            except WorkerLost as lost:
                lost_workers.add(lost.worker)
                if len(records) > 1 or len(lost_workers) > losses_max:
                    flow.set_waiting("")
                    raise Unusable(f"{len(lost_workers)} workers ended or hung while handling the message") from None
                pause_s = while_unreached.next_s()
                reason = str(lost)
            except (MeshError, StorageFault) as failed:
                pause_s = while_unreached.next_s()
                reason = str(failed)
            else:
                self._delivered_at = flow.context.clock()
                if flow.waiting_for:
                    flow.set_waiting("")
                return publications
            if len(lost_workers) >= ALONE_AFTER_LOSSES:
                # Other routes have lost calls with the same worker, and would all call it again as soon as it is back.
                pause_s = rng.uniform(0, RETRY_MAX_S)
            self.report_wait(began, reason)
            await wait_for_event(flow.stopping, pause_s)
            if flow.stopping.is_set():
                return None

    def report_wait(self, began: float, reason: str) -> None:
        """Show why the route waits, once it has delivered nothing for a while."""
        if self._flow.context.clock() - max(began, self._delivered_at) >= REPORT_AFTER_S:
            self._flow.set_waiting(reason)

    async def _attempt(
        self, records: Sequence[Record], is_assigned: Callable[[Record], bool], is_alone: bool
    ) -> Sequence[Publication] | None:
        """Try once. A crashing worker fails all its calls, so only an attempt that ``is_alone`` shows the culprit."""
        async with self._lock:
            if is_alone:
                await wait_until(lambda: not self._running, self._idle)
            if not is_assigned(records[0]):
                return None
            if is_alone:
                return await self.target.deliver(records)
        self._running += 1
        try:
            return await self.target.deliver(records)
        finally:
            self._running -= 1
            if not self._running:
                self._idle.set()
