"""Presents a streaming call to A2A clients as a task, which is only in memory and ends with its connection.

The node with the connection holds the task, and is named in its id. So any gateway can get, follow or cancel it.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from typing import Any

import msgspec
from a2a.helpers import new_text_message
from a2a.types import Artifact, StreamResponse, Task, TaskArtifactUpdateEvent, TaskState, TaskStatusUpdateEvent
from a2a.utils.errors import TaskNotCancelableError, TaskNotFoundError, UnsupportedOperationError

from gossamer.crdt.typed.schema_reader import Schema, is_untyped, options_of
from gossamer.mesh.base.errors import MeshError, NoHandler, UnknownMember
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.integrations.a2a.parts import to_a2a
from gossamer.mesh.integrations.a2a.task_view import EMPTIED, ENDED, OMITTED, OUTPUT, SHAPE, apply_event, status
from gossamer.mesh.integrations.a2a.tasks import a2a_errors
from gossamer.mesh.integrations.gateway.base.schemas import is_part
from gossamer.mesh.integrations.gateway.base.task_owners import Origin, Scope
from gossamer.mesh.integrations.gateway.base.values import to_reply, with_parts
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId

PREFIX = "stream-"
REQUEST = "mesh/a2a-stream"
FOLLOW = "mesh/a2a-stream/follow"
NODE_CHARS = 16  # how much of the node's id a task id contains
ASK_S = 10.0  # timeout of a request to that node
ENDED_MAX = 100  # ended streams that a node remembers; the oldest is forgotten
OUTPUT_BYTES_MAX = 128 << 10  # longer output is only streamed, and the task has a remark in its metadata
BACKLOG_BYTES_MAX = 16 << 20  # size of events that one subscriber has not read; beyond it, the subscriber gets an error
PIECE_BYTES = 128 << 10  # an event travels in pieces, since it may be larger than a message between nodes


class Wanted(msgspec.Struct, frozen=True):
    """Asks the node that runs a stream for its task. With ``cancel``, the task is canceled first."""

    id: str
    scope: Scope
    cancel: bool


class Found(msgspec.Struct, frozen=True):
    """The response to a lookup: the task as protobuf, and whether it had already ended."""

    task: bytes
    was_over: bool


class _Subscriber:
    """The events that one subscriber has not read, as protobuf. A slow subscriber must not delay the stream."""

    def __init__(self) -> None:
        self._events: asyncio.Queue[bytes | None] = asyncio.Queue()  # None is the end
        self._size = 0
        self._is_behind = False

    def put(self, event: bytes) -> None:
        if self._size > BACKLOG_BYTES_MAX:
            self._is_behind = True
        else:
            self._size += len(event)
            self._events.put_nowait(event)

    def close(self) -> None:
        self._events.put_nowait(None)

    async def get(self) -> bytes | None:
        if self._is_behind:
            raise MeshError(f"the subscriber is more than {BACKLOG_BYTES_MAX} bytes behind the stream; read faster")
        event = await self._events.get()
        self._size -= len(event or b"")
        return event


@dataclass(slots=True)
class _Stream:
    origin: Origin
    task: Any
    output_bytes: int = 0
    waiting: asyncio.Timeout | None = None  # for the next item
    subscribers: set[_Subscriber] = field(default_factory=set)  # bounded by the open requests of the gateways

    @property
    def is_over(self) -> bool:
        return self.task.status.state in ENDED

    def add(self, item: Any) -> Any:
        """Return the update for an item."""
        artifact = Artifact(artifact_id=OUTPUT, parts=[to_a2a(each) for each in to_reply(item)])
        update = TaskArtifactUpdateEvent(
            task_id=self.task.id, context_id=self.task.context_id, artifact=artifact, append=self.output_bytes > 0
        )
        self.output_bytes += artifact.ByteSize()
        if self.output_bytes <= OUTPUT_BYTES_MAX:
            apply_event(self.task, update)
        else:
            self.task.ClearField("artifacts")
            self.task.metadata[OMITTED] = f"output above {OUTPUT_BYTES_MAX} bytes is only streamed"
        self._publish(artifact_update=update)
        return update

    def end(self, state: Any, text: str = "") -> None:
        """End the stream. Only the first call has an effect."""
        if not self.is_over:
            ids = {"task_id": self.task.id, "context_id": self.task.context_id}
            self.task.status.CopyFrom(status(state, new_text_message(text[:10_000], **ids) if text else None))
            if self.waiting is not None:
                self.waiting.reschedule(0)
            self._publish(status_update=TaskStatusUpdateEvent(status=self.task.status, **ids))
            while self.subscribers:
                self.subscribers.pop().close()

    def _publish(self, **payload: Any) -> None:
        if self.subscribers:
            event = StreamResponse(**payload).SerializeToString()
            for subscriber in self.subscribers:
                subscriber.put(event)

    def subscribe(self) -> _Subscriber:
        """Return a subscriber whose first event is the task as it is now."""
        first = StreamResponse(task=self.task)
        if OMITTED in self.task.metadata:
            # Clients need an artifact to which the updates can append.
            first.task.artifacts.add(artifact_id=OUTPUT, parts=map(to_a2a, EMPTIED))
        subscriber = _Subscriber()
        subscriber.put(first.SerializeToString())
        if self.is_over:
            subscriber.close()
        else:
            self.subscribers.add(subscriber)
        return subscriber


class StreamsExtension(Extension):
    """The streams of all A2A gateways of one node. Its methods raise A2A errors."""

    def open(self, context: Context) -> None:
        super().open(context)
        self._rng = context.rng("a2a streams")
        self._running: dict[str, _Stream] = {}  # bounded by the open requests of the gateways
        self._ended: BoundedDict[str, _Stream] = BoundedDict(ENDED_MAX)
        context.serve(REQUEST, self._on_request)
        context.serve(FOLLOW, self._on_follow)

    async def run(
        self, scope: Scope, context_id: str, items: AsyncGenerator[Marked], schema: Schema
    ) -> AsyncGenerator[Any]:
        """Yield a new task, each item as a part of its artifact, and its end. ``schema`` is that of an item."""
        id = f"{PREFIX}{str(self.context.id)[:NODE_CHARS]}-{self._rng.getrandbits(80):020x}"
        task = Task(id=id, context_id=context_id, status=status(TaskState.TASK_STATE_WORKING))
        task.metadata[SHAPE] = _shape(schema)
        origin = Origin(
            scope.caller or "", scope.namespace, context_id, agent=scope.agent, is_anonymous=not scope.is_known
        )
        stream = self._running[id] = _Stream(origin, task)
        try:
            async with aclosing(items):
                yield Task(id=id, context_id=context_id, status=task.status, metadata=task.metadata)
                while not stream.is_over:
                    try:
                        item = await _next(stream, items)
                    except StopAsyncIteration:
                        stream.end(TaskState.TASK_STATE_COMPLETED)
                    except (MeshError, TimeoutError) as failed:  # a cancel is a timeout, and has ended it already
                        stream.end(TaskState.TASK_STATE_FAILED, str(failed))
                    else:
                        yield stream.add(with_parts(*item, schema))
            yield TaskStatusUpdateEvent(task_id=id, context_id=context_id, status=task.status)
        finally:
            stream.end(TaskState.TASK_STATE_CANCELED, "the client's connection was closed")
            self._ended[id] = self._running.pop(id, stream)

    async def task(self, scope: Scope, id: str, *, cancel: bool = False) -> Any:
        """Return the task of a stream, from the node that holds it."""
        wanted = Wanted(id, scope, cancel)
        found = None
        holder = self._holder_of(id)
        if holder == self.context.id:
            found = self._find(wanted)
        elif holder is not None:
            with a2a_errors(), suppress(NoHandler, UnknownMember):
                answer = await self.context.request(holder, REQUEST, msgspec.to_builtins(wanted), timeout=ASK_S)
                found = msgspec.convert(answer, Found | None)
        if found is None:
            raise TaskNotFoundError(f"there is no task {id!r:.80}")
        if cancel and found.was_over:
            raise TaskNotCancelableError(f"the task {id} has ended")
        return Task.FromString(found.task)

    async def follow(self, scope: Scope, id: str) -> AsyncGenerator[Any]:
        """Yield the task of a running stream, and then its updates until it ends."""
        task = await self.task(scope, id)
        holder = self._holder_of(id)
        if holder is None or task.status.state in ENDED:
            raise UnsupportedOperationError(f"the task {id} has ended: read it with GetTask")
        wanted = Wanted(id, scope, cancel=False)
        if holder == self.context.id:
            pieces = self._pieces(wanted, holder)
        else:
            pieces = self.context.stream(holder, FOLLOW, msgspec.to_builtins(wanted))
        received = bytearray()
        with a2a_errors():
            try:
                async for piece, is_last in pieces:
                    received += piece
                    if is_last:
                        event = StreamResponse.FromString(bytes(received))
                        received.clear()
                        yield getattr(event, event.WhichOneof("payload"))
            except NoHandler:
                raise UnsupportedOperationError(f"the gateway of the task {id} has stopped: poll GetTask") from None
            finally:
                await pieces.aclose()

    def _holder_of(self, id: str) -> NodeId | None:
        return next((peer for peer in self.context.peers if id.startswith(PREFIX + str(peer)[:NODE_CHARS])), None)

    async def _on_follow(self, request: Request[Wanted]) -> AsyncGenerator[list[Any]]:
        async with aclosing(self._pieces(request.body, request.sender)) as pieces:
            async for piece in pieces:
                yield piece

    async def _pieces(self, wanted: Wanted, reader: NodeId) -> AsyncGenerator[list[Any]]:
        """Yield the events of a stream of this node, each as one or more ``[piece, is_last]``."""
        stream = self._visible(wanted)
        if stream is None or not self.context.rights.may_see(wanted.scope.namespace, reader):
            raise MeshError(f"there is no task {wanted.id!r:.80}")
        subscriber = stream.subscribe()
        try:
            while (event := await subscriber.get()) is not None:
                self.context.rights.require_still_inside(wanted.scope.namespace, reader)
                for start in range(0, len(event), PIECE_BYTES):
                    end = start + PIECE_BYTES
                    yield [event[start:end], end >= len(event)]
        finally:
            stream.subscribers.discard(subscriber)

    async def _on_request(self, request: Request[Wanted]) -> Any:
        if not self.context.rights.may_see(request.body.scope.namespace, request.sender):
            return None
        return msgspec.to_builtins(self._find(request.body), builtin_types=(bytes,))

    def _visible(self, wanted: Wanted) -> _Stream | None:
        stream = self._running.get(wanted.id) or self._ended.get(wanted.id)
        if stream is None or not wanted.scope.may_see(stream.origin.namespace, None, stream.origin):
            return None
        return stream

    def _find(self, wanted: Wanted) -> Found | None:
        stream = self._visible(wanted)
        if stream is None:
            return None
        was_over = stream.is_over
        if wanted.cancel:
            stream.end(TaskState.TASK_STATE_CANCELED)
        return Found(stream.task.SerializeToString(), was_over)


def _shape(item: Schema) -> str:
    """Return how a stream's items combine (``Reply.shape``). Dates and the like are strings, but not text chunks."""
    options = options_of(item, item)
    if all(each.get("type") == "string" and each.keys().isdisjoint(("format", "contentEncoding")) for each in options):
        return "text"
    return "items" if any(is_untyped(each) or is_part(each) for each in options) else "list"


async def _next(stream: _Stream, items: AsyncGenerator[Marked]) -> Marked:
    try:
        async with asyncio.timeout(None) as stream.waiting:
            return await anext(items)
    finally:
        stream.waiting = None
