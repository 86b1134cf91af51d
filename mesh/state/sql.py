"""``space.live()``: a live SQL query, which yields its rows now and whenever they change."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from gossamer.crdt.mirror.sql_results import SqlResult, shaped_rows
from gossamer.mesh.base.errors import Closed, SpaceDropped
from gossamer.mesh.base.reader import Reader
from gossamer.mesh.base.state_config import TURN_NS_MAX
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.replica.statements import Request
from gossamer.transport.base import SECOND

SHAPED_TOGETHER = 256  # rows between two looks at the clock


async def shaped(replica: Replica, returns: Any, result: SqlResult) -> list[Any]:
    """Return the rows as dicts or as instances of ``returns``. A large result takes many turns of the loop."""
    env = replica.services.env
    rows: list[Any] = []
    began_ns = env.mono()
    for at in range(0, len(result.rows) or 1, SHAPED_TOGETHER):  # also without rows, to report a wrong class
        if env.mono() - began_ns >= TURN_NS_MAX:
            await asyncio.sleep(0)
            began_ns = env.mono()
        rows += shaped_rows(result.columns, result.rows[at : at + SHAPED_TOGETHER], returns)
    return rows


class LiveQuery[T](Reader[T]):
    """An async iterator of the rows of a statement: those of now, and then each result that differs from the last.

    The statement runs only when you ask for the next result, so a slow reader skips the results in between. After each
    run it rests for as long as that took, from 20 ms up to a second. An error of a run is raised, and the next call
    tries again. Equal queries share all runs but their first.
    """

    def __init__(
        self,
        replica: Replica,
        request: Request,
        convert: Callable[[SqlResult], Awaitable[T]],
        *,
        is_repeat: bool = False,
    ) -> None:
        self._statements = replica.indexes.statements
        super().__init__(self._statements.live)
        self._env = replica.services.env
        self._gate = replica.writer.gate
        self._request = request
        self._convert = convert
        self._tables: Sequence[str] = ()  # the keys of those that the statement reads
        self._is_due = True  # one of them may have changed since the last run
        self._is_repeat = is_repeat  # it has had a result, perhaps in an earlier request of its client
        self._rests_until_ns = 0
        self._last: SqlResult | None = None
        self._turn = asyncio.Lock()  # so that tasks which share it get the results in their order

    def _on_change(self, key: str) -> None:
        if key in self._tables:
            self._is_due = True
            self._filled.set()

    def _on_snapshot(self, tables: Sequence[str]) -> None:
        self._tables = tables
        for key in tables:
            self._readers.subscribe(self, key)
        self._is_due = False

    def _next(self) -> Any:
        """Return an item if the query is due to run again."""
        return True if self._is_due and not self._is_ended else None

    async def __anext__(self) -> T:
        async with self._turn:
            while True:
                await super().__anext__()
                if (rest_ns := self._rests_until_ns - self._env.mono()) > 0:
                    await self._env.sleep(rest_ns / SECOND)
                    continue
                try:
                    result = await self._run()
                    if result is None or self._is_unchanged(result):
                        continue
                    item = await self._convert(result)
                except BaseException:
                    self._is_due = True  # also after a cancellation, or this change would be lost
                    raise
                self._last = result
                return item

    async def _run(self) -> SqlResult | None:
        """Return the present result, or None if the iterator has ended meanwhile, or must run again."""
        models = self._request.models()
        undo_count = self._gate.undo_count
        try:
            outcome = await self._statements.run_live(self._request, self._on_snapshot, is_repeat=self._is_repeat)
            await self._gate.wait()
        except Closed, SpaceDropped:
            self.end()
            return None
        self._is_repeat = True
        self._rests_until_ns = outcome.rests_until_ns
        if self._gate.undo_count != undo_count:
            self._is_due = True
            return None
        latest = self._request.models()
        if any(latest.get(key) != models[key] for key in self._tables):
            self._is_due = True  # a table got another model while the run waited for its snapshot
        return None if self._is_ended else outcome.result

    def _is_unchanged(self, result: SqlResult) -> bool:
        return self._last is not None and (result.columns, result.rows) == (self._last.columns, self._last.rows)
