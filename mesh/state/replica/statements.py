"""Runs the SQL statements of one space, each in a thread, on a snapshot of the SQLite copy of its tables.

A snapshot is taken in the turn of the loop in which the last stale record of the statement's tables was read, and
while no transaction is open. So it shows one state of the space, with all writes that were committed before the call.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import is_reserved
from gossamer.crdt.mirror.index import Index
from gossamer.crdt.mirror.sql_tables import TableModel, columns_of, parameter_cells, stored_tables
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.declared_names import was_declared
from gossamer.crdt.tables.searches import NotCurrent
from gossamer.crdt.types.map import MapStore
from gossamer.mesh.base.errors import Closed, TransactionSpansAwait
from gossamer.mesh.base.reader import Readers
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.fork_gate import GATE
from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.mesh.state.disk.temporary_space import CHECK_NS_MIN, TemporarySpace
from gossamer.mesh.state.replica.live_runs import LiveResult, LiveRuns, OnSnapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.table_models import TableModels
from gossamer.mesh.state.replica.writing.writer import LogWriter
from gossamer.transport.base import SECOND, StorageFault, Thread, Timer
from gossamer.transport.bounded_dict import BoundedDict

# These load SQLite, which a program that only opens a table does not need yet.
if TYPE_CHECKING:
    from gossamer.crdt.mirror.mirror_database import Snapshot
    from gossamer.crdt.mirror.sql_results import SqlResult
    from gossamer.crdt.mirror.statement import Checked
    from gossamer.crdt.mirror.statement_run import SqlTable
    from gossamer.crdt.tables.table_reader import Overlay
    from gossamer.mesh.state.disk.sqlite_copy import CopyPlan


THREADS_MAX = 5  # statements of one space that run at once; further ones wait
REPEATS_MAX = 4  # of those, repeated runs of live queries, so that ``sql`` does not wait behind all of them
ATTEMPTS_MAX = 4  # of a read whose file is damaged or replaced, as by an erasure
CHECKED_MAX = 256  # statements that need not be compiled twice at their next use
STEP_NS = 100  # what a step of SQLite counts for in the simulator, whose clock stands still while a thread works


class Maintenance(Protocol):
    """The part of ``Indexes`` that SQL statements use."""

    def open(self, index: Index) -> None: ...
    def wake(self) -> None: ...
    def discard(self) -> None: ...
    async def catch_up(self, indexes: Sequence[Index]) -> None: ...


@dataclass(frozen=True, slots=True)
class Request:
    """A statement. ``models`` returns the tables that it may read, by key. ``overlays`` are those of a client."""

    text: str
    parameters: tuple[Cell, ...]
    models: Callable[[], Mapping[str, TableModel]]
    overlays: Mapping[str, Overlay] = field(default_factory=dict)

    @classmethod
    def of(cls, text: str, parameters: Sequence[Any], models: Callable[[], Mapping[str, TableModel]]) -> Request:
        """Convert the parameters like columns. Raises ``InvalidValue``."""
        from gossamer.crdt.mirror.statement import STATEMENT_BYTES_MAX

        if not isinstance(text, str):
            raise InvalidValue(f"a statement must be a string, got {type(text).__name__}")
        if len(text.encode(errors="replace")) > STATEMENT_BYTES_MAX:
            raise InvalidValue(f"the statement exceeds {STATEMENT_BYTES_MAX:,} bytes: pass large values as parameters")
        return cls(text, parameter_cells(text, parameters, (given.model for given in models().values())), models)


class _Job:
    """Work on a thread. It has one of the ``THREADS_MAX`` slots until that thread is done, even without a caller."""

    def __init__(self, *, is_repeat: bool = False, has_limits: bool = True) -> None:
        self.has_limits = has_limits
        self.is_repeat = is_repeat
        self.acquired: list[asyncio.Semaphore] = []
        self.outcome: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.snapshot: Snapshot | None = None
        self.is_interrupted = False
        self.failure: InvalidValue | None = None  # raised in place of SQLite's error for an interruption
        self.temporary: TemporarySpace | None = None  # set when its statement begins
        self.timer: Timer | None = None  # for the next check of its limits

    def release_slot(self) -> None:
        while self.acquired:
            self.acquired.pop().release()

    def interrupt(self, error: Exception | None = None) -> None:
        """Stop its statement, and raise ``error`` in the caller at once."""
        self.is_interrupted = True  # for a statement that has not begun, on which SQLite's call has no effect
        if self.snapshot is not None:
            self.snapshot.connection.interrupt()
        if error is not None and not self.outcome.done():
            self.outcome.set_exception(error)


class Statements:
    """The statements and the ``live`` queries of one space."""

    def __init__(
        self, services: Services, state: SpaceState, writer: LogWriter, indexes: Maintenance, files: IndexFiles | None
    ) -> None:
        self.models = TableModels(services.env, files, state.doc)
        self.live = Readers[Any](writer.check_home)
        self._env = services.env
        self._timeout_s = services.config.sql_timeout_s
        self._state = state
        self._writer = writer
        self._indexes = indexes
        self._slots = asyncio.Semaphore(THREADS_MAX)
        self._repeat_slots = asyncio.Semaphore(REPEATS_MAX)
        self._live_runs = LiveRuns(services.env)
        self._jobs: list[_Job] = []
        self._checked: BoundedDict[object, Checked] = BoundedDict(CHECKED_MAX)

    def note_model(self, key: str, given: TableModel, *, is_own: bool) -> None:
        """Record the model with which the program or a client has opened a table."""
        if self.models.note(key, given, is_own=is_own):
            self._on_change(key)

    def _on_change(self, key: str) -> None:
        if not self._env.elsewhere():
            self._live_runs.on_change(key)
            for query in self.live.subscribed_to([key]):
                query._on_change(key)

    def end_live(self, error: Exception | None) -> None:
        if error is None:
            self.live.end()
        else:
            self.live.fail(error)
            self._checked.clear()  # ``run_at_once`` checks no rights

    def close(self) -> None:
        """End the live queries, and interrupt the statements."""
        self.live.end()
        self._live_runs.close()
        for job in self._jobs:
            job.interrupt(Closed(f"space {self._state.title!r}"))

    # -- one statement -------------------------------------------------------------------------------------------------

    async def run(self, request: Request) -> SqlResult:
        checked, tables = await self._check(request)
        return await self._select(checked, tables, request)

    def run_at_once(self, text: str, parameters: Sequence[Any], returns: Any) -> list[Any]:
        """In any thread: run a short statement of the program that has run before. Raises ``NotCurrent``."""
        models = self.models.declared | self.models.own
        checked = self._checked.get(_identity(text, len(parameters), models)) if type(text) is str else None
        if checked is None or not checked.tables:
            raise NotCurrent
        cells = parameter_cells(text, parameters, (given.model for given in models.values()))
        rows: list[Any] = _short_statements().run_on_node(self._state.doc, checked, models, cells, returns)
        return rows

    async def run_live(self, request: Request, on_snapshot: OnSnapshot, *, is_repeat: bool) -> LiveResult:
        """Run a live query. ``on_snapshot`` gets the keys of its tables, at a moment that the result shows.

        A first run is never shared, so that it need not wait for the pause of another query.
        """
        checked, tables = await self._check(request)
        # By ``repr``, since 1 and 1.0 are equal but give different results. The hash keeps no large parameter alive.
        digest = hashlib.sha256(repr((request.text, request.parameters)).encode()).digest()
        # A run from before an undo may show a client's write that has failed.
        identity = (digest, frozenset(tables.items()), self._writer.gate.undo_count)
        run = partial(self._select, checked, tables, request, is_repeat=is_repeat)
        if is_repeat:
            return await self._live_runs.run_shared(identity, run, on_snapshot)
        return await self._live_runs.run_now(identity, run, on_snapshot)

    async def _select(
        self,
        checked: Checked,
        tables: Mapping[str, TableModel],
        request: Request,
        on_snapshot: OnSnapshot | None = None,
        *,
        is_repeat: bool = False,
    ) -> SqlResult:
        from gossamer.crdt.mirror.sql_results import SqlResult

        async def attempt() -> SqlResult:
            job = _Job(is_repeat=is_repeat)
            indexes, views, unfit = await self._begin(job, tables, checked.fields_read, request.overlays)
            if on_snapshot is not None:
                for index in indexes:
                    index.on_change = partial(self._on_change, index.key)
                on_snapshot(checked.tables)
            work = partial(self._execute, job, views, checked, request.parameters)
            columns, rows = await self._in_thread(job, work, indexes[0].mirror.give_back if indexes else None)
            return SqlResult(columns, rows, unfit, checked.fields_read)

        return await self._retry_after_damage(attempt)

    # -- copies of all tables ------------------------------------------------------------------------------------------

    async def copy_to(self, path: Path) -> None:
        """Write one snapshot of all tables into a new SQLite file."""
        from gossamer.mesh.state.disk.sqlite_copy import CopyFile, require_absent, warn_of_unfit, write_copy

        self._require_committed()
        require_absent(path)

        async def attempt() -> None:
            job = _Job(has_limits=False)
            plan, indexes, views = await self._begin_copy(job, self.models.own)
            assert job.snapshot is not None
            file = CopyFile(path, self._env.entropy(8))
            work = partial(write_copy, file, plan, job.snapshot, views, lambda: job.is_interrupted)
            await self._in_thread(job, work, indexes[0].mirror.give_back if indexes else None)
            warn_of_unfit(path, plan)

        await self._retry_after_damage(attempt)

    async def read_copy(
        self, opened: Mapping[str, TableModel]
    ) -> AsyncGenerator[CopyPlan | tuple[str, list[tuple[Cell, ...]]]]:
        """For a client that has ``opened`` these tables: yield the plan of a copy, and then its rows in batches."""
        from gossamer.crdt.mirror.statement import MirrorClosed, MirrorDamaged
        from gossamer.crdt.mirror.statement_run import read_table

        job = _Job(is_repeat=True)  # so that slow clients leave a slot to statements
        job.outcome.cancel()  # it has no thread
        plan, _, views = await self._begin_copy(job, opened)
        snapshot = job.snapshot
        assert snapshot is not None
        self._jobs.append(job)
        try:
            yield plan
            for key in plan.tables:
                with closing(read_table(snapshot, key, views[key])) as batches:
                    while not job.is_interrupted and (rows := next(batches, None)):
                        yield key, rows
                        await asyncio.sleep(0)
            if job.is_interrupted:
                raise Closed(f"space {self._state.title!r}")
        except MirrorClosed:
            raise self._replaced() from None
        except MirrorDamaged as damage:
            self._indexes.discard()
            raise StorageFault(
                f"the indexes of space {self._state.title!r} were damaged ({damage}): try again"
            ) from None
        finally:
            self._jobs.remove(job)
            self._end_unused(job)

    async def _begin_copy(
        self, job: _Job, opened: Mapping[str, TableModel]
    ) -> tuple[CopyPlan, list[Index], dict[str, SqlTable]]:
        """Give ``job`` a slot and a snapshot of all tables."""
        from gossamer.crdt.mirror.statement_run import count_unfit_cells
        from gossamer.mesh.state.disk.sqlite_copy import CopiedTable, CopyPlan

        while True:
            tables = self._all_tables(opened)
            indexes, views, _ = await self._begin(job, tables, fields_of(tables), {})
            try:
                if self._all_tables(opened).keys() <= tables.keys():  # else a further one has arrived meanwhile
                    plan = CopyPlan({})
                    for index in indexes:
                        given = tables[index.key]
                        unfit = count_unfit_cells(self._state.doc, index, given)
                        plan.tables[index.key] = CopiedTable(columns_of(given.model), given.index, unfit)
                    return plan, indexes, views
            except BaseException:
                self._end_unused(job)
                raise
            self._end_unused(job)

    def _end_unused(self, job: _Job) -> None:
        """Release what ``_begin`` has given to a job that has no thread."""
        job.release_slot()
        if job.snapshot is not None:
            job.snapshot.connection.close()
            job.snapshot = None

    def _all_tables(self, opened: Mapping[str, TableModel]) -> dict[str, TableModel]:
        """Return the ``opened`` tables and the stored ones. Raises ``InvalidValue`` if a copy would lack one."""
        from gossamer.crdt.mirror.statement import unreadable_tables
        from gossamer.mesh.state.disk.sqlite_copy import listed

        self._require_committed()
        doc = self._state.doc
        live = set(doc.live_keys())
        known = self.models.defaults()
        with_records = {key for key in known if key in live and doc.find((key,), MapStore) is not None}
        stored = {key: known[key] for key in known if key in with_records or was_declared(doc, key)}
        tables = {key: it._replace(is_strict=False) for key, it in {**stored, **opened}.items() if not is_reserved(key)}
        if unknown := [f"{key!r:.80}" for key in stored_tables(doc) if key not in tables and not is_reserved(key)]:
            raise InvalidValue(
                f"the copy would lack {listed(unknown)}, whose columns this node does not know: call "
                "`table(name, Model)` for each before `to_sqlite`"
            )
        for key, reason in unreadable_tables(fields_of(tables)).items():
            raise InvalidValue(f"SQLite cannot hold the table {key!r:.80}, since {reason}: use `gossamer table export`")
        return tables

    # -- steps of both -------------------------------------------------------------------------------------------------

    async def _retry_after_damage[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        from gossamer.crdt.mirror.statement import MirrorClosed, MirrorDamaged

        was_damaged = False
        for _ in range(ATTEMPTS_MAX):
            try:
                return await attempt()
            except MirrorClosed:
                continue
            except MirrorDamaged as damage:
                if was_damaged:
                    text = f"new indexes of space {self._state.title!r} are damaged too: {damage}"
                    raise StorageFault(text) from None
            was_damaged = True
            self._writer.check_home()
            self._indexes.discard()
        raise self._replaced()

    def _replaced(self) -> StorageFault:
        return StorageFault(f"the indexes of space {self._state.title!r} were replaced during the read: try again")

    async def _begin(
        self,
        job: _Job,
        tables: Mapping[str, TableModel],
        fields: Mapping[str, Sequence[str]],
        overlays: Mapping[str, Overlay],
    ) -> tuple[list[Index], dict[str, SqlTable], dict[str, int]]:
        """Give ``job`` a slot and a snapshot. Returns the tables' indexes, views and numbers of unfit rows."""
        from gossamer.crdt.mirror.statement_run import snapshot_of

        indexes = await self._take_slot_when_ready(job, tables)
        try:
            job.snapshot, views, unfit = snapshot_of(self._state.doc, indexes, tables, fields, overlays)
        except BaseException:
            job.release_slot()
            raise
        if indexes and indexes[0].mirror.has_long_log:
            self._indexes.wake()
        return indexes, views, unfit

    def _require_committed(self) -> None:
        """Raise unless the space is open, and all its writes are committed."""
        self._writer.check_home()
        doc = self._state.doc
        if doc.on_access is not None:
            doc.on_access()  # rolls back the transaction of another task, which has awaited
        if doc.is_in_transaction:
            raise TransactionSpansAwait(self._state.title)

    async def _check(self, request: Request) -> tuple[Checked, dict[str, TableModel]]:
        """Return the compiled statement, and the models of the tables that it reads."""
        from gossamer.crdt.mirror.statement import check

        self._require_committed()
        models = dict(request.models())
        identity = _identity(request.text, len(request.parameters), models)
        checked = self._checked.pop(identity, None)
        if checked is None:
            fields = fields_of(models)
            job = _Job()
            await self._take_slot(job)
            checked = await self._in_thread(job, partial(check, request.text, len(request.parameters), fields))
        self._checked[identity] = checked
        return checked, {key: models[key] for key in checked.tables}

    async def _take_slot(self, job: _Job) -> None:
        needed = (self._repeat_slots, self._slots) if job.is_repeat else (self._slots,)
        try:
            async with asyncio.timeout(2 * self._timeout_s):  # each running statement ends within half of this
                for slots in needed:
                    await slots.acquire()
                    job.acquired.append(slots)
        except asyncio.CancelledError:
            job.release_slot()
            raise
        except TimeoutError:
            job.release_slot()
            raise InvalidValue(
                f"the statement has waited {2 * self._timeout_s:g} s for other statements: run fewer at once"
            ) from None

    async def _take_slot_when_ready(self, job: _Job, tables: Mapping[str, TableModel]) -> list[Index]:
        """Take a slot, at a moment when the indexes of ``tables`` need only a few steps. Returns those."""
        while True:
            indexes = self._open(tables)
            await self._indexes.catch_up(indexes)
            await self._take_slot(job)
            try:
                indexes = self._open(tables)  # further models of a table may have displaced one meanwhile
                behind = [index for index in indexes if index.is_far_behind]
                if not behind:
                    return indexes
                behind[0].step(self._state.doc)  # raises the fault that has stopped the background work, if any
            except BaseException:
                job.release_slot()
                raise
            job.release_slot()

    def _open(self, tables: Mapping[str, TableModel]) -> list[Index]:
        self._require_committed()
        indexes = [Rows(self._state.doc, key, given.model, given.index).index() for key, given in tables.items()]
        for index in indexes:
            self._indexes.open(index)
        return indexes

    # -- its thread ----------------------------------------------------------------------------------------------------

    async def _in_thread[T](
        self, job: _Job, work: Callable[[], T], keep: Callable[[Snapshot], None] | None = None
    ) -> T:
        """Run ``work`` in the slot that the caller has taken. After a success, ``keep`` gets the job's snapshot."""

        def gated() -> T:
            with GATE:
                return work()

        def done(outcome: T | BaseException) -> None:
            if job.timer is not None:
                job.timer.cancel()
            self._jobs.remove(job)
            job.release_slot()
            snapshot = job.snapshot
            job.snapshot = None
            if snapshot is not None:
                is_usable = not isinstance(outcome, BaseException) and not job.is_interrupted
                keep(snapshot) if keep is not None and is_usable else snapshot.connection.close()
            if job.outcome.done():
                return
            if isinstance(outcome, BaseException):
                job.outcome.set_exception(job.failure or outcome)
            else:
                job.outcome.set_result(outcome)

        if job.has_limits:
            self._enforce_limits(job, self._env.mono() + int(self._timeout_s * SECOND))
        self._jobs.append(job)
        try:
            self._writer.check_open()
            self._env.offload(gated, done, Thread.SPARE)
        except Exception as refusal:  # noqa: BLE001 - the caller gets it below
            done(refusal)
        try:
            result: T = await job.outcome
        except asyncio.CancelledError:
            job.interrupt()
            raise
        return result

    def _enforce_limits(self, job: _Job, deadline_ns: int) -> None:
        """Interrupt a job that is out of time or disk space, or else schedule the next check.

        SQLite's callbacks alone are too rare, since wide rows can fill a volume between two of them. More of them would
        slow each statement, because a callback waits for the GIL.
        """
        now_ns = self._env.mono()
        temporary = job.temporary
        if now_ns >= deadline_ns:
            job.interrupt(self._too_slow())
            return
        if temporary is not None and temporary.is_running_out(now_ns):
            job.failure = temporary.error()  # raised when its thread is done, and the space is free again
            job.interrupt()
        due_ns = now_ns + CHECK_NS_MIN if temporary is None else temporary.due_ns
        job.timer = self._env.call_at(min(due_ns, deadline_ns), partial(self._enforce_limits, job, deadline_ns))

    def _execute(self, job: _Job, views: dict[str, SqlTable], checked: Checked, parameters: Sequence[Cell]) -> Any:
        from gossamer.crdt.mirror.statement_run import PROGRESS_STEPS, run

        began_ns = self._env.mono()
        steps = 0
        temporary = TemporarySpace(began_ns)
        job.temporary = temporary

        def must_end() -> bool:
            nonlocal steps
            steps += PROGRESS_STEPS
            now_ns = self._env.mono()
            if now_ns == began_ns and steps * STEP_NS > self._timeout_s * SECOND:
                job.failure = self._too_slow()
            elif temporary.is_running_out(now_ns):  # the loop may be blocked
                job.failure = temporary.error()
            GATE.let_fork()  # SQLite holds none of its global locks during this call
            return job.failure is not None or job.is_interrupted

        assert job.snapshot is not None
        self._env.adapt_sql(job.snapshot.connection)
        return run(job.snapshot, views, checked, parameters, must_end)

    def _too_slow(self) -> InvalidValue:
        return InvalidValue(
            f"the statement was interrupted after {self._timeout_s:g} s: index the columns that it joins and filters "
            "by, or raise `sql_timeout_s`. To join an id with a number, write `_id = CAST(number AS TEXT)`, if the "
            "ids have no leading zeros"
        )


def _identity(text: str, parameters: int, models: Mapping[str, TableModel]) -> object:
    """What the check of a statement depends on."""
    return text, parameters, *models, *[given.model for given in models.values()]


@cache
def _short_statements() -> Any:
    """An import statement would take a tenth of the time of a short statement."""
    return import_module("gossamer.crdt.mirror.short_statements")


def fields_of(models: Mapping[str, TableModel]) -> dict[str, tuple[str, ...]]:
    return {key: tuple(column.name for column in columns_of(given.model)) for key, given in models.items()}
