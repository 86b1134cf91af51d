"""Sends durable messages: stores them on disk, and repeats them until they are handled or expire.

A life is the sender's session id, which is new at each start (``message.py``).

The messages to one receiver are handled strictly in order, so a message whose handler fails blocks the later ones until
it succeeds or becomes a dead letter. The protocol is go-back-N: a window of messages is in flight, and receipts are
cumulative. After a refusal or a lost link, a new round starts from the first unacknowledged message.

The pause after a refusal has full jitter (Brooker 2015, "Exponential backoff and jitter").
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context
from functools import partial
from itertools import count
from math import inf
from typing import Protocol

import msgspec

from gossamer.mesh.base.clock_steps import ClockHistory, ClockSteps
from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.errors import MemberGone, NoSuchLetter, OutboxFull, StorageFailed
from gossamer.mesh.base.messages import Post, Receipt
from gossamer.mesh.base.uptime import uptime_ms
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.failures import BUSY, NO_HANDLER
from gossamer.mesh.messaging.content.shares import Shares
from gossamer.mesh.messaging.durable.dead_letters import DeadLetterQueue, dead_range
from gossamer.mesh.messaging.durable.message import (
    LIFE_BYTES,
    OUTBOX,
    DurableMessage,
    LocalMessage,
    PendingLetter,
    decode_body,
    decode_message,
    number_bytes,
)
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.transport.backoff import FULL_JITTER, pause_after
from gossamer.transport.base import MILLISECOND, SECOND, Env, KeyRange, Storage, StorageFault, Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending, settle_if_pending, unobserved_context
from gossamer.transport.upkeep import UpkeepCall

WINDOW_MESSAGES = 256  # in flight to one receiver, whose queue holds four times as many
WINDOW_BYTES = 1 << 20  # size of their bodies
DELETE_AFTER_NS = 20 * MILLISECOND  # acknowledged messages are deleted in batches; an earlier crash only repeats them
RESEND_S = 3.0  # between repeats of a relayed message that has no receipt (guess)
SWEEP_S = 1.0  # between searches for expired messages


class GoneReason(Protocol):
    """Returns why a member will never return under its id, or "" if it may.

    A member without a data directory gets a grace period after it fails, unless it ``is_replaced``.
    """

    def __call__(self, node: NodeId, *, is_replaced: bool = False) -> str: ...


class Mailbox:
    """The unacknowledged messages to one receiver."""

    __slots__ = ("bytes_sent", "delete_below", "messages", "not_before", "refusals", "round", "rounds", "sent", "timer")

    def __init__(self, rounds: Iterator[int]) -> None:
        self.messages: deque[DurableMessage] = deque()  # the oldest first
        # All mailboxes share this counter. A new mailbox thus never repeats a round that the receiver has refused.
        self.rounds = rounds
        self.round = next(rounds)
        self.sent = 0  # how many of the messages are in flight in this round
        self.bytes_sent = 0
        self.refusals = 0  # consecutive ones, for the back-off
        self.not_before = 0  # when the back-off ends
        self.timer: Timer | None = None  # for ``not_before``
        self.delete_below = 0  # the messages below this position wait to be deleted from disk

    def restart(self) -> None:
        """Start a new round from the first message."""
        self.sent = 0
        self.bytes_sent = 0
        self.round = next(self.rounds)


class Outbox:
    """The durable messages that this node sends, in one mailbox for each receiver."""

    def __init__(
        self, env: Env, storage: Storage, journal: Journal, config: MessagingConfig, *,
        out: Outgoing, is_present: Callable[[NodeId], bool], why_gone: GoneReason,
        called: Callable[[str], list[NodeId]], dead: DeadLetterQueue, drop: Drops,
    ) -> None:  # fmt: skip
        self._out = out
        self._env = env
        self._storage = storage
        self._journal = journal
        self._config = config
        self._is_present = is_present
        self._why_gone = why_gone
        self._members_named = called  # returns the online members that have the given name
        self.dead = dead
        self._drop = drop
        self._rng = env.rng("outbox")
        self._life = env.entropy(LIFE_BYTES)
        self._clock_steps = ClockSteps(env.now() // MILLISECOND, uptime_ms(env), ClockHistory())
        self._number = 0  # of the last message in this life
        self.handled = 0  # the messages that their receivers have acknowledged
        self._position = 0  # the highest one in use
        # One receiver may hold half of the total, which makes ``outbox_bytes_max`` its limit.
        self._shares = Shares(2 * config.outbox_bytes_max, config.outbox_bytes_max // 64)
        self._boxes: dict[NodeId, Mailbox] = {}
        self._rounds = count()
        self._linked: dict[NodeId, None] = {}
        self._delete_timer: Timer | None = None
        self._sweep_timer: Timer | None = None
        self._resend_timer: Timer | None = None
        self._is_closed = False
        self.handles: Handled = {Receipt: self._on_receipt}

    @property
    def accepted(self) -> int:
        """How many messages were stored for sending since the start."""
        return self._number

    def fill(self) -> tuple[int, int]:
        """The most bytes that wait for one receiver, and their limit."""
        return self._shares.fill()

    def load(self) -> None:
        """Load the messages and the dead letters from disk. Raises ``StorageFault``."""
        for _, raw in self._storage.scan(OUTBOX, b""):
            message = decode_message(raw)
            self._shares.take(NodeId(message.to), message.size)
            self._enqueue(message)
        if self._boxes:
            self._resend_later()
        self._position = max(self._position, self.dead.load())

    def _enqueue(self, message: DurableMessage) -> None:
        to = NodeId(message.to)
        box = self._boxes.get(to)
        if box is None:
            box = self._boxes[to] = Mailbox(self._rounds)
        box.messages.append(message)
        self._position = max(self._position, message.position)
        if message.expires and self._sweep_timer is None and not self._is_closed:
            self._sweep_later()

    # -- the application's side --------------------------------------------------------------------------------------

    async def put(self, to: NodeId, body: bytes, about: bytes, ttl_s: float | None, name: str) -> str:
        """Store a message for ``to``, which was addressed as ``name``. Return its id once it is on disk.

        After ``MemberGone``, ``OutboxFull`` or ``StorageFailed``, nothing is stored.
        """
        now = self._now_ms()
        expires = 0 if ttl_s is None else now + max(1, int(ttl_s * 1000))
        kind = LocalMessage if to == self._out.me else DurableMessage
        message = kind(bytes(to), b"", 0, 0, body, now, expires=expires, about=about, name=name)
        if isinstance(message, LocalMessage):
            message.variables = unobserved_context()
        return await self._store(message, [])

    def variables_of(self, post: Post) -> Context | None:
        """Return the context of the caller of a message to this node itself, unless it was sent before the start."""
        box = self._boxes.get(self._out.me)
        for message in box.messages if box else ():
            if message.number == post.number and message.life == post.life:
                return message.variables if isinstance(message, LocalMessage) else None
        return None

    async def _store(self, message: DurableMessage, deletes: list[KeyRange]) -> str:
        """Append a new message in one commit with ``deletes``, and wait for that commit."""
        to = NodeId(message.to)
        if reason := self._why_gone(to):
            raise MemberGone(message.name or to.short, reason)
        if not self._shares.has_space(to, message.size):
            raise OutboxFull(self._shares.of(to), self._shares.share(to), to)
        stored: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def saved() -> None:
            resolve_if_pending(stored)

        def lost(fault: StorageFault) -> None:
            self._shares.take(to, -message.size)
            settle_if_pending(stored, StorageFailed(f"the message was not stored: {fault}"))

        self._append([message], deletes, saved, lost)
        await stored
        return message.id

    def _append(
        self, messages: list[DurableMessage], deletes: list[KeyRange], saved: Callable[[], None] = nothing,
        lost: Callable[[StorageFault], None] | None = None,
    ) -> None:  # fmt: skip
        """Number ``messages``, commit them, and send them once they are on disk."""
        for message in messages:
            self._number += 1
            self._position += 1
            message.life = self._life
            message.number = self._number
            message.position = self._position
            # Count it before the commit, or concurrent senders could all pass the check of the limit.
            self._shares.take(NodeId(message.to), message.size)

        def enqueue() -> None:
            for message in messages:  # the journal reports commits in order, so each mailbox stays sorted
                self._enqueue(message)
            receivers = dict.fromkeys(NodeId(message.to) for message in messages)
            for to in receivers:
                self._pump(to)
            saved()
            if any(self._why_gone(to) for to in receivers):
                self.look()  # a receiver has left during the commit

        puts = [(OUTBOX, message.key, message.encode()) for message in messages]
        self._journal.append(puts, deletes, saved=enqueue, lost=lost)

    def pending(self, to: NodeId | None) -> list[PendingLetter]:
        """Return the messages that wait for ``to``, or for all receivers with None. Each one's oldest comes first."""
        return [
            PendingLetter(message.id, peer, decode_body(message.body), message.tries, message.made)
            for peer, box in self._boxes.items()
            if to in (None, peer)
            for message in box.messages
        ]

    def counts(self) -> dict[NodeId, int]:
        """Return the number of unacknowledged messages for each receiver that has any."""
        return {peer: len(box.messages) for peer, box in self._boxes.items() if box.messages}

    def is_taking(self, peer: NodeId) -> bool:
        """Whether a receiver in ``counts`` is online, and does not keep refusing its messages."""
        return self._is_present(peer) and self._boxes[peer].refusals < self._config.tries_max

    def discard(self, to: NodeId) -> int:
        """Delete the messages for ``to``, and return their number. Those in flight may still be handled."""
        box = self._boxes.get(to)
        if box is None or not box.messages:
            return 0
        messages = self._empty(to, box)
        self._journal.append([], [(OUTBOX, messages[0].key, messages[-1].key + b"\0")], saved=nothing)
        self._drop(DropReason.DISCARDED, len(messages))
        return len(messages)

    def _empty(self, peer: NodeId, box: Mailbox, kept: Iterable[DurableMessage] = ()) -> list[DurableMessage]:
        """Remove all messages except ``kept`` from a mailbox, in memory only, and return them."""
        remaining = deque(kept)
        positions = {message.position for message in remaining}
        taken = [message for message in box.messages if message.position not in positions]
        box.messages = remaining
        box.restart()
        self._shares.take(peer, -sum(message.size for message in taken))
        self._drop_if_empty(peer, box)
        return taken

    async def redeliver(self, message_id: str, to: NodeId | None, name: str) -> str:
        """Send a dead letter as a new message, and return the new id. ``to`` and ``name`` may change its receiver.

        Raises ``NoSuchLetter``. After ``MemberGone``, ``OutboxFull`` or ``StorageFailed``, it remains a dead letter.
        """
        dead = self.dead.take(message_id)
        if dead is None:
            raise NoSuchLetter(message_id)
        if to is None:
            to = self._successor(NodeId(dead.to), dead.name) or NodeId(dead.to)
            name = dead.name
        now = self._env.now() // MILLISECOND
        again = DurableMessage(bytes(to), b"", 0, 0, dead.body, now, about=dead.about, name=name)
        try:
            return await self._store(again, [dead_range(dead)])
        except MemberGone, OutboxFull, StorageFailed:
            self.dead.keep(dead)
            raise

    # -- receivers that will not return ------------------------------------------------------------------------------

    def look(self) -> None:
        """Check the mailboxes of absent receivers. Call this when the membership has changed."""
        for peer, box in list(self._boxes.items()):
            if not self._is_closed and box.messages and not self._is_present(peer):
                self._readdress(peer, box)

    def _readdress(self, peer: NodeId, box: Mailbox) -> None:
        """Pass messages that were sent to a name to its new holder. Give up the others if ``peer`` will not return."""
        successors = {}
        for name in dict.fromkeys(message.name for message in box.messages):
            successor = self._successor(peer, name)
            if successor is not None:
                successors[name] = bytes(successor)
        reason = self._why_gone(peer)
        if not reason and not successors:
            return
        kept = [] if reason else [message for message in box.messages if message.name not in successors]
        taken = self._empty(peer, box, kept)
        moved = [message for message in taken if message.name in successors]
        if moved:
            copies = [msgspec.structs.replace(message, to=successors[message.name], tries=0) for message in moved]
            # One commit adds the copies and deletes the originals, so a crash neither loses nor doubles a message.
            self._append(copies, [message.key_range for message in moved])
        self.dead.add([message for message in taken if message.name not in successors], reason)

    def _successor(self, gone: NodeId, name: str) -> NodeId | None:
        """Return the one member that has taken over ``name`` from ``gone``, if there is one.

        A node without a data directory keeps its name across a restart, but not its id.
        """
        if not name or not self._why_gone(gone, is_replaced=True):
            return None
        members = self._members_named(name)
        return members[0] if len(members) == 1 and members[0] != gone else None

    # -- the link's side ---------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """Start a new round at once, because there is a new link to ``peer``."""
        self._linked[peer] = None
        if box := self._boxes.get(peer):
            box.not_before = 0
            box.restart()
            self._pump(peer)

    def peers(self) -> list[NodeId]:
        """The members whose receipts are outstanding."""
        return [peer for peer, box in self._boxes.items() if box.sent]

    def lost(self, peer: NodeId) -> None:
        """Start a new round, because the link to ``peer`` has closed and the messages in flight may be lost."""
        self._linked.pop(peer, None)
        if box := self._boxes.get(peer):
            box.restart()
            self._pump(peer)

    def writable(self, peer: NodeId) -> None:
        """Continue sending, because the lane to ``peer`` has space again."""
        self._pump(peer)

    def _on_receipt(self, peer: NodeId, receipt: Receipt) -> None:
        """A receipt either acknowledges all messages of a life up to its number, or refuses that one message."""
        box = self._boxes.get(peer)
        if box is None or self._is_closed:
            return
        if not receipt.error:
            box.refusals = 0
            while box.messages:
                first = box.messages[0]
                if first.life != receipt.life or first.number > receipt.number:
                    break
                self._remove_first(box)
                self.handled += 1
        elif box.messages and box.sent:
            if receipt.run != box.round:
                return  # it refuses an earlier round
            self._refused(peer, box, box.messages[0], receipt)
        self._drop_if_empty(peer, box)
        self._pump(peer)

    def _refused(self, peer: NodeId, box: Mailbox, message: DurableMessage, receipt: Receipt) -> None:
        """Restart the mailbox after a back-off. Its first ``message`` becomes a dead letter if it has no tries left."""
        box.restart()
        is_meant = (message.life, message.number) == (receipt.life, receipt.number)
        # A receiver that is busy or has no handler yet shows no fault of the message, so that does not count as a try.
        if is_meant and receipt.error not in (NO_HANDLER, BUSY):
            message.tries += 1
            if message.tries >= self._config.tries_max:
                box.refusals = 0
                self._remove_first(box)
                self.dead.add([message], receipt.words or receipt.error)
                return
            self._journal.append([(OUTBOX, message.key, message.encode())], saved=nothing)
        box.refusals += 1
        pause_s = pause_after(box.refusals, self._config.retry_min_s, self._config.retry_max_s, self._rng, FULL_JITTER)
        box.not_before = self._env.mono() + int(pause_s * SECOND)
        if box.timer is not None:
            box.timer.cancel()
        box.timer = self._env.call_at(box.not_before, partial(self._pump, peer))

    # -- sending, deleting and expiry --------------------------------------------------------------------------------

    def _pump(self, peer: NodeId) -> None:
        """Send messages to ``peer`` until the window or the lane is full."""
        box = self._boxes.get(peer)
        if box is None or self._is_closed or self._env.mono() < box.not_before:
            return
        if peer not in self._linked:
            self._pump_relayed(peer, box)
            return
        while box.sent < min(len(box.messages), WINDOW_MESSAGES) and box.bytes_sent < WINDOW_BYTES:
            message = box.messages[box.sent]
            if not self._out.try_send(peer, Post(message.life, message.number, box.round, message.body, message.about)):
                return  # ``writable`` or ``linked`` calls this again
            box.sent += 1
            box.bytes_sent += len(message.body)

    def _pump_relayed(self, peer: NodeId, box: Mailbox) -> None:
        """Send one message at a time, and repeat it on a timer, because relays may lose or reorder messages."""
        if not box.messages:
            return
        if not box.sent and self._is_present(peer):
            soon = self._out.link_soon(peer)
            if soon is not None:
                soon.add_done_callback(lambda _: self._pump(peer))
                return
            message = box.messages[0]
            if self._out.try_send(peer, Post(message.life, message.number, box.round, message.body, message.about)):
                box.sent = 1
                box.bytes_sent = len(message.body)
        if self._resend_timer is None:
            self._resend_later()

    def _resend_later(self) -> None:
        self._resend_timer = self._env.call_at(self._env.mono() + int(RESEND_S * SECOND), UpkeepCall(self._resend))

    def _resend(self) -> None:
        """Start a new round for each receiver without a link."""
        self._resend_timer = None
        for peer, box in list(self._boxes.items()):
            if peer not in self._linked:
                box.restart()
                self._pump(peer)

    def _remove_first(self, box: Mailbox) -> None:
        """Remove the first message from memory, and schedule its deletion from disk."""
        message = box.messages.popleft()
        self._shares.take(NodeId(message.to), -message.size)
        if box.sent:
            box.sent -= 1
            box.bytes_sent -= len(message.body)
        box.delete_below = message.position + 1
        if self._delete_timer is None and not self._is_closed:
            self._delete_timer = self._env.call_at(self._env.mono() + DELETE_AFTER_NS, self._delete_acknowledged)

    def _delete_acknowledged(self) -> None:
        self._delete_timer = None
        deletes = []
        for peer, box in list(self._boxes.items()):
            if box.delete_below:
                deletes.append((OUTBOX, peer + number_bytes(0), peer + number_bytes(box.delete_below)))
                box.delete_below = 0
            self._drop_if_empty(peer, box)
        self._journal.append([], deletes, saved=nothing)

    def _drop_if_empty(self, peer: NodeId, box: Mailbox) -> None:
        """Drop ``box`` if it is empty, both in memory and on disk."""
        if not box.messages and not box.delete_below:
            if box.timer is not None:
                box.timer.cancel()
            self._boxes.pop(peer, None)

    def _sweep_later(self) -> None:
        sweep = UpkeepCall(self._sweep).until(self._next_expiry_s)
        self._sweep_timer = self._env.call_at(self._env.mono() + int(SWEEP_S * SECOND), sweep)

    def _next_expiry_s(self) -> float:
        messages = (message for box in self._boxes.values() for message in box.messages if message.expires)
        ends_ms = (message.expires + self._clock_steps.shift_ms(message.made) for message in messages)
        return (min(ends_ms, default=inf) - self._now_ms()) / 1000

    def _now_ms(self) -> int:
        now_ms = self._env.now() // MILLISECOND
        self._clock_steps.observe(now_ms, uptime_ms(self._env))
        return now_ms

    def _sweep(self) -> None:
        """Make dead letters of the expired ones. Those in flight stay, because their handler may be running."""
        self._sweep_timer = None
        now = self._now_ms()

        def has_expired(message: DurableMessage) -> bool:
            return 0 < message.expires <= now - self._clock_steps.shift_ms(message.made)

        may_expire_later = False
        for peer, box in list(self._boxes.items()):
            messages = list(box.messages)
            in_flight = messages[: box.sent]
            waiting = messages[box.sent :]
            expired = [message for message in waiting if has_expired(message)]
            if expired:
                self._shares.take(peer, -sum(message.size for message in expired))
                box.messages = deque(in_flight)
                box.messages.extend(message for message in waiting if not has_expired(message))
                self.dead.add(expired, "expired")
            may_expire_later |= any(message.expires for message in box.messages)
            self._drop_if_empty(peer, box)
        if may_expire_later and not self._is_closed:
            self._sweep_later()

    def close(self) -> None:
        """Stop sending. Unacknowledged messages stay on disk."""
        self._is_closed = True
        timers = [self._delete_timer, self._sweep_timer, self._resend_timer]
        timers += [box.timer for box in self._boxes.values()]
        for timer in timers:
            if timer is not None:
                timer.cancel()
        if self._delete_timer is not None:
            self._delete_acknowledged()
