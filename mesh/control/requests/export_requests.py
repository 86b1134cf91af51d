"""The control requests that export and import a space.

The text is sent in chunks, and an import is spooled to disk. All work is done in short time slices: writes on the loop,
and the rest on a thread, with a frozen copy of the space. A progress report has a ``stage``, ``done`` and ``total``.
"""

import asyncio
import dataclasses
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from functools import partial
from typing import Any, Protocol, TypeAlias

from gossamer.crdt import Document
from gossamer.crdt.export.capture import Capture
from gossamer.crdt.export.decoder import Decoder, Export
from gossamer.crdt.export.deletions import Deletions
from gossamer.crdt.export.encoder import encode
from gossamer.crdt.export.restore import Restore
from gossamer.crdt.export.writes import Steps
from gossamer.mesh.control.requests.check_requests import require_whole
from gossamer.mesh.control.requests.imports import Imports
from gossamer.mesh.control.requests.state_requests import Level, OnDisks, SpaceQuery, confirm_write
from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.control.session import PART_BYTES
from gossamer.mesh.control.turns.space_turns import IMPORT_WAIT_S
from gossamer.mesh.core.control_request import (
    ControlExchange,
    ControlStream,
    Name,
    NotSo,
    Seconds,
)
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.trust.policy import space_need
from gossamer.transport.base import Thread
from gossamer.transport.offload import offloaded
from gossamer.transport.spool import Bytes

Answers: TypeAlias = AsyncGenerator[dict[str, Any]]

EXPORT_BYTES_MAX = 4 << 30  # as for a snapshot
LOSSES_SHOWN = 20
TURN_S = 0.025  # guess: above the time of a commit, and two in a row stay far below 0.1 s


class ExportSpace(SpaceQuery, ControlStream, frozen=True, tag="export"):
    """The export of a space: a stream of bytes. With ``progress`` there may be reports between them."""

    delays_takeover = True

    repeatable = False  # the parts of two members do not fit together

    progress: bool = False

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        context = Process.of(node).context
        # A mistyped name must not give an empty backup.
        if not node._has_space(self.space):
            raise NotSo(f"this node has no space {self.space!r}")
        async with node._borrow(self.space) as space:
            has_only_part = space._has_only_part()
            if self.progress and (warning := space._why_empty()):
                yield _report("exporting", 0, 0) | {"warning": warning}
            with space._frozen() as doc:
                capture = await _off_loop(context, partial(Capture, doc))
                parts = map(str.encode, encode(capture, self.space))
                while raw := await _off_loop(context, partial(next, parts, b"")):
                    for start in range(0, len(raw), PART_BYTES):
                        yield raw[start : start + PART_BYTES]
                    if self.progress:
                        yield _report("exporting", capture.done, capture.total)
        require_whole(node, self.space)
        if has_only_part:
            raise NotSo(
                f"this node has fetched only a part of the space {self.space!r}, so this export is incomplete. "
                "Prefer another member, or wait until `gossamer status` shows that it has joined"
            )


class ImportFile(ControlExchange, frozen=True, tag="import-file"):
    """Makes a space equal to the export that follows.

    Answers with reports, with the ``losses`` before it writes, and with what it has ``restored``, once durable.
    """

    delays_takeover = True

    delays_stop = True

    space: Name
    dry_run: bool = False
    confirm: Level | OnDisks | None = None
    timeout: Seconds = 10.0

    async def answers(self, node: CoreNode, items: AsyncIterator[Any]) -> Answers:
        job = _Import(self, node)
        for stage in (job.check(items), job.find_losses(), job.restore()):
            async with aclosing(stage):
                async for answer in stage:
                    yield answer


class _Work(Protocol):
    def steps(self) -> Steps: ...

    @property
    def done(self) -> int: ...

    @property
    def total(self) -> int: ...


class _Import:
    """The stages of one import, beginning with ``check``."""

    def __init__(self, request: ImportFile, node: CoreNode) -> None:
        self._request = request
        self._node = node
        self._context = Process.of(node).context
        self._export = Export()
        self._name = request.space
        self._size = 0  # the size of the file
        self._restore: Restore | None = None  # once it writes

    async def check(self, parts: AsyncIterator[bytes]) -> Answers:
        context = self._context
        decoder = Decoder(await _spooled(context, parts), context._env.spool())
        async for report in self._on_thread("checking", decoder):
            yield report
        self._export = decoder.export
        self._size = decoder.total
        self._node._protect(self._name)
        context.rights.require(space_need(self._name, "write"), context.id)

    async def find_losses(self) -> Answers:
        async with self._copy() as doc:
            deletions = await _off_loop(self._context, partial(Deletions, doc, self._export, LOSSES_SHOWN))
            async for report in self._on_thread("comparing", deletions):
                yield report
        yield {"losses": deletions.describe()}

    def restore(self) -> Answers:
        return self._try_out() if self._request.dry_run else self._write()

    async def _try_out(self) -> Answers:
        async with self._copy() as doc:
            restore = Restore(doc, self._export, is_dry_run=True)
            async for report in self._on_thread("dry run", restore):
                yield report
        yield self._result(restore)

    async def _write(self) -> Answers:
        async for _ in Imports.of(self._node).run(self._write_whole, lambda: "the import was ended early; repeat it"):
            if self._restore is not None:
                yield _report("writing", self._restore.done, self._restore.total)
        assert self._restore is not None
        yield _report("writing", self._restore.done, self._restore.total)
        yield self._result(self._restore)

    async def _write_whole(self) -> None:
        """Like ``Space.restore``, but in one commit, and in turns between which the node serves its peers."""
        async with self._node._borrow(self._name) as space:
            # Counts and elements that arrived later would be added to the restored ones.
            await space.ready()
            # It keeps the turn to its end, since a transaction that began in between would wait for that commit.
            async with clients_of(self._node).turns.of(self._name).for_write(IMPORT_WAIT_S):
                space._begin_restore(self._export, self._size)
                self._restore = Restore(space._doc, self._export)
                steps = self._restore.steps()
                is_done = False
                with space._replica.writer.one_commit() as commit:
                    while not is_done:
                        with commit.writing(), space._client_write(), space._doc.bulk():
                            is_done = _take_turn(steps, self._context.clock)
                        await asyncio.sleep(0)
                        if commit.is_over:
                            await space.flush()
            await space.flush()
            await confirm_write(space, self._request.confirm, self._request.timeout)

    @asynccontextmanager
    async def _copy(self) -> AsyncIterator[Document]:
        """The space as it is now. This does not create it."""
        if not self._node._has_space(self._name):
            yield Document("empty")
            return
        async with self._node._borrow(self._name) as space:
            await space.ready()
            with space._frozen() as doc:
                yield doc

    async def _on_thread(self, stage: str, work: _Work) -> Answers:
        """Run steps on a thread in time slices, so that a cancel is quick, and the node's work there is not delayed."""
        turn = partial(_take_turn, work.steps(), self._context.clock)
        while not await _off_loop(self._context, turn):
            yield _report(stage, work.done, work.total)

    def _result(self, restore: Restore) -> dict[str, Any]:
        return {"restored": {"space": self._name, **dataclasses.asdict(restore.result)}, "warnings": restore.warnings()}


async def _spooled(context: Context, parts: AsyncIterator[bytes]) -> Bytes:
    spool = context._env.spool()
    size = 0
    async for part in parts:
        size += len(part)
        if size > EXPORT_BYTES_MAX:
            raise NotSo(f"an export must be at most {EXPORT_BYTES_MAX >> 30} GiB; nothing was changed")
        await context.offload(partial(spool.write, [part]))
    return await _off_loop(context, spool.finish)


async def _off_loop[T](context: Context, work: Callable[[], T]) -> T:
    """Run ``work`` on a thread. Wait for it even after a cancel, since it may be reading a frozen copy."""
    return await offloaded(context._env, work, Thread.LONG, to_end=True)


def _take_turn(steps: Steps, clock: Callable[[], float]) -> bool:
    """Run steps for one time slice, and return whether they have ended."""
    deadline = clock() + TURN_S
    return all(clock() < deadline for _ in steps)


def _report(stage: str, done: int, total: int) -> dict[str, Any]:
    return {"stage": stage, "done": min(done, total), "total": total}
