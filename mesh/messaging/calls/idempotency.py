"""Idempotency keys: the handler runs once, however often a request or message is repeated under the same key.

A repeat gets the first answer: at once if it is known, or else when the running handler ends. A handler with a key runs
to its end even if the caller has given up, so that a repeat after a timeout finds the answer. A failure is not
remembered, so a repeat tries again. Each sender has its own keys, and cannot get the answers of another.

The exception is a ``KeyScope``: a task or a client that has moved to another node finds the answer that it asked for
through the former one. That answer still counts for the limits of the node that sent the first request.

A task may repeat its call after an outage or at a retry, so its answers are kept for days. They have limits of their
own: other answers must not evict them, and they would fill shared limits for good.

Answers are numbered in order and keep their numbers, under which ``answers.py`` stores them on disk.
"""

from typing import NamedTuple, TypeAlias

from gossamer.mesh.messaging.content.metadata import KeyScope
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId

# Beyond any of these limits, the oldest answers are forgotten. They apply to each window separately.
ANSWERS_MAX = 4096
BYTES_MAX = 8 << 20
WINDOW_NS = 600 * SECOND
TASK_WINDOW_NS = 7 * 86_400 * SECOND  # as long as a finished task is kept by default
SHARE = 2  # one sender may use half of the answers and bytes; beyond that, it evicts only its own
EXTRA = 512  # bytes of memory that an answer costs beside its body
ASKERS_MAX = 64  # requests that wait under one key; a further one is answered "busy"

Slot: TypeAlias = tuple[NodeId, str, str]  # sender, handler ("" for messages), key
type Asker = tuple[NodeId, int]  # a peer and the number of its request


def window_ns(scope: KeyScope | None) -> int:
    """Return how long the answer to a key of ``scope`` is kept."""
    return TASK_WINDOW_NS if scope is not None and scope.is_task else WINDOW_NS


class _Answer(NamedTuple):
    number: int
    window: int
    until: int
    body: bytes

    @property
    def size(self) -> int:
        return len(self.body) + EXTRA


class _AnswerQueue:
    """Answers in the order of their creation, and their total size."""

    __slots__ = ("bytes", "slots")

    def __init__(self) -> None:
        self.slots: dict[Slot, _Answer] = {}
        self.bytes = 0

    def add(self, slot: Slot, answer: _Answer) -> None:
        self.slots[slot] = answer
        self.bytes += answer.size

    def take(self, slot: Slot) -> None:
        self.bytes -= self.slots.pop(slot).size

    def excess(self, share: int) -> Slot | None:
        """Return the oldest slot if these answers exceed ``1 / share`` of a limit."""
        if len(self.slots) * share <= ANSWERS_MAX and self.bytes * share <= BYTES_MAX:
            return None
        return next(iter(self.slots))


class IdempotencyTable:
    """The idempotency keys of one node, each either under way or answered. Times are monotonic nanoseconds."""

    def __init__(self) -> None:
        self._waiting: dict[Slot, list[Asker]] = {}  # the keys under way, and the requests that wait for them
        self._answers: dict[Slot, _Answer] = {}
        self._all = {WINDOW_NS: _AnswerQueue(), TASK_WINDOW_NS: _AnswerQueue()}  # the same answers, by window
        self._of: dict[tuple[int, NodeId], _AnswerQueue] = {}  # and by window and sender
        self._scopes: dict[Slot, KeyScope] = {}  # of the keys that are under way or answered
        self._senders: dict[tuple[KeyScope, str, str], NodeId] = {}  # the reverse, by scope, handler and key
        self._number = 0  # sequence number of the last answer
        self._forgotten: list[int] = []

    def slot_of(self, sender: NodeId, handler: str, key: str, scope: KeyScope | None, now: int) -> Slot:
        """Return the slot that this key has in ``scope``, or else the sender's own."""
        if scope is not None:
            self.expire(now)
            sender = self._senders.get((scope, handler, key), sender)
        return sender, handler, key

    def scope_of(self, slot: Slot) -> KeyScope | None:
        return self._scopes.get(slot)

    def answer(self, slot: Slot, now: int) -> bytes | None:
        """Return the stored answer, if there is one."""
        self.expire(now)
        found = self._answers.get(slot)
        return None if found is None else found.body

    # -- under way ---------------------------------------------------------------------------------------------------

    def is_under_way(self, slot: Slot) -> bool:
        """Whether ``begin`` was called for the key, and ``end`` not yet."""
        return slot in self._waiting

    def begin(self, slot: Slot, scope: KeyScope | None = None) -> None:
        """Mark the key as under way. The caller must call ``end``, even after a failure."""
        self._waiting[slot] = []
        self._add_scope(slot, scope)

    def join(self, slot: Slot, asker: Asker) -> bool:
        """Add a request to those that wait for the key. Return False if too many wait."""
        waiting = self._waiting[slot]
        if len(waiting) >= ASKERS_MAX:
            return False
        waiting.append(asker)
        return True

    def leave(self, slot: Slot, asker: Asker) -> None:
        """Remove a request from those that wait for the key."""
        if asker in self._waiting.get(slot, ()):
            self._waiting[slot].remove(asker)

    def end(self, slot: Slot) -> list[Asker]:
        """End the run, and return the requests that wait for it. After a success, call ``keep`` first."""
        waiting = self._waiting.pop(slot)
        self._drop_scope(slot)
        return waiting

    # -- answered ----------------------------------------------------------------------------------------------------

    def keep(self, slot: Slot, body: bytes, now: int) -> int:
        """Remember an answer, and return its number."""
        self._number += 1
        scope = self.scope_of(slot)
        self.restore(self._number, slot, body, now + window_ns(scope), scope)
        return self._number

    def restore(self, number: int, slot: Slot, body: bytes, until: int, scope: KeyScope | None = None) -> None:
        """Add an answer and evict what exceeds the limits. Answers must be added in the order of their numbers."""
        self._number = max(self._number, number)
        self.forget(slot)
        window = window_ns(scope)
        answer = self._answers[slot] = _Answer(number, window, until, body)
        sender, _, _ = slot
        held = self._of.setdefault((window, sender), _AnswerQueue())
        self._all[window].add(slot, answer)
        held.add(slot, answer)
        self._add_scope(slot, scope)
        while (old := held.excess(SHARE)) is not None:
            self.forget(old)
        while (old := self._all[window].excess(1)) is not None:
            self.forget(old)

    def forget(self, slot: Slot) -> None:
        """Remove the answer, so that a repeat runs the handler again."""
        if (answer := self._answers.pop(slot, None)) is not None:
            sender, _, _ = slot
            self._all[answer.window].take(slot)
            held = self._of[answer.window, sender]
            held.take(slot)
            if not held.slots:
                del self._of[answer.window, sender]
            self._forgotten.append(answer.number)
            self._drop_scope(slot)

    def take_forgotten(self) -> list[int]:
        """Return the numbers of the answers that were forgotten since the last call."""
        forgotten = self._forgotten
        self._forgotten = []
        return forgotten

    def _add_scope(self, slot: Slot, scope: KeyScope | None) -> None:
        if scope is not None:
            sender, handler, key = slot
            self._scopes[slot] = scope
            self._senders[scope, handler, key] = sender

    def _drop_scope(self, slot: Slot) -> None:
        """Remove the scope of a key that is neither under way nor answered."""
        if slot in self._scopes and slot not in self._waiting and slot not in self._answers:
            sender, handler, key = slot
            scoped = self._scopes.pop(slot), handler, key
            if self._senders.get(scoped) == sender:  # a restart may load a forgotten answer beside a later one
                del self._senders[scoped]

    def expire(self, now: int) -> None:
        """Forget the answers whose window has passed."""
        for queue in self._all.values():
            while queue.slots:
                slot, answer = next(iter(queue.slots.items()))
                if answer.until > now:
                    break
                self.forget(slot)
