"""Receives durable messages: runs the handler in order, and ignores duplicates.

A handler's writes to this node's spaces since its last await (up to 255 changes) are committed atomically with the
record that the message was handled. So these writes take effect exactly once. Other effects may be repeated: if the
node crashes in the few milliseconds before that commit, the message is delivered again with the same ``id``.

A sender draws a session id (``life``) at each start, and numbers its messages within it (``message.py``).
Messages are handled in order, so the last number of each life is enough to recognise duplicates.
A round is one pass of the sender through its unacknowledged messages. A refusal starts a new one (``outbox.py``).
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextvars import Context, copy_context
from functools import partial
from typing import Protocol

from gossamer.mesh.base.dispatch import Handled
from gossamer.mesh.base.messages import Post, Receipt
from gossamer.mesh.messaging.content.failures import BUSY, DISK, HandlerFault
from gossamer.mesh.messaging.content.handler_tasks import SLICE_NS, HandlerTask, HandlerTasks, has_set_variables
from gossamer.mesh.messaging.content.shares import Shares
from gossamer.mesh.messaging.durable.message import (
    INBOX,
    MESSAGE_EXTRA,
    NUMBER_BYTES,
    inbox_key,
    message_id,
    number_bytes,
    read_inbox_key,
)
from gossamer.mesh.messaging.durable.outbox import WINDOW_MESSAGES
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.state.disk.other_records import Commit
from gossamer.transport.base import MILLISECOND, Env, KeyRange, Storage, StorageFault
from gossamer.transport.identity import NodeId

QUEUE_MAX = 4 * WINDOW_MESSAGES  # messages of one sender that wait for the handler; a correct sender stays below it
BYTES_MAX = 32 << 20  # size of the waiting messages of all senders; one sender may use half
BYTES_LEAST = 512 << 10  # the share that every sender gets, which fits the largest message
# The sessions of one sender for which duplicates are recognised. Each message of a window can be from another one.
LIVES_MAX = 2 * WINDOW_MESSAGES
ROWS_MAX = 65_536  # the same limit for all senders together
YIELD_EVERY = 64  # messages that are handled before other tasks may run
WORDS_MAX = 250  # characters of an error's text in a receipt


class RunHandler(Protocol):
    """Runs the handler of a message. Returns its failure, or None if the message was handled, now or earlier."""

    async def __call__(self, peer: NodeId, body: bytes, about: bytes, durable_id: str) -> HandlerFault | None: ...


class _Sender:
    """The state of receiving from one node."""

    __slots__ = (
        "current",
        "handled",
        "is_ack_scheduled",
        "queue",
        "refusal",
        "refused",
        "round",
        "saved",
        "taken",
        "turn",
        "unacknowledged",
        "worker",
    )  # fmt: skip

    def __init__(self) -> None:
        self.queue: deque[Post] = deque()
        # The number of the last message that has reached each stage, by life.
        self.taken: dict[bytes, int] = {}  # accepted into the queue
        self.handled: dict[bytes, int] = {}  # its handler has succeeded
        self.saved: dict[bytes, int] = {}  # that is recorded on disk
        self.current: Post | None = None  # being handled; if this is reset meanwhile, the handler's result is ignored
        self.round = -1  # the round of the last message on the present link, or -1
        self.refused = -1  # the round with a refusal; its further messages are ignored, to keep the order
        self.refusal: Receipt | None = None  # waits to be sent
        self.unacknowledged: dict[bytes, int] = {}  # the numbers for the next receipts, by life
        self.is_ack_scheduled = False
        self.turn = 0  # its lowest bit selects which of a life's two rows was written last
        self.worker: HandlerTask | None = None  # the task that empties the queue

    def has_any_until(self, numbers: dict[bytes, int]) -> bool:
        """Whether a message up to these numbers, by life, can still be handled before the node stops."""
        if self.worker is None or self.worker.is_stopping_node:
            return False
        post = self.current or next(iter(self.queue), None)
        return post is not None and post.number <= numbers.get(post.life, 0)


class Inbox:
    """The durable messages that this node receives. Each sender has its own queue and task."""

    def __init__(
        self,
        env: Env,
        storage: Storage,
        out: Outgoing,
        *,
        tasks: HandlerTasks,
        take: RunHandler,
        commit: Commit,
        variables_of: Callable[[Post], Context | None],
    ) -> None:
        self._env = env
        self._storage = storage
        self._out = out
        self._tasks = tasks
        self._run_handler = take
        self._commit = commit  # stores records together with the handler's writes
        self._variables_of = variables_of  # of the caller of a local message
        self._senders: dict[NodeId, _Sender] = {}
        self._held = Shares(BYTES_MAX, BYTES_LEAST)  # the bytes of the waiting messages, by sender
        self._rows: dict[tuple[NodeId, bytes], None] = {}  # each remembered sender and life, the oldest first
        self._is_closed = False
        self.abandoned = 0  # the messages that were waiting or being handled at ``close``
        self.handles: Handled = {Post: self._on_post}

    def fill(self) -> tuple[int, int]:
        """The most messages that wait from one sender, and their limit."""
        return max((len(sender.queue) for sender in self._senders.values()), default=0), QUEUE_MAX

    def bytes_fill(self) -> tuple[int, int]:
        """The most bytes that wait from one sender, and their limit."""
        return self._held.fill()

    def load(self) -> None:
        """Load from disk which messages were already handled. Raises ``StorageFault``."""
        rows = []
        for key, value in self._storage.scan(INBOX, b""):
            peer, life = read_inbox_key(key)
            turn = key[-1]
            number = int.from_bytes(value[:NUMBER_BYTES], "big")
            stamp = value[NUMBER_BYTES:]
            rows.append((stamp, number, turn, peer, life))
        for _, number, turn, peer, life in sorted(rows):
            self._rows.pop((peer, life), None)
            self._rows[peer, life] = None
            sender = self._senders.setdefault(peer, _Sender())
            if number >= sender.saved.get(life, 0):
                sender.taken[life] = number
                sender.handled[life] = number
                sender.saved[life] = number
                sender.turn = turn  # so that the next write replaces the older row

    def linked(self, peer: NodeId) -> None:
        """Forget the rounds of ``peer``, which has a new link. After a restart it uses the same round numbers again."""
        if sender := self._senders.get(peer):
            sender.round = -1
            sender.refused = -1
            sender.refusal = None

    def _on_post(self, peer: NodeId, post: Post) -> None:
        sender = self._senders.get(peer) or self._new_sender(peer)
        if self._is_closed or post.run == sender.refused:
            return  # the sender repeats it
        sender.round = post.run
        if post.number <= sender.saved.get(post.life, 0):
            self._queue_receipt(peer, sender, post.life)  # the first receipt may have been lost
        elif post.number <= sender.taken.get(post.life, 0):
            return  # a duplicate of a message that is queued, being handled or being committed
        elif len(sender.queue) >= QUEUE_MAX or not self._held.has_space(peer, size_of(post)):
            self._refuse(peer, sender, post, BUSY, "")
        else:
            sender.taken[post.life] = post.number
            sender.queue.append(post)
            self._held.take(peer, size_of(post))
            if sender.worker is None:
                self._start_worker(peer, sender)

    def _start_worker(self, peer: NodeId, sender: _Sender) -> None:
        work = partial(self._work, peer, sender)
        variables = self._variables_of(sender.queue[0]) if peer == self._out.me else None
        sender.worker = self._tasks.spawn(work, f"letters of {peer.short}", variables=variables)

    def _new_sender(self, peer: NodeId) -> _Sender:
        """Create the state for ``peer``. At the limit, drop that of an idle sender with no handled message."""
        if len(self._senders) >= ROWS_MAX:
            for other, state in self._senders.items():
                if not state.handled and state.worker is None:
                    del self._senders[other]
                    break
        sender = self._senders[peer] = _Sender()
        return sender

    async def _work(self, peer: NodeId, sender: _Sender) -> None:
        """Handle the queue. Messages share a task, and so a commit, for as long as they can share a context."""
        variables = copy_context()
        try:
            count = 0
            slice_ends = self._env.mono() + SLICE_NS
            while sender.queue:
                post = sender.queue.popleft()
                try:
                    await self._handle(peer, sender, post)
                finally:
                    self._held.take(peer, -size_of(post))
                    self._tasks.on_progress()
                if peer == self._out.me or has_set_variables(variables):
                    break
                count += 1
                if count % YIELD_EVERY == 0 or self._env.mono() >= slice_ends:
                    await self._env.sleep(0)
                    slice_ends = self._env.mono() + SLICE_NS
        finally:
            sender.worker = None
        if sender.queue:
            self._start_worker(peer, sender)

    async def _handle(self, peer: NodeId, sender: _Sender, post: Post) -> None:
        sender.current = post
        try:
            fault = await self._run_handler(peer, post.body, post.about, message_id(post.life, post.number))
        except asyncio.CancelledError:
            task = asyncio.current_task()
            # ``_on_lost`` cancels only the present message, and resets ``current`` first. Any other cancellation is
            # meant for the whole task.
            if sender.current is post or task is None or task.uncancel():
                raise
        if sender.current is not post:
            return
        sender.current = None
        if fault is None:
            self._commit_handled(peer, sender, post)
        else:
            # A failure of this node's disk is not the message's fault. As BUSY, it does not count as one of its tries.
            error = BUSY if fault.error == DISK else fault.error
            self._refuse(peer, sender, post, error, fault.words)

    def _refuse(self, peer: NodeId, sender: _Sender, post: Post, error: str, words: str) -> None:
        """Refuse ``post``, and drop the queue to keep the order. The sender repeats them all in its next round."""
        self._held.take(peer, -sum(map(size_of, sender.queue)))
        sender.queue.clear()
        sender.taken = dict(sender.handled)
        # Refuse the latest round, and not that of ``post``: a new one may have begun while the handler ran.
        sender.refused = sender.round
        if sender.round < 0:
            return  # the link is new, so the sender starts from its first message anyway
        known = sender.refusal
        if known is None or known.life != post.life or known.number >= post.number:
            sender.refusal = Receipt(post.life, post.number, sender.round, error, words[:WORDS_MAX])
        self._acknowledge_soon(peer, sender)

    def _commit_handled(self, peer: NodeId, sender: _Sender, post: Post) -> None:
        """Commit that ``post`` was handled, together with the handler's writes. The receipt follows the commit."""
        life = post.life
        number = post.number
        sender.handled[life] = number
        stamp = max(0, self._env.now() // MILLISECOND)
        sender.turn += 1
        puts = [(INBOX, inbox_key(peer, life, sender.turn), number_bytes(number) + number_bytes(stamp))]
        self._commit(
            puts, self._remember_life(peer, sender, life), saved=partial(self._on_saved, peer, sender, life, number),
            lost=lambda fault: self._on_lost(peer, sender, post, fault),
        )  # fmt: skip

    def _remember_life(self, peer: NodeId, sender: _Sender, life: bytes) -> list[KeyRange]:
        """Add ``life`` to the remembered ones, and return the ranges that delete the rows which it displaces."""
        if (peer, life) in self._rows:
            return []
        evicted: list[tuple[NodeId, bytes]] = []
        if len(sender.handled) > LIVES_MAX:
            rows = [(node, old_life) for node, old_life in self._rows if node == peer]
            evicted = rows[: max(0, len(rows) - LIVES_MAX + 1)]
        if not evicted and len(self._rows) >= ROWS_MAX:
            evicted.append(next(iter(self._rows)))
        deletes = []
        for node, old_life in evicted:
            del self._rows[node, old_life]
            state = self._senders[node]
            for numbers in (state.saved, state.handled, state.taken):
                numbers.pop(old_life, None)
            deletes.append((INBOX, inbox_key(node, old_life, 0), inbox_key(node, old_life, 1) + b"\0"))
        self._rows[peer, life] = None
        return deletes

    def _on_saved(self, peer: NodeId, sender: _Sender, life: bytes, number: int) -> None:
        sender.saved[life] = number
        self._queue_receipt(peer, sender, life)

    def _on_lost(self, peer: NodeId, sender: _Sender, post: Post, fault: StorageFault) -> None:
        """The commit has failed, which rolled back the handler's writes. So ``post`` must be handled again."""
        sender.handled = dict(sender.saved)
        # A later message must not take effect before that, so cancel the one that is being handled.
        if sender.current is not None and sender.worker is not None:
            sender.current = None
            sender.worker.cancel()
        self._refuse(peer, sender, post, BUSY, str(fault))

    def _queue_receipt(self, peer: NodeId, sender: _Sender, life: bytes) -> None:
        """Acknowledge in the next turn of the loop, so that one receipt covers all messages of a commit."""
        sender.unacknowledged[life] = sender.saved[life]
        self._acknowledge_soon(peer, sender)

    def _acknowledge_soon(self, peer: NodeId, sender: _Sender) -> None:
        if not sender.is_ack_scheduled:
            sender.is_ack_scheduled = True
            self._env.call_at(self._env.mono(), partial(self._acknowledge, peer, sender))

    def _acknowledge(self, peer: NodeId, sender: _Sender) -> None:
        sender.is_ack_scheduled = False
        numbers = sender.unacknowledged
        sender.unacknowledged = {}
        for life, number in numbers.items():
            self._out.send_soon(peer, Receipt(life, number, 0, "", ""))
        # The sender counts a failure only against its first message, so all earlier ones are acknowledged before.
        if sender.refusal is not None and sender.saved == sender.handled:
            refusal = sender.refusal
            sender.refusal = None
            self._out.send_soon(peer, refusal)

    def settle(self, durable_id: str) -> None:
        """Count ``durable_id`` as handled, because its handler is stopping the node.

        Otherwise it would be delivered again after each start, and stop the node each time.
        """
        for peer, sender in self._senders.items():
            post = sender.current
            if post is not None and message_id(post.life, post.number) == durable_id:
                sender.current = None
                self._commit_handled(peer, sender, post)

    def admitted(self) -> Callable[[], bool]:
        """Return a function that checks whether any of the messages that are here now is still to be handled."""
        taken = [(sender, dict(sender.taken)) for sender in self._senders.values() if sender.worker is not None]
        return lambda: any(sender.has_any_until(numbers) for sender, numbers in taken)

    def close(self) -> None:
        """Stop handling messages. The senders repeat those that are not acknowledged."""
        if self._is_closed:
            return
        self._is_closed = True
        for sender in self._senders.values():
            self.abandoned += len(sender.queue) + (sender.current is not None)
            sender.queue.clear()
            if sender.worker is not None:
                sender.worker.cancel()


def size_of(post: Post) -> int:
    """Return the memory that ``post`` takes while it waits, in bytes."""
    return len(post.body) + len(post.about) + MESSAGE_EXTRA
