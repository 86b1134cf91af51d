"""Breakages of messages: each promise of ``docs/guides/messages.md`` is broken once, and a scenario notices."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from gossamer.mesh.messaging.calls.answers import AnswerStore
from gossamer.mesh.messaging.calls.handlers import Handlers
from gossamer.mesh.messaging.calls.idempotency import IdempotencyTable
from gossamer.mesh.messaging.durable.dead_letters import DeadLetterQueue
from gossamer.mesh.messaging.durable.inbox import Inbox
from gossamer.mesh.messaging.durable.outbox import Outbox
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.state.disk.other_records import Batch
from gossamer.transport.base import MILLISECOND, Lane
from gossamer.transport.identity import NodeId
from tests.sim.mutants.mutant import mutant

# -- durable -----------------------------------------------------------------------------------------------------------


@mutant("letters", 3)
def window_not_kept() -> Iterator[None]:
    """What was handled is remembered in memory only."""
    with patch.object(Inbox, "load", lambda self: None):
        yield


@mutant("letters", 5)
def receipt_before_the_handler() -> Iterator[None]:
    """A message is acknowledged when it comes, not when it is handled."""
    on_post = Inbox._on_post

    def at_once(self: Any, peer: Any, post: Any) -> None:
        on_post(self, peer, post)
        sender = self._senders[peer]
        sender.saved[post.life] = max(post.number, sender.saved.get(post.life, 0))
        self._queue_receipt(peer, sender, post.life)

    with patch.object(Inbox, "_on_post", at_once):
        yield


@mutant("letters", 5)
def receipt_before_the_disk() -> Iterator[None]:
    """A message is acknowledged when it is handled, not when the disk knows."""
    keep = Inbox._commit_handled

    def early(self: Any, peer: Any, sender: Any, post: Any) -> None:
        keep(self, peer, sender, post)
        self._on_saved(peer, sender, post.life, post.number)

    with patch.object(Inbox, "_commit_handled", early):
        yield


@mutant("letters", 5)
def promised_before_the_disk() -> Iterator[None]:
    """A durable send returns while the commit is under way."""
    store = Outbox._store

    async def early(self: Any, *message: Any) -> str:
        self._env.spawn(store(self, *message), "store")
        return ""

    with patch.object(Outbox, "_store", early):
        yield


@mutant("letters", 3)
def newest_letter_first() -> Iterator[None]:
    """Messages to one receiver leave in the wrong order."""
    enqueue = Outbox._enqueue

    def in_front(self: Any, message: Any) -> None:
        enqueue(self, message)
        box = self._boxes[NodeId(message.to)]
        if len(box.messages) > box.sent + 1:
            box.messages.insert(box.sent, box.messages.pop())

    with patch.object(Outbox, "_enqueue", in_front):
        yield


@mutant("letters", 10)
def letter_skipped_after_a_failure() -> Iterator[None]:
    """What was on its way when a link ended counts as sent."""

    def go_on(self: Any, peer: Any) -> None:
        self._linked[peer] = None
        if box := self._boxes.get(peer):
            box.not_before = 0
            self._pump(peer)

    with patch.object(Outbox, "linked", go_on), patch.object(Outbox, "lost", lambda self, peer: None):
        yield


@mutant("away", 1)
def time_to_live_ignored() -> Iterator[None]:
    """Nobody looks whether a message's time is up."""
    with patch.object(Outbox, "_sweep", lambda self: None):
        yield


@mutant("away", 1)
def expired_in_silence() -> Iterator[None]:
    """An expired message is dropped without a report."""

    def forget(self: Any, messages: Any, reason: str) -> None:
        self._journal.append([], [each.key_range for each in messages], saved=lambda: None)

    with patch.object(DeadLetterQueue, "add", forget):
        yield


@mutant("away", 1)
def outbox_in_memory() -> Iterator[None]:
    """A node that starts again does not look what it still has to send."""
    with patch.object(Outbox, "load", lambda self: None):
        yield


# -- asked and told ----------------------------------------------------------------------------------------------------


@mutant("calls", 3)
def asked_again_on_a_new_link() -> Iterator[None]:
    """A request that got no answer before its link ended is asked once more."""
    send, linked = Outgoing.send_linked, Outbox.linked
    asked: dict[Any, dict[NodeId, list[Any]]] = {}

    async def remember(self: Any, peer: Any, message: Any, *how: Any) -> None:
        asked.setdefault(self, {}).setdefault(peer, []).append(message)
        await send(self, peer, message, *how)

    def again(self: Any, peer: Any) -> None:
        for message in asked.get(self._out, {}).pop(peer, ())[-3:]:
            self._out.try_send(peer, message)
        linked(self, peer)

    with patch.object(Outgoing, "send_linked", remember), patch.object(Outbox, "linked", again):
        yield


@mutant("calls", 3)
def busy_after_all() -> Iterator[None]:
    """A request is refused as "busy, nothing ran" when its handler was slow."""
    ask = Handlers._run_request

    async def late(self: Any, peer: Any, message: Any, handler: Any, context: Any) -> Any:
        began = self._env.mono()
        reply = await ask(self, peer, message, handler, context)
        if reply is not None and self._env.mono() - began > 150 * MILLISECOND:
            return type(reply)(reply.number, "busy", b"\xc0")
        return reply

    with patch.object(Handlers, "_run_request", late):
        yield


@mutant("calls", 2)
def keys_forgotten() -> Iterator[None]:
    """A request under a key runs its handler each time it comes."""
    with (
        patch.object(IdempotencyTable, "answer", lambda self, slot, now: None),
        patch.object(IdempotencyTable, "is_under_way", lambda self, slot: False),
        patch.object(Handlers, "_answer_once", _answers_each),
    ):
        yield


async def _answers_each(
    self: Any, peer: Any, message: Any, handler: Any, context: Any, slot: Any, capacity: Any
) -> None:
    reply = await self._run_request(peer, message, handler, context, capacity)
    if reply is not None:
        await self._reply(peer, reply, capacity)


# -- keys over restarts ------------------------------------------------------------------------------------------------


@mutant("keys", 3)
def answers_not_taken_up() -> Iterator[None]:
    """What was answered under a key is remembered in memory only."""
    with patch.object(AnswerStore, "load", lambda self: None):
        yield


@mutant("keys", 24, first=16)
def answered_before_the_disk() -> Iterator[None]:
    """An answer under a key leaves while its commit is under way."""
    keep = AnswerStore.keep

    def early(self: Any, slot: Any, body: bytes, done: Any) -> None:
        keep(self, slot, body, lambda fault: None)
        done(None)

    with patch.object(AnswerStore, "keep", early):
        yield


@mutant("keys", 12, first=1)
def answers_in_a_commit_of_their_own() -> Iterator[None]:
    """What a handler wrote to a space is on disk before its answer is."""

    def alone(self: Any, puts: Any, deletes: Any, saved: Any, lost: Any) -> None:
        self._seal_all()
        self._journal.append(puts, [("answers", b"", b"")], saved=saved, lost=lost)  # a delete begins a new commit

    with patch.object(Batch, "add", alone):
        yield


@mutant("keys", 12, first=4)
def remembered_when_it_begins() -> Iterator[None]:
    """A key is answered, as far as the disk knows, from when its handler begins."""
    begin = IdempotencyTable.begin

    def early(self: Any, slot: Any, scope: Any) -> None:
        begin(self, slot, scope)
        self.answers.keep(slot, b"\xc0", lambda fault: None)

    def init(self: Any, *given: Any) -> None:
        made(self, *given)
        self.once.answers = self

    made = AnswerStore.__init__
    with patch.object(IdempotencyTable, "begin", early), patch.object(AnswerStore, "__init__", init):
        yield


@mutant("narrow", 100, first=34)
def said_once_only() -> Iterator[None]:
    """Credit, acknowledgements and ends of streams that find no room are gone."""
    with patch.object(Outgoing, "send_soon", lambda self, peer, message: self.try_send(peer, message, Lane.DIRECT)):
        yield


@mutant("calls", 3)
def a_message_is_sent_both_ways() -> Iterator[None]:
    """What goes to a neighbour goes over others too, to be sure."""
    send = Outgoing.try_send

    def twice(self: Any, peer: Any, message: Any, *how: Any) -> bool:
        self.relay.send(peer, message)
        return send(self, peer, message, *how)

    with patch.object(Outgoing, "try_send", twice):
        yield
