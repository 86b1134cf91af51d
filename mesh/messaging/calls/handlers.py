"""Runs the handlers of a node for messages and requests, each in its own task and with a time limit.

The handler of a request is cancelled when the caller's timeout is over, or the caller no longer waits. With an
idempotency key it runs to its end (``idempotency.py``). The handler of a message may take ``handler_s``, unless it was
registered with another timeout. An exception ends only the handler that raised it.

When too many handlers of its kind run, a request is answered "busy", and a message waits (``backlog.py``).

In this module, ``about`` is the encoded metadata of a message (``content/metadata.py``), and ``durable_id`` is the id
of a durable message. A slot is an idempotency key together with its sender and handler. A request without a name is a
message whose sender waits for an acknowledgement.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextvars import Context as Variables
from functools import partial
from math import inf
from typing import Any
from weakref import WeakKeyDictionary

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.errors import AccessDenied, Closed, MeshError
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.base.messages import Abandon, Reply, Send, StreamOpen
from gossamer.mesh.base.messages import Request as RequestMessage
from gossamer.mesh.base.rate_limits import RateLimits
from gossamer.mesh.base.retry_hints import LATE, rate_limit_s
from gossamer.mesh.base.tracebacks import WANTS_TRACEBACK, frames_of
from gossamer.mesh.messaging.calls.answers import AnswerStore
from gossamer.mesh.messaging.calls.backlog import Backlog, Waiting
from gossamer.mesh.messaging.calls.capacity import Capacity
from gossamer.mesh.messaging.calls.handler_slots import HandlerSlots
from gossamer.mesh.messaging.calls.idempotency import Slot
from gossamer.mesh.messaging.calls.intake import Intake
from gossamer.mesh.messaging.calls.overflow import Overflow
from gossamer.mesh.messaging.calls.registry import Registry
from gossamer.mesh.messaging.calls.stream_reader import ItemsOf
from gossamer.mesh.messaging.calls.turns import Rank, Turns
from gossamer.mesh.messaging.content.body import BodyRefused, encode_body
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.failures import (
    BUSY,
    DENIED,
    DISK,
    DROPPED,
    EXPIRED,
    INVALID,
    LOST,
    MANY,
    NO_HANDLER,
    HandlerFault,
    denial_body,
    fault_of,
    shortened,
    with_hint,
)
from gossamer.mesh.messaging.content.handler import Handler, OutOfTime
from gossamer.mesh.messaging.content.handler_tasks import HandlerTask, HandlerTasks
from gossamer.mesh.messaging.content.metadata import NOTHING, Context, read_about
from gossamer.mesh.messaging.content.received import Declined, Message, Request
from gossamer.mesh.messaging.content.shares import Shares
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.transport.base import SECOND, Env, StorageFault
from gossamer.transport.codec import encode_value
from gossamer.transport.errors import ValueRefused
from gossamer.transport.identity import NodeId

HANDLERS_MAX = 1024  # running at once for messages, and as many each for the program's and the mesh's requests
OF_ONE_PEER_MAX = 512  # so that one peer cannot occupy all handlers
# So many messages may wait for a handler's ``max_concurrency`` without delaying those for other handlers. Each has a
# task of a few KiB, so further ones stay in the backlog.
WAITING_MAX = 4096
# The names of the requests of extensions whose handlers wait for an event, and so may stay idle for a long time.
LONG_POLLS = frozenset(name for manifest in MANIFESTS for name in manifest.long_polls)
POLLS_MAX = 32_768  # long polls have this limit instead, since each idle watch waits in one
BYTES_MAX = 128 << 20  # size of the bodies that wait or are being handled, likewise; one peer may use half of it
BYTES_LEAST = 1 << 20  # each peer may use this much, whatever the others use
STREAMED = 512 << 10  # the bytes counted for a streamed body: its window and one more item
CANCELLED_MAX = 4096  # cancellations of requests that have not arrived or have ended; the oldest are forgotten
# A caller that times out also cancels its request. So the handler's span records a cancellation as a timeout if both
# less than this time and less than a tenth of the timeout are left.
TIMED_OUT_S = 1.0
PARTLY_MAX = 1024  # senders with a durable message on which only some handlers succeeded; the oldest are forgotten
NONE = b"\xc0"  # None as MessagePack
# Stands in ``Reply.error`` if a request has an idempotency key and its handler has returned ``Declined``. That reply is
# not stored, so a repeat runs the handler again. The marker is removed before the reply is sent.
DECLINED = "declined"
RATE_LIMITED = HandlerFault(BUSY, "its handler has met a rate limit")
TIMEOUT_ADVICE = (
    ". If it needs more time, use on_message(timeout=…). If messages wait for each other inside it, use "
    "on_message(max_concurrency=…), so that they wait before their time begins"
)

# A task, the capacity and the bytes that it takes, and its rank.
type _Run = tuple[HandlerTask, Capacity, int, Rank]


class Handlers:
    """Admits the messages and requests that reach one node, runs their handlers, and sends the replies."""

    def __init__(
        self, env: Env, registry: Registry, out: Outgoing, *, handler_s: float, answers: AnswerStore,
        tasks: HandlerTasks, items_of: ItemsOf, held: Shares, held_for_mesh: Shares, begun: asyncio.Event, drop: Drops,
        held_for_messages: Shares, overflow: Overflow, intake: Intake,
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
        self._for_messages = Capacity(HANDLERS_MAX, OF_ONE_PEER_MAX, held_for_messages, WAITING_MAX)
        # This exempts all messages that can have a task, so those that wait never make a request busy.
        self._for_requests = Capacity(HANDLERS_MAX, OF_ONE_PEER_MAX, held, WAITING_MAX + HANDLERS_MAX)
        self.for_program = (self._for_messages, self._for_requests)
        self._turns = Turns(env, held_for_messages)
        self._for_mesh = Capacity(HANDLERS_MAX, OF_ONE_PEER_MAX, held_for_mesh)
        self._for_polls = Capacity(POLLS_MAX, POLLS_MAX, held_for_mesh)
        self._backlog = Backlog(self._for_messages)
        self._handler_slots: WeakKeyDictionary[Handler, HandlerSlots] = WeakKeyDictionary()
        self._rate_limits = RateLimits()
        self._overflow = overflow
        self._intake = intake
        self.interrupted = 0  # the program's handlers that the stop has ended
        self.unhandled = 0  # the messages that the stop has dropped
        # By peer and request number. A task that its peer cannot cancel has a negative number.
        self._running: dict[tuple[NodeId, int], _Run] = {}
        self._keyed: dict[tuple[NodeId, int], Slot] = {}  # requests that wait for an answer under an idempotency key
        self._cancelled: dict[tuple[NodeId, int], None] = {}  # kept because an ``Abandon`` can overtake its request
        # By sender: the id of a durable message that will be retried, and the handlers that have succeeded on it.
        self._partly: dict[NodeId, tuple[str, list[Handler]]] = {}
        self._serial = 0  # sequence number of the last message or request that was admitted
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
        """Cancel a request whose caller no longer waits. A handler with an idempotency key or a slot continues."""
        task = peer, number
        if task in self._running:
            handle, _, _, _ = self._running[task]
            if handle.outlasts_caller:
                return
        if slot := self._keyed.pop(task, None):
            self.once.leave(slot, task)
        elif not self._cancel(task):
            if len(self._cancelled) >= CANCELLED_MAX:
                del self._cancelled[next(iter(self._cancelled))]
            self._cancelled[task] = None

    def on_send_of(self, sender: NodeId, body: bytes, about: bytes = b"") -> None:
        """Start the handlers for a message that needs no reply, or queue it."""
        size = len(body) + len(about)
        if self._registry.denial(sender, ""):
            self._drop(DropReason.DENIED)
        elif not self._registry.on_message:
            self._drop(DropReason.NO_HANDLER)
        elif self._is_stopping:
            self.unhandled += 1
            self._overflow.drop(sender)
        elif self._for_messages.may_start(sender):
            # This overtakes no message: the backlog gets capacity as soon as it is free.
            if self._for_messages.held.has_space(sender, size):
                self._start(self._for_messages, sender, None, partial(self._handle_at_once, sender, body, about), size)
            else:
                self._overflow.drop(sender)
        else:
            self._serial += 1
            message = Waiting(self._serial, self._env.mono(), body, about, self._tasks.variables_of(sender))
            if not self._backlog.try_add(sender, message):
                self._overflow.drop(sender)

    async def _handle_at_once(self, sender: NodeId, body: bytes, about: bytes) -> None:
        """Handle a message that has not waited. It also counts as a running request, whose callers rely on ``Busy``.

        Those from the backlog do not, or they would lock their sender's requests out for as long as it lasts.
        """
        self._for_requests.take(sender, 0)
        try:
            await self._handle(sender, body, about, self.for_program)
        finally:
            self._for_requests.release(sender, 0)

    def _start_waiting(self) -> None:
        """Start the queued messages for which there is capacity."""
        while (taken := self._backlog.take_next()) is not None:
            sender, message, rank = taken
            if self._registry.denial(sender, ""):  # its right may have ended meanwhile
                self._drop(DropReason.DENIED)
            elif message.has_expired(sender, self._env.mono()):
                self._drop(DropReason.EXPIRED)
            else:
                counted = (self._for_messages,)
                work = partial(self._handle, sender, message.body, message.about, counted, message.arrived_ns)
                self._start(self._for_messages, sender, None, work, message.size, rank, message.variables)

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
        scope = self._registry.trusted(peer, context.scope)
        slot = self.once.slot_of(peer, message.name, context.key, scope, self._env.mono()) if context.key else None
        size = size_of(message)
        if message.name in LONG_POLLS and slot is None:
            capacity = self._for_polls
        elif self._registry.is_for_mesh(message.name):
            capacity = self._for_mesh
        else:
            capacity = self._for_requests
        # This comes first because the table has an answer before it is on disk, and it must not be sent until then.
        if slot is not None and self.once.is_under_way(slot):
            self._wait_for(slot, peer, number)
        elif (
            slot is not None
            and not self._is_full(capacity, peer, 0)
            and (known := self.once.answer(slot, self._env.mono())) is not None
        ):
            self._start(capacity, peer, number, partial(self._reply, peer, Reply(number, "", known), capacity), 0)
        elif handler is None if message.name else not self._registry.on_message:
            self._refuse(peer, Reply(number, NO_HANDLER, NONE))
        elif handler is not None and handler.is_stream:
            self._refuse(peer, Reply(number, MANY, NONE))
        elif (
            self._is_full(capacity, peer, size)
            or (slot is not None and self._answers.fault is not None)
            or self._intake.refuses(peer, message.name, message.about)
        ):
            self._refuse(peer, Reply(number, BUSY, NONE))
        elif slot is None:
            self._start(capacity, peer, number, partial(self._answer, peer, message, handler, context, capacity), size)
        else:
            self.once.begin(slot, scope)
            self._wait_for(slot, peer, number)
            work = partial(self._answer_once, peer, message, handler, context, slot, capacity)
            self._start(capacity, peer, None, work, size)

    def _wait_for(self, slot: Slot, peer: NodeId, number: int) -> None:
        """Add the request to those that are answered when the handler for this idempotency key ends."""
        if self.once.join(slot, (peer, number)):
            self._keyed[peer, number] = slot
        else:
            self._refuse(peer, Reply(number, BUSY, NONE))

    # -- running handlers --------------------------------------------------------------------------------------------

    def _is_full(self, capacity: Capacity, peer: NodeId, size: int) -> bool:
        """Whether a request of ``size`` bytes from ``peer`` has to be refused."""
        return self._is_stopping or not capacity.may_start(peer) or not capacity.held.has_space(peer, size)

    def _start(
        self,
        capacity: Capacity,
        peer: NodeId,
        number: int | None,
        work: Callable[[], Awaitable[None]],
        size: int,
        rank: Rank | None = None,
        variables: Variables | None = None,
    ) -> None:
        """Run ``work`` in a task that counts for ``size`` bytes. With a ``number``, the peer can cancel it.

        A message from the backlog brings its ``rank`` and ``variables``.
        """
        if rank is None:
            self._serial += 1
            rank = (self._serial, self._serial)
        _, serial = rank
        task = (peer, -serial if number is None else number)
        capacity.take(peer, size)
        in_line = None
        if capacity in self.for_program:
            self._turns.add(peer, rank)
            in_line = rank
        work = partial(self._until_done, task, work, in_line)
        handle = self._tasks.spawn(work, f"handler {task[1]}", peer, variables)
        self._running[task] = handle, capacity, size, rank

    async def _until_done(
        self, task: tuple[NodeId, int], work: Callable[[], Awaitable[None]], rank: Rank | None
    ) -> None:
        peer, _ = task
        is_deferred = False
        try:
            if rank is not None and not self._turns.try_begin(peer, rank):
                await self._turns.wait(peer, rank)
                self._tasks.on_progress()
                if self._is_stopping:
                    self._drop_unbegun(task)
                    raise asyncio.CancelledError  # see ``finish``
            await work()
        except asyncio.CancelledError:
            run = self._running.get(task)  # ``_cancel`` would have removed it
            if run is not None and self._out.is_draining:  # see ``cancel_if_stopping``
                self.interrupted += self._is_awaited(run, self._serial)
            elif run is not None and self._backlog.queues:
                # ``asyncio.run`` cancels all tasks before it closes the loop. A task that starts then never ends.
                self._env.call_at(self._env.mono() + SECOND, partial(self._ended, task))
                is_deferred = True
            raise
        except GeneratorExit:
            self._backlog.clear()  # the loop has ended without a stop, so no further task can start
            raise
        finally:
            if not is_deferred:
                self._ended(task)

    def _ended(self, task: tuple[NodeId, int]) -> None:
        """Release what the task has used, unless it has ended before."""
        run = self._running.pop(task, None)
        if run is None:
            return
        peer, _ = task
        _, capacity, size, _ = run
        capacity.release(peer, size)
        self._tasks.on_progress()
        if self._backlog.queues:
            self._start_waiting()

    def _cancel(self, task: tuple[NodeId, int]) -> bool:
        """Cancel the task, and return whether it was running."""
        if task not in self._running:
            return False
        peer, _ = task
        handle, _, _, rank = self._running[task]
        # Release it here: a task that is cancelled before its first step never reaches its ``finally``.
        self._turns.remove(peer, rank)
        self._ended(task)
        handle.cancel()
        return True

    def _refuse(self, peer: NodeId, reply: Reply) -> None:
        """Send an error reply without starting a task."""
        if not self._out.send_soon(peer, reply):
            self._drop(DropReason.ANSWER_LOST)

    async def _reply(self, peer: NodeId, reply: Reply, capacity: Capacity) -> None:
        if not self._is_stopping and self._out.is_near(peer) and self._out.try_send(peer, reply):
            return
        # A waiting reply counts against the peer's share, so a peer that does not read cannot fill this node's memory.
        size = len(reply.body)
        capacity.held.take(peer, size)
        try:
            await self._out.send(peer, reply)
        except MeshError:
            self._drop(DropReason.ANSWER_LOST)  # the caller notices the lost link, or times out
        finally:
            capacity.held.take(peer, -size)

    async def _handle(
        self, peer: NodeId, body: bytes, about: bytes, counted: tuple[Capacity, ...], arrived_ns: int | None = None
    ) -> None:
        """Handle a message that needs no reply, and count a failure as a drop."""
        fault = await self.take(peer, body, about, "", counted, arrived_ns)
        if fault is not None and fault.error != BUSY:  # BUSY marks a duplicate that is still being handled
            self._drop(DROPPED[fault.error])

    async def take(
        self,
        peer: NodeId,
        body: bytes,
        about: bytes,
        durable_id: str = "",
        counted: tuple[Capacity, ...] = (),
        arrived_ns: int | None = None,
    ) -> HandlerFault | None:
        """Run the message handlers for one message. ``durable_id`` is its id if it is durable.

        ``counted`` has the capacities in which its task counts. A message from the backlog has ``arrived_ns``.

        Returns None if they succeed, or have succeeded under the same idempotency key. Otherwise returns the fault.
        """
        if durable_id and (denial := self._registry.denial(peer, "")):
            return HandlerFault(DENIED, str(denial))
        if not self._registry.on_message:
            return HandlerFault(NO_HANDLER, "")
        try:
            context = read_about(about)
        except ValueRefused as error:
            return fault_of(error, f"a message of {peer.short}", NOTHING)
        if (durable_id or context.key) and (broken := self._answers.fault) is not None:
            return HandlerFault(DISK, f"it did not run, because the message could not be recorded: {broken}")
        if not context.key:
            return await self._run_message_handlers(peer, body, context, durable_id, counted, arrived_ns)
        scope = self._registry.trusted(peer, context.scope)
        slot = self.once.slot_of(peer, "", context.key, scope, self._env.mono())
        if self.once.is_under_way(slot):
            return HandlerFault(BUSY, "a message with the same key is being handled")
        if self.once.answer(slot, self._env.mono()) is not None:
            return None
        self.once.begin(slot, scope)
        try:
            fault = await self._run_message_handlers(peer, body, context, durable_id, counted, arrived_ns)
            if fault is None:
                self._answers.keep(slot, NONE, _ignore_commit)
            return fault
        finally:
            self.once.end(slot)

    async def _run_message_handlers(
        self,
        peer: NodeId,
        body: bytes,
        context: Context,
        durable_id: str = "",
        counted: tuple[Capacity, ...] = (),
        arrived_ns: int | None = None,
        until: float = inf,
    ) -> HandlerFault | None:
        """Pass a message to each handler whose annotation fits its body, one after the other, until the loop time
        ``until``. Return the first failure, or the type error if no annotation fits.

        A durable message that is retried skips the handlers that are known to have succeeded on it.
        """
        if not self._begun.is_set():
            await self._begun.wait()
        if self._registry.taps:
            self._registry.taps(Message(body, peer, durable_id, context))
        retried_id, succeeded = self._partly.pop(peer, ("", [])) if durable_id else ("", [])
        if retried_id != durable_id:
            succeeded = []
        fault: HandlerFault | None = None
        misfit: BodyRefused | None = None
        refusal: HandlerFault | None = None  # why a handler that fits was not started
        is_removed = False  # a handler was removed while the message waited for it
        for handler in self._registry.on_message:
            if (
                handler in succeeded or handler not in self._registry.on_message
            ):  # an earlier handler may have removed it
                continue
            span = None
            slots = None  # set while this message holds one of them
            try:
                message = Message(handler.wanted.read(body), peer, durable_id, context, self._registry.caller(peer))
                if handler.max_concurrency is not None:
                    arrived_ns = arrived_ns or self._env.mono()
                    slots = await self._acquire(handler, handler.max_concurrency, message, counted)
                    if not self._registry.is_listening(handler):
                        is_removed = True
                        continue
                    if stale := self._why_stale(message, counted, arrived_ns, until):
                        refusal = stale
                        break
                    # The wait may have used up nearly all of the sender's time.
                    until = inf
                    self._tasks.current().outlasts_caller = True
                if durable_id and self._rate_limits.left_s(handler):
                    refusal = RATE_LIMITED
                    continue
                limit = handler.timeout or self.handler_s
                if until < inf:
                    limit = min(limit, until - asyncio.get_running_loop().time())
                call = handler.call if slots is None else partial(slots.call, handler.call)
                with self._registry.hooks.handling("send", "", message) as span:
                    await self._tasks.run(call, message, limit)
            except BodyRefused as error:
                misfit = misfit or error
            except Exception as error:  # noqa: BLE001 - a handler may raise anything; it is logged and reported
                cancel_if_stopping(error, self._out)
                if (pause_s := rate_limit_s(error)) is not None:
                    self._rate_limits.pause(handler, pause_s)
                failed = fault_of(error, f"a message of {peer.short}", context, span, TIMEOUT_ADVICE)
                fault = fault or failed
            except GeneratorExit:
                slots = None  # the loop has ended without a stop, so no further message can start
                raise
            else:
                succeeded.append(handler)
            finally:
                if slots is not None:
                    slots.release()
        fault = fault or refusal
        if is_removed and fault is None and not succeeded:
            return HandlerFault(NO_HANDLER, "")
        if fault is None and misfit is not None and not succeeded:
            return fault_of(misfit, f"a message of {peer.short}", context)
        if fault is not None and durable_id and succeeded:
            if len(self._partly) >= PARTLY_MAX:
                del self._partly[next(iter(self._partly))]
            self._partly[peer] = durable_id, succeeded
            self._answers.commit_writes(lost=partial(self._forget_partly, peer))
        return fault

    async def _acquire(
        self, handler: Handler, limit: int, message: Message[Any], counted: tuple[Capacity, ...]
    ) -> HandlerSlots:
        """Take one of the ``limit`` slots of ``handler``. While the message waits, others may use its capacities."""
        slots = self._handler_slots.get(handler)
        if slots is None:
            slots = self._handler_slots[handler] = HandlerSlots(limit)
        if slots.try_acquire():
            return slots
        handle = self._tasks.current()
        handle.is_queued = True
        for capacity in counted:
            capacity.count_waiting(message.sender, 1)
        try:
            self._start_waiting()
            await slots.wait(message.sender, is_urgent=message.priority == "high")
        finally:
            handle.is_queued = False
            for capacity in counted:
                capacity.count_waiting(message.sender, -1)
        if self._is_stopping:
            slots.release()
            raise asyncio.CancelledError  # see ``finish``
        return slots

    def _why_stale(
        self, message: Message[Any], counted: tuple[Capacity, ...], arrived_ns: int, until: float
    ) -> HandlerFault | None:
        """Return why a message that may have waited for a slot must no longer be handled, or None."""
        if denial := self._registry.denial(message.sender, ""):
            return HandlerFault(DENIED, str(denial))
        if asyncio.get_running_loop().time() >= until:
            return HandlerFault(LATE, "its handler had no free slot in time")
        # If the sender waits for an acknowledgement or a receipt, it decides itself when to give up.
        ttl_s = message.ttl if self._for_messages in counted else None
        if ttl_s is not None and self._env.mono() - arrived_ns > ttl_s * SECOND:
            return HandlerFault(EXPIRED, "")
        return None

    def _forget_partly(self, peer: NodeId, fault: StorageFault) -> None:
        """The writes of the handlers that succeeded were rolled back, so all handlers have to run again."""
        self._partly.pop(peer, None)

    async def _answer(
        self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context, capacity: Capacity
    ) -> None:
        """Answer a request without an idempotency key. Its caller can cancel this."""
        reply = await self._run_request(peer, message, handler, context, capacity)
        if reply is None:
            self._drop(DropReason.HANDLER_TIMEOUT)  # the caller has timed out too, and needs no reply
        else:
            await self._reply(peer, reply, capacity)

    async def _answer_once(
        self,
        peer: NodeId,
        message: RequestMessage,
        handler: Handler | None,
        context: Context,
        slot: Slot,
        capacity: Capacity,
    ) -> None:
        """Run a request with an idempotency key to its end, and answer all repeats that wait for it by then."""
        reply: Reply | None = None
        try:
            reply = await self._run_request(peer, message, handler, context, capacity)
            if reply is not None and not reply.error:
                reply = await self._store_reply(slot, reply)
            elif reply is not None and reply.error == DECLINED:
                reply = Reply(reply.number, "", reply.body)
        finally:
            waiting = self.once.end(slot)
        for caller, number in waiting:
            if reply is not None:
                await self._reply(caller, Reply(number, reply.error, reply.body), capacity)
            self._keyed.pop((caller, number), None)

    async def _store_reply(self, slot: Slot, reply: Reply) -> Reply:
        """Return ``reply`` when it is on disk, or an error reply if writing it fails."""
        kept: asyncio.Future[StorageFault | None] = asyncio.get_running_loop().create_future()
        self._answers.keep(slot, reply.body, lambda fault: None if kept.done() else kept.set_result(fault))
        if (fault := await kept) is None:
            return reply
        words = f"it ran, but could not be recorded, so its writes to spaces were rolled back: {fault}"
        return Reply(reply.number, DISK, encode_value(shortened(words)))

    async def _run_request(
        self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context, capacity: Capacity
    ) -> Reply | None:
        """Run ``handler`` and return its reply. Without a handler, this is a message that wants an acknowledgement.

        Returns None if the caller's timeout has passed. That timeout does not apply with an idempotency key.
        """
        number = message.number
        if capacity.is_exceeded(peer):  # messages that arrived just before it have begun meanwhile
            return Reply(number, BUSY, NONE)
        budget = message.budget_ms / 1000
        loop = asyncio.get_running_loop()
        deadline = loop.time() + budget
        if not self._begun.is_set():
            await self._begun.wait()
        if handler is None:
            fault = await self._run_message_handlers(
                peer, message.body, context, counted=(capacity,), until=inf if context.key else deadline
            )
            if fault is None:
                return Reply(number, "", NONE)
            is_over = fault.error == LATE and not context.key and loop.time() >= deadline
            return None if is_over else Reply(number, fault.error, encode_value(fault.words))
        limit = handler.timeout or (self.handler_s if context.key else budget)
        span = None
        request = None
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
            return None if limit >= budget and not context.key else Reply(number, LATE, encode_value(str(late)))
        except Exception as error:  # noqa: BLE001 - a handler may raise anything; it is logged and reported
            cancel_if_stopping(error, self._out)
            is_own = message.name in self._registry.hooks.own
            if isinstance(error, AccessDenied) and is_own:  # a program's handler may have done part of its work
                return Reply(number, DENIED, denial_body(error))
            fault = fault_of(error, f"the request {message.name!r} of {peer.short}", context, span)
            fault = with_hint(fault, error)
            if request is not None and WANTS_TRACEBACK.get() is request:
                frames = [*map(shortened, frames_of(error))]
                return Reply(number, fault.error, encode_value([fault.words, frames]))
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

    def admitted(self) -> Callable[[], bool]:
        """Return a function that checks whether any of the program's present messages and requests is unfinished."""
        return partial(self._has_any_until, self._serial)

    def _has_any_until(self, last: int) -> bool:
        return self._backlog.has_any_until(last) or any(self._is_awaited(run, last) for run in self._running.values())

    def _is_awaited(self, run: _Run, last: int) -> bool:
        """Whether a stop has to wait for ``run`` or report it, if it covers the serial numbers up to ``last``."""
        handle, capacity, _, (_, serial) = run
        return capacity in self.for_program and serial <= last and not handle.is_stopping_node

    def finish(self) -> None:
        """Start no further handlers. The node is stopping, so their calls to it would fail."""
        self._is_stopping = True
        for sender, count in self._backlog.clear().items():
            self.unhandled += count
            self._overflow.drop(sender, count)
        for task, (handle, _, _, rank) in list(self._running.items()):
            if handle.is_queued or self._turns.is_waiting(rank):
                self._drop_unbegun(task)
        self._overflow.flush()

    def _drop_unbegun(self, task: tuple[NodeId, int]) -> None:
        """If ``task`` is for a message, count that like one in the backlog, so that its sender learns of the loss."""
        sender, _ = task
        run = self._running.get(task)
        if run is None:
            return
        _, capacity, _, _ = run
        if capacity is self._for_messages:
            self._cancel(task)
            self.unhandled += 1
            self._overflow.drop(sender)

    def close(self) -> None:
        """Cancel all handlers without a reply."""
        self._rate_limits.close()
        for task, run in list(self._running.items()):
            self.interrupted += self._is_awaited(run, self._serial)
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
