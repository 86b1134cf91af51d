"""Lets equal live queries share their repeated runs, and pauses between those.

A query may use a run until one of its tables changes after the run's snapshot. So a shared result has all writes
before the call, like that of a run of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from gossamer.transport.base import MILLISECOND, SECOND, Env, Timer
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.tasks import start_later

if TYPE_CHECKING:
    from gossamer.crdt.mirror.sql_results import SqlResult

PAUSE_NS_MIN = 20 * MILLISECOND  # between two runs of a live query, so that a burst of writes shares one
PAUSE_NS_MAX = SECOND
PAUSES_MAX = 1024  # distinct queries whose pause is remembered
KEEP_NS = SECOND  # how long a result serves queries that ask late. It bounds their memory, and the age of `'now'`

OnSnapshot = Callable[[Sequence[str]], None]  # gets the keys of a statement's tables
Run = Callable[[OnSnapshot], Awaitable["SqlResult"]]


class LiveResult(NamedTuple):
    result: SqlResult
    rests_until_ns: int


class _SharedRun:
    """One run, and the queries that wait for it."""

    task: asyncio.Task[LiveResult]

    def __init__(self) -> None:
        self.waiting: list[OnSnapshot] = []
        self.tables: Sequence[str] | None = None  # set by its snapshot
        self.is_outdated = False  # one of those has changed since
        self.expiry: Timer | None = None

    def on_snapshot(self, tables: Sequence[str]) -> None:
        self.tables = tables
        for notify in self.waiting:
            notify(tables)


class LiveRuns:
    """The runs of the live queries of one space. Queries are equal if they have the same ``identity``."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._latest: dict[Hashable, _SharedRun] = {}
        # A client's query is a new request for each result, so it cannot keep its pause itself.
        self._rests_until_ns: BoundedDict[Hashable, int] = BoundedDict(PAUSES_MAX)

    def on_change(self, key: str) -> None:
        for shared in self._latest.values():
            if shared.tables is not None and key in shared.tables:
                shared.is_outdated = True

    def close(self) -> None:
        for identity, shared in list(self._latest.items()):
            self._forget(identity, shared)

    async def run_now(self, identity: Hashable, run: Run, on_snapshot: OnSnapshot) -> LiveResult:
        """Run a query by itself, and begin its pause."""
        began_ns = self._env.mono()
        result = await run(on_snapshot)
        now_ns = self._env.mono()
        rests_until_ns = now_ns + min(max(PAUSE_NS_MIN, now_ns - began_ns), PAUSE_NS_MAX)
        self._rests_until_ns[identity] = rests_until_ns
        return LiveResult(result, rests_until_ns)

    async def run_shared(self, identity: Hashable, run: Run, on_snapshot: OnSnapshot) -> LiveResult:
        """Join the run of an equal query, or start one. It is interrupted when its last caller is cancelled."""
        shared = self._latest.get(identity)
        if shared is None or shared.is_outdated:
            shared = self._start(identity, run, earlier=shared)
        elif shared.tables is not None:
            on_snapshot(shared.tables)
        shared.waiting.append(on_snapshot)
        try:
            return await asyncio.shield(shared.task)
        finally:
            shared.waiting.remove(on_snapshot)
            if not shared.waiting and not shared.task.done():
                self._forget(identity, shared)
                shared.task.cancel()

    def _start(self, identity: Hashable, run: Run, earlier: _SharedRun | None) -> _SharedRun:
        shared = _SharedRun()

        async def run_in_turn() -> LiveResult:
            if earlier is not None and not earlier.task.done():
                # This brings queries into step that would otherwise overlap for as long as writes continue.
                await asyncio.wait([earlier.task], timeout=PAUSE_NS_MAX / SECOND)
            rests_until_ns = self._rests_until_ns.get(identity)
            if rests_until_ns is not None and (rest_ns := rests_until_ns - self._env.mono()) > 0:
                await self._env.sleep(rest_ns / SECOND)
            return await self.run_now(identity, run, shared.on_snapshot)

        if earlier is not None:
            self._forget(identity, earlier)
        self._latest[identity] = shared
        shared.task = start_later(run_in_turn(), "live query")
        shared.task.add_done_callback(lambda _: self._on_done(identity, shared))
        return shared

    def _on_done(self, identity: Hashable, shared: _SharedRun) -> None:
        if shared.task.cancelled() or shared.task.exception() is not None:
            self._forget(identity, shared)
        elif self._latest.get(identity) is shared:
            shared.expiry = self._env.call_at(self._env.mono() + KEEP_NS, partial(self._forget, identity, shared))

    def _forget(self, identity: Hashable, shared: _SharedRun) -> None:
        if shared.expiry is not None:
            shared.expiry.cancel()
            shared.expiry = None
        if self._latest.get(identity) is shared:
            del self._latest[identity]
