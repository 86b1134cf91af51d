"""Runs the handlers of a node for messages and requests, each in its own task and with a time limit.

The handler of a request is cancelled when the caller's timeout is over, or the caller no longer waits. With an
idempotency key it runs to its end (``idempotency.py``). The handler of a message may take ``handler_s``, unless it was
registered with another timeout. An exception ends only the handler that raised it.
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
from mesh.messaging.calls.answers import Answers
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
    Fault,
    denial_body,
    fault_of,
    shortened,
)
from mesh.messaging.content.handler import Handler, OutOfTime, run_handler
from mesh.messaging.content.metadata import NOTHING, Context, read_about
from mesh.messaging.content.received import Declined, Message, Request
from mesh.messaging.content.shares import Shares
from mesh.messaging.routing.outgoing import Outgoing
from mesh.protocol.reasons import DropReason
from mesh.transport.base import Env, StorageFault, Timer
from mesh.transport.codec import encode_value
from mesh.transport.deadlines import timeout_of
from mesh.transport.errors import ValueRefused
from mesh.transport.identity import NodeId

HANDLERS_MAX = 1024  # at once for all peers; the next question is answered "busy", the next message dropped
OF_ONE_PEER_MAX = 512  # so that one that asks without end leaves room for others
LONG_POLLS = frozenset(name for manifest in MANIFESTS for name in manifest.long_polls)
POLLS_MAX = 32_768  # requests to a voter have this limit instead, since each idle watch waits in one
BYTES_MAX, BYTES_LEAST = 128 << 20, 1 << 20  # of what others said, while it is worked on: half for one peer alone …
STREAMED = 512 << 10  # … a streamed body counted as its window and one item more
CALLED_OFF_MAX = 4096  # questions called off that did not come yet, or were over: the oldest are forgotten
TIMED_OUT_S = 1.0  # a caller that gives up this close to its deadline, and in its last tenth, has timed out
PARTLY_MAX = 1024  # senders whose letter some handlers took, and others did not; the oldest are forgotten
NONE = b"\xc0"  # None as MessagePack
DECLINED = "declined"  # marks a reply under a key that is not stored; it is sent without this mark


class Handlers:
    """The handlers of one node, and those that are running.

    ``items_of`` gives the body of a request that is streamed. Links may open while the node still starts: handlers wait
    until it has ``begun``. ``held`` counts the bytes that handlers work on, by peer, and replies that wait for space.
    """

    def __init__(
        self, env: Env, registry: Registry, out: Outgoing, *, handler_s: float, answers: Answers,
        items_of: ItemsOf, held: Shares, begun: asyncio.Event, drop: Drops,
    ) -> None:  # fmt: skip
        self._env, self._out, self._items_of, self._drop = env, out, items_of, drop
        self._begun, self._is_over = begun, False
        self._registry = registry
        self._timeout = timeout_of(env)
        self.handler_s = handler_s
        self._answers, self.once = answers, answers.once
        self._held = held
        self._running: dict[tuple[NodeId, int], Timer] = {}
        self._sizes: dict[tuple[NodeId, int], int] = {}
        self._polls: set[tuple[NodeId, int]] = set()  # those of ``_running`` that count as no handler
        self._of_peer: dict[NodeId, int] = {}
        self._keyed: dict[tuple[NodeId, int], Slot] = {}  # who waits for an answer under a key
        self._called_off: dict[tuple[NodeId, int], None] = {}  # its word for that may overtake a question
        self._partly: dict[NodeId, tuple[str, list[Handler]]] = {}  # letters that some handlers took, and others not
        self._number = 0
        self.handles: Handled = {Send: self._on_send, RequestMessage: self._on_request, Abandon: self._on_abandon}

    def _on_send(self, peer: NodeId, message: Send) -> None:
        self.on_send_of(peer, message.body, message.about)

    def _on_abandon(self, peer: NodeId, message: Abandon) -> None:
        self.give_up(peer, message.number)

    def is_open(self, peer: NodeId, number: int) -> bool:
        """Whether a reply to that request is still to be sent."""
        return (peer, number) in self._running or (peer, number) in self._keyed

    def disown(self, peer: NodeId, number: int) -> None:
        """Report that no reply will follow. On a link, this stays behind a reply that is under way."""
        self._out.send_soon(peer, Reply(number, LOST, NONE))

    def give_up(self, peer: NodeId, number: int) -> None:
        """The caller no longer waits for that request."""
        task = peer, number
        if slot := self._keyed.pop(task, None):
            self.once.leave(slot, task)
        elif not self._cancel(task):
            if len(self._called_off) >= CALLED_OFF_MAX:
                del self._called_off[next(iter(self._called_off))]
            self._called_off[task] = None

    def on_send_of(self, sender: NodeId, body: bytes, about: bytes = b"") -> None:
        """A message of ``sender`` that nobody waits for."""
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
        if self._called_off.pop((peer, number), self) is None or (peer, number) in self._running:
            return  # nobody waits for it, or it came before
        if denial := self._registry.denial(peer, message.name):
            self._tell(peer, Reply(number, DENIED, denial_body(denial)))
            return
        handler = self._registry.by_name.get(message.name)
        try:
            context = read_about(message.about)
        except ValueRefused as wrong:
            self._tell(peer, Reply(number, INVALID, encode_value(str(wrong))))
            return
        slot = (peer, message.name, context.key) if context.key else None
        size = size_of(message)
        if slot is not None and self.once.is_under_way(slot):  # looked at first: its answer may not be on disk yet
            self._wait_for(slot, peer, number)
        elif (
            slot is not None
            and not self._is_full(peer, 0)
            and (known := self.once.answer(slot, self._env.mono())) is not None
        ):
            self._start(peer, number, partial(self._reply, peer, Reply(number, "", known)), 0)
        elif handler is None if message.name else not self._registry.on_message:
            self._tell(peer, Reply(number, NO_HANDLER, NONE))
        elif handler is not None and handler.is_stream:
            self._tell(peer, Reply(number, MANY, NONE))
        elif message.name in LONG_POLLS and slot is None:
            self._start_poll(peer, number, partial(self._answer, peer, message, handler, context), size)
        elif self._is_full(peer, size) or (slot is not None and self._answers.fault is not None):
            self._tell(peer, Reply(number, BUSY, NONE))
        elif slot is None:
            self._start(peer, number, partial(self._answer, peer, message, handler, context), size)
        else:
            self.once.begin(slot)
            self._wait_for(slot, peer, number)
            self._start(peer, None, partial(self._answer_once, peer, message, handler, context, slot), size)

    def _wait_for(self, slot: Slot, peer: NodeId, number: int) -> None:
        """Answer ``number`` with the others that ask under this key, once its handler ends."""
        if self.once.join(slot, (peer, number)):
            self._keyed[peer, number] = slot
        else:
            self._tell(peer, Reply(number, BUSY, NONE))

    # -- at work -----------------------------------------------------------------------------------------------------

    def fill(self) -> tuple[int, int]:
        """The running handlers, and their limit."""
        return len(self._running) - len(self._polls), HANDLERS_MAX

    def peer_fill(self) -> tuple[int, int]:
        """The most handlers that run for one peer, and their limit."""
        return max(self._of_peer.values(), default=0), OF_ONE_PEER_MAX

    def _is_full(self, peer: NodeId, size: int) -> bool:
        """Whether nothing of so many bytes can be begun for ``peer``."""
        running = len(self._running) - len(self._polls)
        is_crowded = running >= HANDLERS_MAX or self._of_peer.get(peer, 0) >= OF_ONE_PEER_MAX
        return self._is_over or is_crowded or not self._held.has_room(peer, size)

    def _start_poll(self, peer: NodeId, number: int, work: Callable[[], Awaitable[None]], size: int) -> None:
        if self._is_over or len(self._polls) >= POLLS_MAX or not self._held.has_room(peer, size):
            self._tell(peer, Reply(number, BUSY, NONE))
        else:
            self._polls.add((peer, number))
            self._start(peer, number, work, size)

    def _start(self, peer: NodeId, number: int | None, work: Callable[[], Awaitable[None]], size: int) -> None:
        """Run ``work`` on ``size`` bytes; one that a peer may call off goes by its ``number``."""
        self._number += 1
        task = (peer, -self._number if number is None else number)
        if task not in self._polls:
            self._of_peer[peer] = self._of_peer.get(peer, 0) + 1
        self._sizes[task] = size
        self._held.take(peer, size)
        self._running[task] = self._env.spawn(self._until_done(task, work), f"handler {task[1]}")

    async def _until_done(self, task: tuple[NodeId, int], work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        finally:
            self._ended(task)

    def _ended(self, task: tuple[NodeId, int]) -> Timer | None:
        """It is no longer among those at work."""
        if (timer := self._running.pop(task, None)) is not None:
            self._held.take(task[0], -self._sizes.pop(task))
            if task in self._polls:
                self._polls.remove(task)
            elif self._of_peer[task[0]] > 1:
                self._of_peer[task[0]] -= 1
            else:
                del self._of_peer[task[0]]
        return timer

    def _cancel(self, task: tuple[NodeId, int]) -> bool:
        """End it; whether it was at work."""
        if (timer := self._ended(task)) is None:  # looked at first: one that never began would not end by itself
            return False
        timer.cancel()
        return True

    def _tell(self, peer: NodeId, reply: Reply) -> None:
        """Answer in a word, without a handler."""
        if not self._out.send_soon(peer, reply):
            self._drop(DropReason.ANSWER_LOST)

    async def _reply(self, peer: NodeId, reply: Reply) -> None:
        self._held.take(peer, len(reply.body))  # who does not read its answers can ask less and less
        try:
            await self._out.send(peer, reply)
        except MeshError:
            self._drop(DropReason.ANSWER_LOST)  # whoever asked learns that by itself
        finally:
            self._held.take(peer, -len(reply.body))

    async def _handle(self, peer: NodeId, body: bytes, about: bytes) -> None:
        """A message that nobody waits for."""
        fault = await self.take(peer, body, about)
        if fault is not None and fault.error != BUSY:  # busy: it came before, and is being handled
            self._drop(DROPPED[fault.error])

    async def take(self, peer: NodeId, body: bytes, about: bytes, letter: str = "") -> Fault | None:
        """Have the message handlers take one message; return None when they did, or had under the same key. What went
        wrong otherwise: it is logged."""
        if letter and (denial := self._registry.denial(peer, "")):
            return Fault(DENIED, str(denial))
        if not self._registry.on_message:
            return Fault(NO_HANDLER, "")
        try:
            context = read_about(about)
        except ValueRefused as wrong:
            return fault_of(wrong, f"a message of {peer.short}", NOTHING)
        if (letter or context.key) and (broken := self._answers.fault) is not None:
            return Fault(DISK, f"nothing ran, it could not be remembered: {broken}")
        if not context.key:
            return await self._hand_out(peer, body, context, letter)
        slot: Slot = (peer, "", context.key)
        if self.once.is_under_way(slot):
            return Fault(BUSY, "a message with the same key is being handled")
        if self.once.answer(slot, self._env.mono()) is not None:
            return None
        self.once.begin(slot)
        try:
            if (fault := await self._hand_out(peer, body, context, letter)) is None:
                self._answers.keep(slot, NONE, _nobody_waits)
            return fault
        finally:
            self.once.end(slot)

    async def _hand_out(
        self, peer: NodeId, body: bytes, context: Context, letter: str = "", until: float = inf
    ) -> Fault | None:
        """One message, to each handler whose annotation its body fits, one after the other: all have their turn, until
        ``until`` (loop time). What went wrong with the first that failed; with none that it fits, that.

        A letter that comes again goes to those only that did not take it yet, as long as this is remembered.
        """
        await self._begun.wait()
        if self._registry.taps:
            self._registry.taps(Message(body, peer, letter, context))
        known, took = self._partly.pop(peer, ("", [])) if letter else ("", [])
        if known != letter:
            took = []
        fault: Fault | None = None
        misfit: BodyRefused | None = None
        for handler in self._registry.on_message:
            if handler in took or handler not in self._registry.on_message:  # one before it took it away
                continue
            span = None
            try:
                message = Message(handler.wanted.read(body), peer, letter, context, self._registry.caller(peer))
                limit = handler.timeout or self.handler_s
                if until < inf:
                    limit = min(limit, until - asyncio.get_running_loop().time())
                with self._registry.hooks.handling("send", "", message) as span:
                    await run_handler(handler.call, message, limit, self._timeout)
            except BodyRefused as wrong:
                misfit = misfit or wrong
            except Exception as wrong:  # noqa: BLE001 - a user's handler may raise anything; it is logged, and told
                cancel_if_stopping(wrong, self._out)
                failed = fault_of(wrong, f"a message of {peer.short}", context, span)
                fault = fault or failed
            else:
                took.append(handler)
        if fault is None and misfit is not None and not took:
            return fault_of(misfit, f"a message of {peer.short}", context)
        if fault is not None and letter and took:
            if len(self._partly) >= PARTLY_MAX:
                del self._partly[next(iter(self._partly))]
            self._partly[peer] = letter, took
            self._answers.commit_writes(lost=partial(self._forget_partly, peer))
        return fault

    def _forget_partly(self, peer: NodeId, fault: StorageFault) -> None:
        """What those that took the letter wrote to spaces was taken back: it goes to all of them again."""
        self._partly.pop(peer, None)

    async def _answer(self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context) -> None:
        """A question whose asker may call it off."""
        reply = await self._ask(peer, message, handler, context)
        if reply is None:
            self._drop(DropReason.HANDLER_TIMEOUT)  # so is its asker, who no longer waits
        else:
            await self._reply(peer, reply)

    async def _answer_once(
        self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context, slot: Slot
    ) -> None:
        """A question under a key: to its end, for whoever waits for it by then."""
        reply: Reply | None = None
        try:
            reply = await self._ask(peer, message, handler, context)
            if reply is not None and not reply.error:
                reply = await self._kept(slot, reply)
            elif reply is not None and reply.error == DECLINED:
                reply = Reply(reply.number, "", reply.body)
        finally:
            waiting = self.once.end(slot)
        for asker, number in waiting:
            if reply is not None:
                await self._reply(asker, Reply(number, reply.error, reply.body))
            self._keyed.pop((asker, number), None)

    async def _kept(self, slot: Slot, reply: Reply) -> Reply:
        """``reply`` once it is remembered; what to say instead when the disk refused it."""
        kept: asyncio.Future[StorageFault | None] = asyncio.get_running_loop().create_future()
        self._answers.keep(slot, reply.body, lambda fault: None if kept.done() else kept.set_result(fault))
        if (fault := await kept) is None:
            return reply
        words = f"it ran, but could not be remembered, and what it wrote to spaces was taken back: {fault}"
        return Reply(reply.number, DISK, encode_value(shortened(words)))

    async def _ask(
        self, peer: NodeId, message: RequestMessage, handler: Handler | None, context: Context
    ) -> Reply | None:  # fmt: skip
        """The answer of ``handler`` (None: it is a message, and those for messages take it), or what went wrong. None:
        the asker's own time is up; one that has a key waits for no time."""
        number, budget = message.number, message.budget_ms / 1000
        loop = asyncio.get_running_loop()
        deadline = loop.time() + budget
        if not self._begun.is_set():
            await self._begun.wait()
        if handler is None:
            fault = await self._hand_out(peer, message.body, context, until=inf if context.key else deadline)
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
                    answer = await run_handler(handler.call, request, allowed_s, self._timeout)
                except asyncio.CancelledError:
                    if span is not None and deadline - loop.time() < min(budget / 10, TIMED_OUT_S):
                        span.fail(OutOfTime(budget))
                    raise
            if isinstance(answer, Declined):
                return Reply(number, DECLINED if context.key else "", encode_body(answer.answer))
            return Reply(number, "", encode_body(answer))
        except OutOfTime as late:
            return None if limit >= budget and not context.key else Reply(number, FAILED, encode_value(str(late)))
        except Exception as wrong:  # noqa: BLE001 - a user's handler may raise anything; it is logged, and told
            cancel_if_stopping(wrong, self._out)
            is_own = message.name in self._registry.hooks.own
            if isinstance(wrong, AccessDenied) and is_own:  # a program's handler may have done part of its work
                return Reply(number, DENIED, denial_body(wrong))
            fault = fault_of(wrong, f"the question {message.name!r} of {peer.short}", context, span)
            return Reply(number, fault.error, encode_value(fault.words))

    # -- ends --------------------------------------------------------------------------------------------------------

    def peers(self) -> list[NodeId]:
        """The members for whose requests a handler runs."""
        return [peer for peer, number in (*self._running, *self._keyed) if number >= 0]

    def lost(self, peer: NodeId) -> None:
        """There is no way to ``peer`` any more: handlers that work for its questions are cancelled."""
        for task in [each for each in self._running if each[0] == peer and each[1] >= 0]:
            self._cancel(task)
        for asker in [each for each in self._keyed if each[0] == peer]:
            self.once.leave(self._keyed.pop(asker), asker)

    def finish(self) -> None:
        """The node ends: begin no more, what they would do with it fails."""
        self._is_over = True

    def close(self) -> None:
        """End every handler; nothing is answered any more."""
        for task in list(self._running):
            self._cancel(task)


def cancel_if_stopping(wrong: Exception, out: Outgoing) -> None:
    """A handler that finds its node closed while the queues drain has not failed: the stop has ended it."""
    if out.is_draining and isinstance(wrong, Closed):
        raise asyncio.CancelledError from wrong


def size_of(question: RequestMessage | StreamOpen) -> int:
    """The bytes it takes to work on it."""
    return len(question.body) + len(question.about) + (STREAMED if question.items else 0)


def _nobody_waits(fault: StorageFault | None) -> None:
    """A message's answer: nobody is told. Refused by the disk it is forgotten, so a repeat runs."""
