"""Runs the handlers of a node for messages and requests, each in its own task and with a time limit.

The handler of a request is cancelled when the caller's timeout is over, or the caller no longer waits. With an
idempotency key it runs to its end (``idempotency.py``). The handler of a message may take ``handler_s``, unless it was
registered with another timeout. An exception ends only the handler that raised it.

In this module, ``about`` is the encoded metadata of a message (``content/metadata.py``), and ``letter`` is the id of a
durable message. A *slot* is an idempotency key together with its sender and handler. A request without a name is a
message whose sender waits for an acknowledgement.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf

from mesh.base.dispatch import Handled
from mesh.base.errors import AccessDenied, Closed, MeshError
from mesh.base.extensions import MANIFESTS
from mesh.base.messages import Abandon, Reply, Send, StreamOpen
from mesh.base.messages import Request as RequestMessage
from mesh.messaging.calls.answers import AnswerStore
from mesh.messaging.calls.idempotency import Slot
from mesh.messaging.calls.registry import Registry
from mesh.messaging.calls.stream_reader import ItemsOf
from mesh.messaging.content.body import BodyRefused, encode_body
from mesh.messaging.content.drops import Drops
from mesh.messaging.content.failures import (
    BUSY,
    DENIED,
    DISK,
    DROPPED,
    FAILED,
    INVALID,
    LATE,
    LOST,
    MANY,
    NO_HANDLER,
    HandlerFault,
    denial_body,
    fault_of,
    shortened,
)
from mesh.messaging.content.handler import Handler, OutOfTime
from mesh.messaging.content.handler_tasks import HandlerTasks
from mesh.messaging.content.metadata import NOTHING, Context, read_about
from mesh.messaging.content.received import Declined, Message, Request
from mesh.messaging.content.shares import Shares
from mesh.messaging.routing.outgoing import Outgoing
from mesh.protocol.reasons import DropReason
from mesh.transport.base import Env, StorageFault, Timer
from mesh.transport.codec import encode_value
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId

HANDLERS_MAX = 1024  # running at once; beyond that, a request is answered "busy" and a message is dropped
OF_ONE_PEER_MAX = 512  # so that one peer cannot occupy all handlers
# The names of the requests of extensions whose handlers wait for an event, and so may stay idle for a long time.
LONG_POLLS = frozenset(name for manifest in MANIFESTS for name in manifest.long_polls)
POLLS_MAX = 32_768  # long polls have this limit instead, since each idle watch waits in one
BYTES_MAX = 128 << 20  # of the bodies that are being handled; one peer may use half of it
BYTES_LEAST = 1 << 20  # each peer may use this much, whatever the others use
STREAMED = 512 << 10  # the bytes counted for a streamed body: its window and one more item
CANCELLED_MAX = 4096  # cancellations of requests that have not arrived or have ended; the oldest are forgotten
# A caller that times out also cancels its request. So the handler's span records a cancellation as a timeout if both
# less than this time and less than a tenth of the timeout are left.
TIMED_OUT_S = 1.0
PARTLY_MAX = 1024  # senders with a durable message on which only some handlers succeeded; the oldest are forgotten
NONE = b"\xc0"  # None as MessagePack
# Stands in ``Reply.error`` if a request has an idempotency key and its handler has returned ``Declined``. That reply is
# not stored, so a repeat runs the handler again. The mark is removed before the reply is sent.
DECLINED = "declined"


class Handlers:
    """Admits the messages and requests that reach one node, runs their handlers, and sends the replies."""

    def __init__(
        self, env: Env, registry: Registry, out: Outgoing, *, handler_s: float, answers: AnswerStore,
        tasks: HandlerTasks, items_of: ItemsOf, held: Shares, begun: asyncio.Event, drop: Drops,
    ) -> None:  # fmt: skip
        self._env = env
        self._out = out
        self._items_of = items_of  # opens the body of a request that is streamed
        self._drop = drop
        self._begun = begun  # links can open while the node still starts, so handlers wait for this
        self._is_stopping = False
        self._registry = registry
        self._tasks = tasks
        self.handler_s = handler_s  # the default time limit
        self._answers = answers
        self.once = answers.once
        self._held = held  # by peer, the bytes of bodies that are being handled and of replies that wait for space
        # By peer and request number. A task that its peer cannot cancel has a negative number.
        self._running: dict[tuple[NodeId, int], Timer] = {}
        self._sizes: dict[tuple[NodeId, int], int] = {}  # what each task counts in ``_held``
        self._polls: set[tuple[NodeId, int]] = set()  # the tasks that are long polls
        self._of_peer: dict[NodeId, int] = {}  # the number of tasks, without long polls
        self._keyed: dict[tuple[NodeId, int], Slot] = {}  # requests that wait for an answer under an idempotency key
        self._cancelled: dict[tuple[NodeId, int], None] = {}  # kept because an ``Abandon`` can overtake its request
        # By sender: the id of a durable message that will be retried, and the handlers that have succeeded on it.
        self._partly: dict[NodeId, tuple[str, list[Handler]]] = {}
        self._number = 0  # of the last task
        self.handles: Handled = {Send: self._on_send, RequestMessage: self._on_request, Abandon: self._on_abandon}

    def _on_send(self, peer: NodeId, message: Send) -> None:
        self.on_send_of(peer, message.body, message.about)

    def _on_abandon(self, peer: NodeId, message: Abandon) -> None:
        self.give_up(peer, message.number)

    def is_open(self, peer: NodeId, number: int) -> bool:
        """Whether a reply to that request is still to be sent."""
        return (peer, number) in self._running or (peer, number) in self._keyed

    def disown(self, peer: NodeId, number: int) -> None:
        """Notify ``peer`` that no reply will follow. On a link, this cannot overtake a reply that is queued."""
        self._out.send_soon(peer, Reply(number, LOST, NONE))

    def give_up(self, peer: NodeId, number: int) -> None:
        """Cancel a request whose caller no longer waits. A handler with an idempotency key continues."""
        task = peer, number
        if slot := self._keyed.pop(task, None):
            self.once.leave(slot, task)
        elif not self._cancel(task):
            if len(self._cancelled) >= CANCELLED_MAX:
                del self._cancelled[next(iter(self._cancelled))]
            self._cancelled[task] = None

    def on_send_of(self, sender: NodeId, body: bytes, about: bytes = b"") -> None:
        """Start the handlers for a message that needs no reply."""
        if self._registry.denial(sender, ""):
            self._drop(DropReason.DENIED)
        elif not self._registry.on_message:
            self._drop(DropReason.NO_HANDLER)
        elif self._is_full(sender, size := len(body) + len(about)):
            self._drop(DropReason.HANDLERS_BUSY)
        else:
            self._start(sender, None, partial(self._handle, sender, body, about), size)

    def _on_request(self, peer: NodeId, message: RequestMessage) -> None:
        number = message.number
        if (peer, number) in self._cancelled:
            del self._cancelled[peer, number]
            return
        if (peer, number) in self._running:
            return  # a duplicate
        if denial := self._registry.denial(peer, message.name):
            self._refuse(peer, Reply(number, DENIED, denial_body(denial)))
            return
        handler = self._registry.by_name.get(message.name)
        try:
            context = read_about(message.about)
        except ValueRefused as error:
            self._refuse(peer, Reply(number, INVALID, encode_value(str(error))))
            return
        slot = (peer, message.name, context.key) if context.key else None
        size = size_of(message)
        # This comes first because the table has an answer before it is on disk, and it must not be sent until then.
        if slot is not None and self.once.is_under_way(slot):
            self._wait_for(slot, peer, number)
        elif (
            slot is not None
            and not self._is_full(peer, 0)
            and (known := self.once.answer(slot, self._env.mono())) is not None
        ):
            self._start(peer, number, partial(self._reply, peer, Reply(number, "", known)), 0)
        elif handler is None if message.name else not self._registry.on_message:
            self._refuse(peer, Reply(number, NO_HANDLER, NONE))
        elif handler is not None and handler.is_stream:
            self._refuse(peer, Reply(number, MANY, NONE))
        elif message.name in LONG_POLLS and slot is None:
            self._start_poll(peer, number, partial(self._answer, peer, message, handler, context), size)
        elif self._is_full(peer, size) or (slot is not None and self._answers.fault is not None):
            self._refuse(peer, Reply(number, BUSY, NONE))
        elif slot is None:
            self._start(peer, number, partial(self._answer, peer, message, handler, context), size)
        else:
            self.once.begin(slot)
            self._wait_for(slot, peer, number)
            self._start(peer, None, partial(self._answer_once, peer, message, handler, context, slot), size)

    def _wait_for(self, slot: Slot, peer: NodeId, number: int) -> None:
        """Add the request to those that are answered when the handler for this idempotency key ends."""
        if self.once.join(slot, (peer, number)):
            self._keyed[peer, number] = slot
        else:
            self._refuse(peer, Reply(number, BUSY, NONE))

    # -- running handlers --------------------------------------------------------------------------------------------

    def fill(self) -> tuple[int, int]:
        """The running handlers, and their limit."""
        return len(self._running) - len(self._polls), HANDLERS_MAX

    def peer_fill(self) -> tuple[int, int]:
        """The most handlers that run for one peer, and their limit."""
        return max(self._of_peer.values(), default=0), OF_ONE_PEER_MAX

    def _is_full(self, peer: NodeId, size: int) -> bool:
        """Whether a body of ``size`` bytes from ``peer`` has to be refused."""
        running = len(self._running) - len(self._polls)
        is_crowded = running >= HANDLERS_MAX or self._of_peer.get(peer, 0) >= OF_ONE_PEER_MAX
        return self._is_stopping or is_crowded or not self._held.has_space(peer, size)

    def _start_poll(self, peer: NodeId, number: int, work: Callable[[], Awaitable[None]], size: int) -> None:
        if self._is_stopping or len(self._polls) >= POLLS_MAX or not self._held.has_space(peer, size):
            self._refuse(peer, Reply(number, BUSY, NONE))
        else:
            self._polls.add((peer, number))
            self._start(peer, number, work, size)

    def _start(self, peer: NodeId, number: int | None, work: Callable[[], Awaitable[None]], size: int) -> None:
        """Run ``work`` in a task that counts for ``size`` bytes. With a ``number``, the peer can cancel it."""
        self._number += 1
        task = (peer, -self._number if number is None else number)
        if task not in self._polls:
            self._of_peer[peer] = self._of_peer.get(peer, 0) + 1
        self._sizes[task] = size
        self._held.take(peer, size)
        self._running[task] = self._tasks.spawn(partial(self._until_done, task, work), f"handler {task[1]}")

    async def _until_done(self, task: tuple[NodeId, int], work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        finally:
            self._ended(task)

    def _ended(self, task: tuple[NodeId, int]) -> Timer | None:
        """Release what the task has used, and return its handle. Return None if it has ended before."""
        handle = self._running.pop(task, None)
        if handle is not None:
            peer, _ = task
            self._held.take(peer, -self._sizes.pop(task))
            if task in self._polls:
                self._polls.remove(task)
            elif self._of_peer[peer] > 1:
                self._of_peer[peer] -= 1
            else:
                del self._of_peer[peer]
        return handle

    def _cancel(self, task: tuple[NodeId, int]) -> bool:
        """Cancel the task, and return whether it was running."""
        # Release it here: a task that is cancelled before its first step never reaches its ``finally``.
        handle = self._ended(task)
        if handle is None:
            return False
        handle.cancel()
        return True

    def _refuse(self, peer: NodeId, reply: Reply) -> None:
        """Send an error reply without starting a task."""
        if not self._out.send_soon(peer, reply):
            self._drop(DropReason.ANSWER_LOST)

    async def _reply(self, peer: NodeId, reply: Reply) -> None:
        # The reply counts against the peer's share, so a peer that does not read cannot fill this node's memory.
        self._held.take(peer, len(reply.body))
        try:
            await self._out.send(peer, reply)
        except MeshError:
            self._drop(DropReason.ANSWER_LOST)  # the caller notices the lost link, or times out
        finally:
            self._held.take(peer, -len(reply.body))

    async def _handle(self, peer: NodeId, body: bytes, about: bytes) -> None:
        """Handle a message that needs no reply, and count a failure as a drop."""
        fault = await self.take(peer, body, about)
        if fault is not None and fault.error != BUSY:  # BUSY marks a duplicate that is still being handled
            self._drop(DROPPED[fault.error])

    async def take(self, peer: NodeId, body: bytes, about: bytes, letter: str = "") -> HandlerFault | None:
        """Run the message handlers for one message. ``letter`` is its id if it is durable.

        Returns None if they succeed, or have succeeded under the same idempotency key. Otherwise returns the fault.
        """
        if letter and (denial := self._registry.denial(peer, "")):
            return HandlerFault(DENIED, str(denial))
        if not self._registry.on_message:
            return HandlerFault(NO_HANDLER, "")
        try:
            context = read_about(about)
        except ValueRefused as error:
            return fault_of(error, f"a message of {peer.short}", NOTHING)
        if (letter or context.key) and (broken := self._answers.fault) is not None:
            return HandlerFault(DISK, f"nothing ran, it could not be remembered: {broken}")
        if not context.key:
            return await self._run_message_handlers(peer, body, context, letter)
        slot: Slot = (peer, "", context.key)
        if self.once.is_under_way(slot):
            return HandlerFault(BUSY, "a message with the same key is being handled")
        if self.once.answer(slot, self._env.mono()) is not None:
            return None
        self.once.begin(slot)
        try:
            if (fault := await self._run_message_handlers(peer, body, context, letter)) is None:
                self._answers.keep(slot, NONE, _ignore_commit)
            return fault
        finally:
            self.once.end(slot)

    async def _run_message_handlers(
        self, peer: NodeId, body: bytes, context: Context, letter: str = "", until: float = inf
    ) -> HandlerFault | None:
        """Pass a message to each handler whose annotation fits its body, one after the other, until the loop time
        ``until``. Return the first failure, or the type error if no annotation fits.

        A durable message that is retried skips the handlers that are known to have succeeded on it.
        """
        await self._begun.wait()
        if self._registry.taps:
            self._registry.taps(Message(body, peer, letter, context))
        retried_id, succeeded = self._partly.pop(peer, ("", [])) if letter else ("", [])
        if retried_id != letter:
            succeeded = []
        fault: HandlerFault | None = None
        misfit: BodyRefused | None = None
        for handler in self._registry.on_message:
            if (
                handler in succeeded or handler not in self._registry.on_message
            ):  # an earlier handler may have removed it
                continue
            span = None
            try:
                message = Message(handler.wanted.read(body), peer, letter, context, self._registry.caller(peer))
                limit = handler.timeout or self.handler_s
                if until < inf:
                    limit = min(limit, until - asyncio.get_running_loop().time())
                with self._registry.hooks.handling("send", "", message) as span:
                    await self._tasks.run(handler.call, message, limit)
            except BodyRefused as error:
                misfit = misfit or error
            except Exception as error:  # noqa: BLE001 - a handler may raise anything; it is logged and reported
                cancel_if_stopping(error, self._out)
                failed = fault_of(error, f"a message of {peer.short}", context, span)
                fault = fault or failed
            else:
                succeeded.append(handler)
        if fault is None and misfit is not None and not succeeded:
            return fault_of(misfit, f"a message of {peer.short}", context)
        if fault is not None and letter and succeeded:
            if len(self._partly) >= PARTLY_MAX:
                del self._partly[next(iter(self._partly))]
            self._partly[peer] = letter, succeeded
            self._answers.commit_writes(lost=partial(self._forget_partly, peer))
        return fault

    def _forget_partly(self, peer: NodeId, fault: StorageFault) -> None:
        """The writes of the handlers that succeeded were rolled back, so all handlers have to run again."""
        self._partly.pop(peer, None)

    async def _answer(self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context) -> None:
        """Answer a request without an idempotency key. Its caller can cancel this."""
        reply = await self._run_request(peer, message, handler, context)
        if reply is None:
            self._drop(DropReason.HANDLER_TIMEOUT)  # the caller has timed out too, and needs no reply
        else:
            await self._reply(peer, reply)

    async def _answer_once(
        self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context, slot: Slot
    ) -> None:
        """Run a request with an idempotency key to its end, and answer all repeats that wait for it by then."""
        reply: Reply | None = None
        try:
            reply = await self._run_request(peer, message, handler, context)
            if reply is not None and not reply.error:
                reply = await self._store_reply(slot, reply)
            elif reply is not None and reply.error == DECLINED:
                reply = Reply(reply.number, "", reply.body)
        finally:
            waiting = self.once.end(slot)
        for caller, number in waiting:
            if reply is not None:
                await self._reply(caller, Reply(number, reply.error, reply.body))
            self._keyed.pop((caller, number), None)

    async def _store_reply(self, slot: Slot, reply: Reply) -> Reply:
        """Return ``reply`` when it is on disk, or an error reply if writing it fails."""
        kept: asyncio.Future[StorageFault | None] = asyncio.get_running_loop().create_future()
        self._answers.keep(slot, reply.body, lambda fault: None if kept.done() else kept.set_result(fault))
        if (fault := await kept) is None:
            return reply
        words = f"it ran, but could not be remembered, and what it wrote to spaces was taken back: {fault}"
        return Reply(reply.number, DISK, encode_value(shortened(words)))

    async def _run_request(
        self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context
    ) -> Reply | None:  # fmt: skip
        """Run ``handler`` and return its reply. Without a handler, this is a message that wants an acknowledgement.

        Returns None if the caller's timeout has passed. That timeout does not apply with an idempotency key.
        """
        number = message.number
        budget = message.budget_ms / 1000
        loop = asyncio.get_running_loop()
        deadline = loop.time() + budget
        if not self._begun.is_set():
            await self._begun.wait()
        if handler is None:
            fault = await self._run_message_handlers(
                peer, message.body, context, until=inf if context.key else deadline
            )
            if fault is None:
                return Reply(number, "", NONE)
            is_over = fault.error == LATE and not context.key and loop.time() >= deadline
            return None if is_over else Reply(number, fault.error, encode_value(fault.words))
        limit = handler.timeout or (self.handler_s if context.key else budget)
        span = None
        try:
            body = self._items_of(peer, message, handler) if message.items else handler.wanted.read(message.body)
            request = Request(body, peer, deadline, context, self._registry.caller(peer))
            with self._registry.hooks.handling("request", message.name, request) as span:
                try:
                    allowed_s = limit if context.key else min(limit, budget)
                    answer = await self._tasks.run(handler.call, request, allowed_s)
                except asyncio.CancelledError:
                    if span is not None and deadline - loop.time() < min(budget / 10, TIMED_OUT_S):
                        span.fail(OutOfTime(budget))
                    raise
            if isinstance(answer, Declined):
                return Reply(number, DECLINED if context.key else "", encode_body(answer.answer))
            return Reply(number, "", encode_body(answer))
        except OutOfTime as late:
            return None if limit >= budget and not context.key else Reply(number, FAILED, encode_value(str(late)))
        except Exception as error:  # noqa: BLE001 - a handler may raise anything; it is logged and reported
            cancel_if_stopping(error, self._out)
            is_own = message.name in self._registry.hooks.own
            if isinstance(error, AccessDenied) and is_own:  # a program's handler may have done part of its work
                return Reply(number, DENIED, denial_body(error))
            fault = fault_of(error, f"the question {message.name!r} of {peer.short}", context, span)
            return Reply(number, fault.error, encode_value(fault.words))

    # -- lost peers and shutdown -------------------------------------------------------------------------------------

    def peers(self) -> list[NodeId]:
        """The members for whose requests a handler runs."""
        return [peer for peer, number in (*self._running, *self._keyed) if number >= 0]

    def lost(self, peer: NodeId) -> None:
        """Cancel the requests of ``peer``, which is unreachable. Handlers with an idempotency key continue."""
        for sender, number in list(self._running):
            if sender == peer and number >= 0:
                self._cancel((sender, number))
        for sender, number in list(self._keyed):
            if sender == peer:
                slot = self._keyed.pop((sender, number))
                self.once.leave(slot, (sender, number))

    def finish(self) -> None:
        """Start no further handlers. The node is stopping, so their calls to it would fail."""
        self._is_stopping = True

    def close(self) -> None:
        """Cancel all handlers without a reply."""
        for task in list(self._running):
            self._cancel(task)


def cancel_if_stopping(error: Exception, out: Outgoing) -> None:
    """Turn ``Closed`` into a cancellation while the node stops, so that it is not reported as the handler's failure."""
    if out.is_draining and isinstance(error, Closed):
        raise asyncio.CancelledError from error


def size_of(request: RequestMessage | StreamOpen) -> int:
    """Return the bytes that a request counts against its peer's share."""
    return len(request.body) + len(request.about) + (STREAMED if request.items else 0)


def _ignore_commit(fault: StorageFault | None) -> None:
    """A message has no reply to hold back. If its key could not be stored, a repeat runs the handlers again."""
