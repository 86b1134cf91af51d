"""Sends durable messages: stores them on disk, and repeats them until they are handled or expire.

Full jitter between attempts (Brooker 2015, "Exponential backoff and jitter"); one receiver's letters go strictly in
their order, so a letter that its handler refuses holds up those behind it until it succeeded or died.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from math import inf
from typing import Protocol

import msgspec

from mesh.base.clock_steps import ClockSteps, History
from mesh.base.dispatch import Handled
from mesh.base.errors import MemberGone, NoSuchLetter, OutboxFull, StorageFailed
from mesh.base.messages import Post, Receipt
from mesh.base.uptime import uptime_ms
from mesh.messaging.config import MessagingConfig
from mesh.messaging.content.drops import Drops
from mesh.messaging.content.failures import BUSY, NO_HANDLER
from mesh.messaging.content.shares import Shares
from mesh.messaging.durable.dead_letters import DeadLetters, cut_of
from mesh.messaging.durable.mailbox import Mailbox
from mesh.messaging.durable.message import LIFE_BYTES, OUTBOX, Letter, PendingLetter, decode_letter, number_bytes, shown
from mesh.messaging.routing.outgoing import Outgoing
from mesh.protocol.reasons import DropReason
from mesh.state.disk.journal import Journal, nothing
from mesh.transport.backoff import FULL_JITTER, pause_after
from mesh.transport.base import MILLISECOND, SECOND, Cut, Env, Storage, StorageFault, Timer
from mesh.transport.identity import NodeId
from mesh.transport.upkeep import UpkeepCall

WINDOW_LETTERS, WINDOW_BYTES = 256, 1 << 20  # on their way to one receiver, which takes four times as many
CUT_AFTER_NS = 20 * MILLISECOND  # acknowledged letters leave the disk together; until then a crash only repeats them
LOOK_S = 3.0  # how long a letter that goes over others may be unanswered before it goes again (guess)
SWEEP_S = 1.0  # how often letters with a time to live are looked at


class Fate(Protocol):
    """Why a member does not come back under its id; empty: it may. One that keeps nothing on disk is waited for a while
    after it fell, unless it ``is_replaced``."""

    def __call__(self, node: NodeId, *, is_replaced: bool = False) -> str: ...


class Outbox:
    """Durable messages of this node to others. ``called`` finds the members that are present under a name."""

    def __init__(
        self, env: Env, storage: Storage, journal: Journal, config: MessagingConfig, *,
        out: Outgoing, is_present: Callable[[NodeId], bool], why_gone: Fate,
        called: Callable[[str], list[NodeId]], dead: DeadLetters, drop: Drops,
    ) -> None:  # fmt: skip
        self._out = out
        self._env, self._storage, self._journal, self._config = env, storage, journal, config
        self._is_present, self._why_gone, self._called = is_present, why_gone, called
        self.dead, self._drop = dead, drop
        self._rng = env.rng("outbox")
        self._life = env.entropy(LIFE_BYTES)
        self._clock_steps = ClockSteps(env.now() // MILLISECOND, uptime_ms(env), History())
        self._number = self._position = 0
        self._shares = Shares(2 * config.outbox_bytes_max, config.outbox_bytes_max // 64)
        self._boxes: dict[NodeId, Mailbox] = {}
        self._runs = count()
        self._linked: dict[NodeId, None] = {}
        self._cutting: Timer | None = None
        self._sweeping: Timer | None = None
        self._looking: Timer | None = None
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
        """Take up what the disk holds. Raises ``StorageFault``."""
        for _, raw in self._storage.scan(OUTBOX, b""):
            letter = decode_letter(raw)
            self._shares.take(NodeId(letter.to), letter.size)
            self._enqueue(letter)
        if self._boxes:
            self._looking = self._env.call_at(self._env.mono() + int(LOOK_S * SECOND), UpkeepCall(self._look))
        self._position = max(self._position, self.dead.load())

    def _enqueue(self, letter: Letter) -> None:
        to = NodeId(letter.to)
        if (box := self._boxes.get(to)) is None:
            box = self._boxes[to] = Mailbox(self._runs)
        box.letters.append(letter)
        self._position = max(self._position, letter.position)
        if letter.expires and self._sweeping is None and not self._is_closed:
            self._sweep_later()

    # -- the application's side --------------------------------------------------------------------------------------

    async def put(self, to: NodeId, body: bytes, about: bytes, ttl_s: float | None, name: str) -> str:
        """Keep ``body`` for ``to``, which was called ``name``; returns its id once it is durable here. Raises
        ``MemberGone``, ``OutboxFull`` and ``StorageFailed``: it was not taken."""
        now = self._now_ms()
        expires = 0 if ttl_s is None else now + max(1, int(ttl_s * 1000))
        return await self._store(Letter(bytes(to), b"", 0, 0, body, now, expires=expires, about=about, name=name), [])

    async def _store(self, letter: Letter, cuts: list[Cut]) -> str:
        """Keep a new letter behind all others, in one commit with ``cuts``."""
        to = NodeId(letter.to)
        if reason := self._why_gone(to):
            raise MemberGone(letter.name or to.short, reason)
        if not self._shares.has_room(to, letter.size):
            raise OutboxFull(self._shares.of(to), self._shares.share(to), to)
        stored: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def saved() -> None:
            if not stored.done():
                stored.set_result(None)

        def lost(fault: StorageFault) -> None:
            self._shares.take(to, -letter.size)
            if not stored.done():
                stored.set_exception(StorageFailed(f"the message was not taken: {fault}"))

        self._append([letter], cuts, saved, lost)
        await stored
        return letter.id

    def _append(
        self, letters: list[Letter], cuts: list[Cut], saved: Callable[[], None] = nothing,
        lost: Callable[[StorageFault], None] | None = None,
    ) -> None:  # fmt: skip
        """Give these numbers behind all others, and send them once they are on disk."""
        for letter in letters:
            self._number += 1
            self._position += 1
            letter.life, letter.number, letter.position = self._life, self._number, self._position
            self._shares.take(NodeId(letter.to), letter.size)  # at once: who sends much at one moment finds the bound

        def enqueue() -> None:
            for letter in letters:  # in the order of their positions, since the journal keeps it
                self._enqueue(letter)
            receivers = dict.fromkeys(NodeId(letter.to) for letter in letters)
            for to in receivers:
                self._pump(to)
            saved()
            if any(self._why_gone(to) for to in receivers):
                self.look()  # it went while this was on its way to the disk

        puts = [(OUTBOX, letter.key, letter.encode()) for letter in letters]
        self._journal.append(puts, cuts, saved=enqueue, lost=lost)

    def pending(self, to: NodeId | None) -> list[PendingLetter]:
        """What waits for one receiver, or for each, the oldest first."""
        return [
            PendingLetter(each.id, peer, shown(each.body), each.tries, each.made)
            for peer, box in self._boxes.items()
            for each in (box.letters if to in (None, peer) else ())
        ]

    def discard(self, to: NodeId) -> int:
        """Forget what waits for ``to``; how many letters that was. What is on its way may still be handled there."""
        box = self._boxes.get(to)
        if box is None or not box.letters:
            return 0
        letters = self._empty(to, box)
        first, last = letters[0], letters[-1]
        self._journal.append([], [(OUTBOX, first.key, last.key + b"\0")], saved=nothing)
        self._drop(DropReason.DISCARDED, len(letters))
        return len(letters)

    def _empty(self, peer: NodeId, box: Mailbox, kept: Iterable[Letter] = ()) -> list[Letter]:
        """Take all letters but those ``kept`` out of a mailbox."""
        remain = deque(kept)
        ids = {each.position for each in remain}
        taken = [each for each in box.letters if each.position not in ids]
        box.letters = remain
        box.restart()
        self._shares.take(peer, -sum(each.size for each in taken))
        self._tidy(peer, box)
        return taken

    async def redeliver(self, letter_id: str, to: NodeId | None, name: str) -> str:
        """Send a dead letter again, as a new one behind all others, or to another receiver that was called ``name``;
        returns the new id. Raises ``NoSuchLetter``, ``MemberGone``, ``OutboxFull`` and ``StorageFailed``: it stays
        dead."""
        dead = self.dead.take(letter_id)
        if dead is None:
            raise NoSuchLetter(letter_id)
        if to is None:
            to, name = self._heir(NodeId(dead.to), dead.name) or NodeId(dead.to), dead.name
        again = Letter(bytes(to), b"", 0, 0, dead.body, self._env.now() // MILLISECOND, about=dead.about, name=name)
        try:
            return await self._store(again, [cut_of(dead)])
        except (MemberGone, OutboxFull, StorageFailed):
            self.dead.keep(dead)
            raise

    # -- receivers that do not come back -----------------------------------------------------------------------------

    def look(self) -> None:
        """Members came or went: nothing waits for one that does not come back. What was sent to its name goes to the
        member that has the name now; all else is dead."""
        for peer, box in list(self._boxes.items()):
            if self._is_closed or not box.letters or self._is_present(peer):
                continue
            names = dict.fromkeys(each.name for each in box.letters)
            heirs = {name: heir for name in names if (heir := self._heir(peer, name)) is not None}
            reason = self._why_gone(peer)
            if not reason and not heirs:
                continue
            taken = self._empty(peer, box, () if reason else [each for each in box.letters if each.name not in heirs])
            if passed := [each for each in taken if each.name in heirs]:
                again = [msgspec.structs.replace(each, to=bytes(heirs[each.name]), tries=0) for each in passed]
                self._append(again, [each.cut for each in passed])
            self.dead.bury([each for each in taken if each.name not in heirs], reason)

    def _heir(self, gone: NodeId, name: str) -> NodeId | None:
        """Who is called ``name`` now that ``gone`` does not come back: one that keeps nothing on disk has another id
        after a restart."""
        if not name or not self._why_gone(gone, is_replaced=True):
            return None
        called = self._called(name)
        return called[0] if len(called) == 1 and called[0] != gone else None

    # -- the link's side ---------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """There is a link to ``peer``: its letters go, from the first."""
        self._linked[peer] = None
        if box := self._boxes.get(peer):
            box.not_before = 0
            box.restart()
            self._pump(peer)

    def peers(self) -> list[NodeId]:
        """The members whose receipts are outstanding."""
        return [peer for peer, box in self._boxes.items() if box.sent]

    def lost(self, peer: NodeId) -> None:
        """It ended. What was on its way may or may not have been handled; it will go again."""
        self._linked.pop(peer, None)
        if box := self._boxes.get(peer):
            box.restart()
            self._pump(peer)

    def writable(self, peer: NodeId) -> None:
        """The lane to ``peer`` has room again."""
        self._pump(peer)

    def _on_receipt(self, peer: NodeId, receipt: Receipt) -> None:
        """``peer`` handled letters up to this one, or its handler refused this one."""
        box = self._boxes.get(peer)
        if box is None or self._is_closed:
            return
        if not receipt.error:
            box.refusals = 0
            while (first := next(iter(box.letters), None)) and first.life == receipt.life:
                if first.number > receipt.number:
                    break
                self._forget(box)
        elif box.letters and box.sent:
            if receipt.run != box.run:
                return  # of an earlier attempt
            self._refused(peer, box, box.letters[0], receipt)
        self._tidy(peer, box)
        self._pump(peer)

    def _refused(self, peer: NodeId, box: Mailbox, letter: Letter, receipt: Receipt) -> None:
        box.restart()
        is_meant = (letter.life, letter.number) == (receipt.life, receipt.number)
        if is_meant and receipt.error not in (NO_HANDLER, BUSY):  # those say nothing of the letter: it is too early
            letter.tries += 1
            if letter.tries >= self._config.tries_max:
                box.refusals = 0
                self._forget(box)
                self.dead.bury([letter], receipt.words or receipt.error)
                return
            self._journal.append([(OUTBOX, letter.key, letter.encode())], saved=nothing)
        box.refusals += 1
        pause_s = pause_after(box.refusals, self._config.retry_min_s, self._config.retry_max_s, self._rng, FULL_JITTER)
        box.not_before = self._env.mono() + int(pause_s * SECOND)
        if box.timer is not None:
            box.timer.cancel()
        box.timer = self._env.call_at(box.not_before, partial(self._pump, peer))

    # -- inside ------------------------------------------------------------------------------------------------------

    def _pump(self, peer: NodeId) -> None:
        box = self._boxes.get(peer)
        if box is None or self._is_closed or self._env.mono() < box.not_before:
            return
        if peer not in self._linked:
            self._pump_over_others(peer, box)
            return
        while box.sent < min(len(box.letters), WINDOW_LETTERS) and box.bytes_sent < WINDOW_BYTES:
            letter = box.letters[box.sent]
            if not self._out.try_send(peer, Post(letter.life, letter.number, box.run, letter.body, letter.about)):
                return  # ``writable`` or ``linked`` goes on
            box.sent += 1
            box.bytes_sent += len(letter.body)

    def _pump_over_others(self, peer: NodeId, box: Mailbox) -> None:
        """Without a link a letter may get lost or overtaken on its way: one at a time, and again when nothing comes."""
        if not box.letters:
            return
        if not box.sent and self._is_present(peer):
            if (soon := self._out.link_soon(peer)) is not None:
                soon.add_done_callback(lambda _: self._pump(peer))
                return
            letter = box.letters[0]
            if self._out.try_send(peer, Post(letter.life, letter.number, box.run, letter.body, letter.about)):
                box.sent, box.bytes_sent = 1, len(letter.body)
        if self._looking is None:
            self._looking = self._env.call_at(self._env.mono() + int(LOOK_S * SECOND), UpkeepCall(self._look))

    def _look(self) -> None:
        """Send again what went over others and was not answered."""
        self._looking = None
        for peer, box in list(self._boxes.items()):
            if peer not in self._linked:
                box.restart()
                self._pump(peer)

    def _forget(self, box: Mailbox) -> None:
        """The first letter is done with."""
        letter = box.letters.popleft()
        self._shares.take(NodeId(letter.to), -letter.size)
        if box.sent:
            box.sent -= 1
            box.bytes_sent -= len(letter.body)
        box.cut = letter.position + 1
        if self._cutting is None and not self._is_closed:
            self._cutting = self._env.call_at(self._env.mono() + CUT_AFTER_NS, self._cut)

    def _cut(self) -> None:
        self._cutting = None
        cuts = []
        for peer, box in list(self._boxes.items()):
            if box.cut:
                cuts.append((OUTBOX, peer + number_bytes(0), peer + number_bytes(box.cut)))
                box.cut = 0
            self._tidy(peer, box)
        self._journal.append([], cuts, saved=nothing)

    def _tidy(self, peer: NodeId, box: Mailbox) -> None:
        """A mailbox that is empty, here and on disk, need not be remembered."""
        if not box.letters and not box.cut:
            if box.timer is not None:
                box.timer.cancel()
            self._boxes.pop(peer, None)

    def _sweep_later(self) -> None:
        sweep = UpkeepCall(self._sweep).until(self._next_expiry_s)
        self._sweeping = self._env.call_at(self._env.mono() + int(SWEEP_S * SECOND), sweep)

    def _next_expiry_s(self) -> float:
        letters = (letter for box in self._boxes.values() for letter in box.letters if letter.expires)
        ends_ms = (letter.expires + self._clock_steps.shift_ms(letter.made) for letter in letters)
        return (min(ends_ms, default=inf) - self._now_ms()) / 1000

    def _now_ms(self) -> int:
        now_ms = self._env.now() // MILLISECOND
        self._clock_steps.observe(now_ms, uptime_ms(self._env))
        return now_ms

    def _sweep(self) -> None:
        """Give up what expired, but for what is on its way: that may be handled this very moment."""
        self._sweeping = None
        now = self._now_ms()

        def has_expired(letter: Letter) -> bool:
            return 0 < letter.expires <= now - self._clock_steps.shift_ms(letter.made)

        mortal = False
        for peer, box in list(self._boxes.items()):
            on_way, waiting = list(box.letters)[: box.sent], list(box.letters)[box.sent :]
            expired = [letter for letter in waiting if has_expired(letter)]
            if expired:
                self._shares.take(peer, -sum(each.size for each in expired))
                box.letters = deque([*on_way, *(letter for letter in waiting if not has_expired(letter))])
                self.dead.bury(expired, "expired")
            mortal |= any(each.expires for each in box.letters)
            self._tidy(peer, box)
        if mortal and not self._is_closed:
            self._sweep_later()

    def close(self) -> None:
        """Send nothing more; the letters stay on disk."""
        self._is_closed = True
        timers = [self._cutting, self._sweeping, self._looking, *(box.timer for box in self._boxes.values())]
        for timer in timers:
            if timer is not None:
                timer.cancel()
        if self._cutting is not None:
            self._cut()
