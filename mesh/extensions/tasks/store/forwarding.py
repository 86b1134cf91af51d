"""Forwards task submissions and commands from a member with the role reader, which cannot write, to a writer.

The reader needs a grant for the task. Submissions and commands have ids, so they can be retried at another writer.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from msgspec import Raw, Struct, msgpack
from msgspec.structs import replace

from gossamer.mesh.base.error_values import EXPECTED, from_value, to_value
from gossamer.mesh.base.errors import Closed, MeshError, ValueRefused
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.large_values import CHUNK_BYTES, VALUE_BYTES_MAX
from gossamer.mesh.extensions.records.rights import WRITE_RECORDS
from gossamer.mesh.extensions.records.task_names import FORWARD
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Command
from gossamer.mesh.extensions.tasks.journal.history import History, Journals
from gossamer.mesh.extensions.tasks.journal.large_values import large_of
from gossamer.mesh.extensions.tasks.journal.submission import Submission
from gossamer.mesh.extensions.tasks.journal.wire import id_of
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.trust.policy import Need

WRITERS_MAX = 3  # how many writers a reader tries
ANSWER_S = 30.0  # above the time for which a writer waits for a majority
BYTES_MAX = 2 * VALUE_BYTES_MAX + CHUNK_BYTES  # the arguments, ``about``, and the rest


class Submit(Struct, frozen=True, array_like=True, tag=1):
    """Asks a writer to submit a task. The result is the id of the task, and the number of its copies."""

    submission: Submission
    is_first: bool  # no writer has been sent this submission before


class Steer(Struct, frozen=True, array_like=True, tag=2):
    """Asks a writer to write a command to the task ``id``. ``what`` names the command in errors."""

    id: str
    command: Command
    what: str


def confined(submission: Submission, caller: str) -> Submission:
    """Return a reader's submission without anything that could reach beyond its grant."""
    for stored in (submission.stored, submission.stored_about):
        # The bytes go into the first entry as they are. Unless they are exactly one value, they could set other fields.
        values.decode(stored)
        # A reference would make the task load data that the reader has not sent.
        if large_of(Raw(stored)) is not None:
            raise ValueRefused("the arguments of a task must be plain values")
    id = submission.id
    if id:
        # A reader must not choose the id of another task. No namespace is named "/", so no key leads to this one.
        id = id_of("/", caller, id)
    # With False, a reader could keep the key of an exclusive task from being registered.
    is_exclusive = submission.is_exclusive or None
    return replace(submission, id=id, plan=None, parent=None, at_ms=None, queued_ms=0, is_exclusive=is_exclusive)


async def forward(context: Context, asked: Submit | Steer) -> Any:
    """Return the result of the first writer that answers. Raises its error, or why none has answered."""
    assert context.rights.guard is not None
    await context.wait_for("first member")
    writers = [
        peer for peer in context.peers.values() if peer.is_present and context.rights.allows(peer.id, WRITE_RECORDS)
    ]
    # A silent writer costs ``ANSWER_S``, so those that are most likely to answer come first.
    writers.sort(key=lambda peer: (peer.state != "alive", peer.status == "stopping", not context.is_linked(peer.id)))
    failure = MeshError("this node is a reader, and no writer is online to act for it; nothing was done")
    for writer in writers[:WRITERS_MAX]:
        try:
            error, result = await context.request(writer.id, FORWARD, _chunks(asked), timeout=ANSWER_S)
        except MeshError as failed:
            failure = failed
            if isinstance(asked, Submit):
                # This writer may have created the task, so the next one must not take the id for unused.
                asked = replace(asked, is_first=False)
            continue
        if error is not None:
            raise from_value(error)
        return result
    raise failure


async def _chunks(asked: Submit | Steer) -> AsyncIterator[bytes]:
    raw = msgpack.encode(asked)
    for start in range(0, len(raw), CHUNK_BYTES):
        yield raw[start : start + CHUNK_BYTES]


async def answer(
    context: Context,
    store: Journals,
    create: Callable[..., Awaitable[TaskHandle]],
    request: Request[AsyncIterator[bytes]],
) -> list[Any]:
    """Carry out the request of a reader, with that reader's rights. Return an error or None, and the result."""
    sender = request.sender
    guard = context.rights.guard
    assert guard is not None
    context.rights.require(WRITE_RECORDS)
    raw = bytearray()
    async with asyncio.timeout(ANSWER_S):
        async for chunk in request.body:
            raw += chunk
            if len(raw) > BYTES_MAX:
                raise ValueRefused(
                    f"a node with the role reader can send at most {BYTES_MAX} bytes for a task: use a blob"
                )
    try:
        with guard.acting_for(sender):
            asked = msgpack.decode(bytes(raw), type=Submit | Steer)
            if isinstance(asked, Submit):
                guard.require(Need("task", asked.submission.name, asked.submission.namespace), sender)
                task = await create(asked.submission, is_first=asked.is_first)
                return [None, [task.id, task.copies]]
            history = History(store, asked.id)
            source = await history.refresh()
            guard.require(Need("task", history.status.task.name, history.status.task.namespace), sender)
            await store.command(source, history.status, asked.command, asked.what)
            return [None, None]
    except Closed:
        # An error in the answer is final. If the request itself fails, the reader tries another writer.
        raise
    except EXPECTED as error:
        return [to_value(error), None]
