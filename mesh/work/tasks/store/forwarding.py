"""A reader writes no records, so a writer submits and controls the tasks for which the reader has a grant.

Submissions and commands have ids. So they can be repeated at another writer.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

from msgspec import Raw, Struct, msgpack
from msgspec.structs import replace

from mesh.base.error_values import EXPECTED, from_value, to_value
from mesh.base.errors import Closed, MeshError, ValueRefused
from mesh.core.extension import Context
from mesh.transport.identity import NodeId
from mesh.trust.policy import WRITE_RECORDS, Need
from mesh.work.agents.large_values import CHUNK_BYTES, VALUE_BYTES_MAX
from mesh.work.tasks.journal import values
from mesh.work.tasks.journal.entries import Command, large_of
from mesh.work.tasks.journal.history import History
from mesh.work.tasks.journal.submission import Submission
from mesh.work.tasks.journal.wire import FORWARD, id_of

if TYPE_CHECKING:
    from mesh.work.tasks.engine import Engine

WRITERS_MAX = 3  # that are tried
ANSWER_S = 30.0  # above the time for which a writer waits for a majority
BYTES_MAX = 2 * VALUE_BYTES_MAX + CHUNK_BYTES  # the arguments, ``about``, and the rest


class Submit(Struct, frozen=True, array_like=True, tag=1):
    """Answered with the id of the task, and the number of its copies."""

    submission: Submission
    is_first: bool


class Steer(Struct, frozen=True, array_like=True, tag=2):
    id: str
    command: Command
    what: str


def confined(submission: Submission, caller: str) -> Submission:
    """A reader's submission, without what could reach another task, or other fields of its own first entry."""
    for stored in (submission.stored, submission.stored_about):
        values.decode(stored)
        if large_of(Raw(stored)) is not None:
            raise ValueRefused("the arguments of a task must be plain values")
    id = submission.id and id_of("/", caller, submission.id)  # no namespace has that name
    return replace(submission, id=id, plan=None, parent=None, at_ms=None, is_exclusive=submission.is_exclusive or None)


async def forward(context: Context, asked: Submit | Steer) -> Any:
    """The answer of a writer. Raises its error, or why none has answered."""
    assert context.guard is not None
    await context.wait_for_mesh()
    writers = [it for it in context.peers.values() if it.is_present and context.allows(it.id, WRITE_RECORDS)]
    writers.sort(key=lambda it: (it.state != "alive", it.status == "stopping", not context.is_linked(it.id)))
    failure = MeshError("a reader needs a member with the role writer for this, and none is online; nothing was done")
    for writer in writers[:WRITERS_MAX]:
        try:
            error, result = await context.request(writer.id, FORWARD, _chunks(asked), timeout=ANSWER_S)
        except MeshError as failed:
            failure, asked = failed, replace(asked, is_first=False) if isinstance(asked, Submit) else asked
        else:
            if error is not None:
                raise from_value(error)
            return result
    raise failure


async def _chunks(asked: Submit | Steer) -> AsyncIterator[bytes]:
    raw = msgpack.encode(asked)
    for at in range(0, len(raw), CHUNK_BYTES):
        yield raw[at : at + CHUNK_BYTES]


async def answer(context: Context, engine: Engine, sender: NodeId, chunks: AsyncIterator[bytes]) -> list[Any]:
    """An error or None, and the result."""
    guard, raw = context.guard, bytearray()
    assert guard is not None
    context.require(WRITE_RECORDS)
    async with asyncio.timeout(ANSWER_S):
        async for chunk in chunks:
            raw += chunk
            if len(raw) > BYTES_MAX:
                raise ValueRefused(f"a reader can send at most {BYTES_MAX} bytes for a task: use a blob")
    try:
        with guard.acting_for(sender):
            asked = msgpack.decode(bytes(raw), type=Submit | Steer)
            if isinstance(asked, Submit):
                guard.require(Need("task", asked.submission.name, asked.submission.namespace), sender)
                task = await engine.create(asked.submission, is_first=asked.is_first)
                return [None, [task.id, task.copies]]
            history = History(engine.store, asked.id)
            source = await history.refresh()
            guard.require(Need("task", history.status.task.name, history.status.task.namespace), sender)
            await engine.store.command(source, history.status, asked.command, asked.what)
            return [None, None]
    except Closed:
        raise  # the reader tries another writer
    except EXPECTED as error:
        return [to_value(error), None]
