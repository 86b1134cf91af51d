"""Creates the components that send and receive messages of programs, and connects them.

program ──▶ direct, streams, outbox ──▶ out ──▶ a link, other members (relay), or this node itself (loopback)
program ◀── handlers, feeds, inbox ◀── runtime ◀──┘

``direct`` sends messages and requests, which ``handlers`` handles on the receiver. ``streams`` reads the streams that
``feeds`` produces there. ``outbox`` stores and sends durable messages, which ``inbox`` receives.
"""

import asyncio
from collections.abc import Callable, Mapping
from math import inf

from gossamer.mesh.base.dispatch import Handler, join
from gossamer.mesh.base.messages import Note
from gossamer.mesh.base.waits import Progress
from gossamer.mesh.messaging.calls.answers import AnswerStore
from gossamer.mesh.messaging.calls.handlers import BYTES_LEAST, BYTES_MAX, Handlers
from gossamer.mesh.messaging.calls.intake import Intake
from gossamer.mesh.messaging.calls.overflow import Overflow
from gossamer.mesh.messaging.calls.registry import Registry
from gossamer.mesh.messaging.calls.requests import Direct
from gossamer.mesh.messaging.calls.stream_reader import StreamReaders
from gossamer.mesh.messaging.calls.stream_sender import StreamSenders
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.content.handler_tasks import HandlerTasks
from gossamer.mesh.messaging.content.received import is_handling_once
from gossamer.mesh.messaging.content.shares import Shares
from gossamer.mesh.messaging.content.trace import TraceContexts
from gossamer.mesh.messaging.durable.dead_letters import DeadLetterQueue
from gossamer.mesh.messaging.durable.inbox import Inbox
from gossamer.mesh.messaging.durable.outbox import Outbox
from gossamer.mesh.messaging.routing.expiry import LANES
from gossamer.mesh.messaging.routing.ordering import Resequencer
from gossamer.mesh.messaging.routing.outgoing import Outgoing
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.spaces import Spaces
from gossamer.mesh.trust.policy import request_need
from gossamer.transport.base import SECOND, Env, Lane, Storage
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.link import EstablishedLink


class Delivery:
    """Owns the messaging components of one node, and passes the events of links and members on to them.

    ``is_present`` returns whether a member is online, and ``called`` returns the reachable members with a name.
    ``dial``, ``deliver`` and ``on_silent`` are as in ``Outgoing``.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, storage: Storage, config: MessagingConfig, *, durable: bool,
        dialer: Dialer, neighbours: Mapping[NodeId, EstablishedLink], spaces: Spaces, registry: Registry,
        run: int, incarnation_of: Callable[[NodeId], int],
        is_present: Callable[[NodeId], bool], called: Callable[[str], list[NodeId]], dial: Callable[[NodeId], bool],
        deliver: Handler, emit: Callable[[Fact], None], on_fault: Callable[[NodeId, str], None],
        on_silent: Callable[[NodeId], None], drop: Drops, progress: Progress,
    ) -> None:  # fmt: skip
        first = env.rng("questions").getrandbits(31)  # so that a reply to an earlier run matches no request
        self.causes = TraceContexts(env.rng("causes"))
        self.out = Outgoing(
            env, identity, mesh, dialer=dialer, neighbours=neighbours, is_present=is_present,
            dial=dial, deliver=deliver, on_space=self._has_space, drop=drop, run=run, incarnation_of=incarnation_of,
            on_silent=on_silent, name_of=spaces.quorum.name_of,
        )  # fmt: skip
        self.relay = self.out.relay
        self._overflow = Overflow(env, self.out, drop, spaces.quorum.name_of)
        self.direct = Direct(
            env, self.out, first=first, is_in_transaction=spaces.is_in_transaction, overflow=self._overflow
        )
        self.streams = StreamReaders(env, self.out, on_fault=on_fault, first=first)
        self.answers = AnswerStore(env, storage if durable else None, spaces.journal, spaces.batch.add)
        # Such a handler runs again after a crash, so its writes must not be stored before the record of its success.
        spaces.journal.is_step_atomic = is_handling_once
        self.begun = asyncio.Event()  # set once the program can use the node
        self.held = Shares(BYTES_MAX, BYTES_LEAST)  # one limit for requests and streams
        self.held_for_messages = Shares(BYTES_MAX, BYTES_LEAST)
        held_for_mesh = Shares(BYTES_MAX, BYTES_LEAST)
        self.tasks = HandlerTasks(env, identity.id, progress.notify)
        self._progress = progress
        self._drain_s = config.drain_s
        self._intake = Intake(identity.id, registry)
        self._advice = "they need a longer grace period"  # for the handlers that a stop abandons
        self._grace_ends = inf  # a second call of ``stop`` can shorten the wait for handlers
        self.handlers = Handlers(
            env, registry, self.out, handler_s=config.handler_s, answers=self.answers, tasks=self.tasks,
            items_of=self.streams.items_of, held=self.held, held_for_mesh=held_for_mesh, begun=self.begun, drop=drop,
            held_for_messages=self.held_for_messages, overflow=self._overflow, intake=self._intake,
        )  # fmt: skip
        self.feeds = StreamSenders(
            env, registry, self.out, on_fault=on_fault, tasks=self.tasks, items_of=self.streams.items_of,
            held=self.held, held_for_mesh=held_for_mesh, begun=self.begun, first=first, drop=drop, intake=self._intake,
        )  # fmt: skip
        self.outbox = Outbox(
            env, storage, spaces.journal, config, out=self.out, is_present=is_present, why_gone=spaces.quorum.why_gone,
            called=called, dead=DeadLetterQueue(storage, spaces.journal, config, emit=emit, drop=drop),
            drop=drop,
        )  # fmt: skip
        self.inbox = Inbox(
            env,
            storage,
            self.out,
            tasks=self.tasks,
            take=self.handlers.take,
            commit=spaces.batch.add,
            variables_of=self.outbox.variables_of,
        )
        users = (self.handlers, self.direct, self.streams, self.feeds, self.outbox)
        # These send through ``out``, so they do not exist yet when it is created.
        self.out.link_soon.users += [user.peers for user in users]
        self.out.retransmission.awaited = self.direct
        self.out.retransmission.served = self.handlers
        self._resequencer = Resequencer(env, self.handlers.on_send_of, drop)
        parts = (*users, self.inbox, self._resequencer, self.out.link_soon, self.out.retransmission)
        self.handles = join(*(part.handles for part in parts), {Note: self._on_note})
        self.listeners: dict[str, Callable[[NodeId, bytes], object]] = {}  # of extensions, by the name of a ``Note``
        self._drop = drop
        self._guard = registry.guard
        self.registry = registry
        self._env = env
        self._me = identity.id
        self._has_disk = durable
        self._name_of = spaces.quorum.name_of

    def _on_note(self, sender: NodeId, note: Note) -> None:
        """Pass a ``Note`` to the extension that listens to its name, unless the sender lacks the right to send it."""
        if self._guard is not None and self._guard.denial(sender, request_need(note.name)):
            return
        if (listener := self.listeners.get(note.name)) is not None:
            listener(sender, note.body)
        elif self.begun.is_set():
            self._drop(DropReason.NO_HANDLER)

    def load(self) -> None:
        """Load the durable messages and stored answers. Raises ``StorageFault``."""
        self.outbox.load()
        self.inbox.load()
        self.answers.load()

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """Resume sending to ``peer``, which has a new link. At the start, this is called for the node itself."""
        self.inbox.linked(peer)
        self.outbox.linked(peer)
        self.out.linked(peer)

    def lost(self, link: EstablishedLink, *, was_evicted: bool) -> None:
        """Handle a closed link.

        ``was_evicted`` means that the overlay or the link cache evicted the link, and the peer still runs. Open
        requests then continue over relays instead of failing.
        """
        peer = link.peer
        self.out.link_soon.remove(peer)
        for lane in LANES:
            self.out.take_over(peer, lane, link.unsent(lane), was_evicted=was_evicted)
        self.out.losses.on_lost(link)
        if not was_evicted:
            self.direct.lost(peer)
            self.handlers.lost(peer)
        self.out.lost(peer)
        self.streams.lost(peer)
        self.feeds.lost(peer)
        self.outbox.lost(peer)

    def gone(self, peer: NodeId) -> None:
        """Fail the relayed requests of a member that is down. They have no link whose end would fail them."""
        self.out.gone(peer)
        if not self.out.is_near(peer):
            self.out.link_soon.forget(peer)
            self.direct.lost(peer)
            self.handlers.lost(peer)

    def writable(self, peer: NodeId, lane: Lane) -> None:
        """Resume sending on a lane that has space again."""
        if lane is Lane.DIRECT:
            self.outbox.writable(peer)
        self.out.writable(peer, lane)

    def _has_space(self, peer: NodeId) -> None:
        for lane in LANES:
            self.writable(peer, lane)

    # -- the end -----------------------------------------------------------------------------------------------------

    def on_stop_called(self, grace_s: float | None) -> None:
        """If a handler has called ``stop``, neither wait for it nor report it. The first grace period to end counts."""
        self.tasks.on_stop_called()
        self._progress.notify()
        if grace_s is not None:
            self._grace_ends = min(self._grace_ends, self._env.mono() + grace_s * SECOND)

    async def drain_handlers(self, admitted: list[Callable[[], bool]], timeout_s: float) -> None:
        """Wait for the ``admitted`` messages and requests, and refuse new requests meanwhile."""
        self._intake.is_closed = True
        if await self._wait_while(admitted, timeout_s):
            self._advice = "they arrived too late for its grace period"
        self._intake.is_closed = False  # the block of a lock may still wait for a request

    async def _wait_while(self, checks: list[Callable[[], bool]], timeout_s: float) -> bool:
        """Return True once no check finds unfinished work, or False after ``timeout_s``."""

        def is_done() -> bool:
            return not any(is_unfinished() for is_unfinished in checks)

        def grace_left_s() -> float:
            return (self._grace_ends - self._env.mono()) / SECOND

        await self._progress.wait_until(lambda: is_done() or grace_left_s() <= 0, timeout_s, grace_left_s)
        return is_done()

    async def drain_outbox(self, patience_s: float, timeout_s: float) -> None:
        """On a node without a disk, wait until the online members have handled its durable messages.

        This gives up when they have handled none for ``patience_s``.
        """
        outbox = self.outbox
        deadline = self._env.mono() + timeout_s * SECOND

        def is_pending() -> bool:
            return any(peer != self._me and outbox.is_taking(peer) for peer in outbox.counts())

        while not self._has_disk and is_pending():
            handled = outbox.handled
            limit_s = min(patience_s, (deadline - self._env.mono()) / SECOND)
            if not await self._progress.wait_until(lambda: outbox.handled > handled or not is_pending(), limit_s):  # noqa: B023
                return

    def left_behind(self) -> list[str]:
        """After ``close``, return what the stop has abandoned, as clauses of its warning."""
        counts = {
            "running handlers": self.handlers.interrupted,
            "unhandled messages": self.handlers.unhandled,
            "durable messages that their senders will repeat": self.inbox.abandoned,
        }
        clauses = []
        if abandoned := [f"{what} ({count})" for what, count in counts.items() if count]:
            clauses.append(f"it abandons {' and '.join(abandoned)}: {self._advice}")
        if self.feeds.interrupted:
            clauses.append(f"it ends open streams ({self.feeds.interrupted})")
        if not self._has_disk and (unsent := self.outbox.counts()):
            receivers = ", ".join(f"{self._name_of(peer)!r} ({count})" for peer, count in unsent.items())
            clauses.append(
                f"it has no disk, so its durable messages to {receivers} may be lost: give it a data directory"
            )
        return clauses

    def finish(self) -> None:
        """Refuse new requests as busy, and stop durable messages. Unacknowledged ones are repeated after a restart."""
        self.handlers.finish()
        self.feeds.finish()
        self.inbox.close()
        self.outbox.close()
        self.answers.close()

    def send_last_notices(self) -> None:
        """Report to the senders what has become of their messages, before they learn that this node has left."""
        self._resequencer.close()
        self._overflow.flush()
        self.out.losses.close()

    def close(self) -> None:
        """Cancel all handlers, and fail the calls that still wait."""
        self._overflow.close()
        self.out.stop()
        self.direct.close()
        self.handlers.close()
        self.streams.close()
        self.feeds.close()
        self.out.close()

    async def wait_for_clean_ups(self) -> None:
        """Give the handlers that ``close`` has cancelled ``drain_s`` to end."""
        await self.tasks.wait_for_clean_ups(self._drain_s)
