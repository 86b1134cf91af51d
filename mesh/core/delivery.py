"""Creates the components that send and receive messages of programs, and connects them.

program ──▶ direct, streams, outbox ──▶ send ──▶ link, else sealed over others (relay), else this node itself (loopback)
program ◀── handlers, feeds, inbox ◀── runtime ◀──┘
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from mesh.base.dispatch import Handler, join
from mesh.base.messages import Note
from mesh.messaging.calls.answers import Answers
from mesh.messaging.calls.handlers import BYTES_LEAST, BYTES_MAX, Handlers
from mesh.messaging.calls.registry import Registry
from mesh.messaging.calls.requests import Direct
from mesh.messaging.calls.stream_reader import StreamReaders
from mesh.messaging.calls.stream_sender import StreamSenders
from mesh.messaging.config import MessagingConfig
from mesh.messaging.content.drops import Drops
from mesh.messaging.content.shares import Shares
from mesh.messaging.content.trace import TraceContexts
from mesh.messaging.durable.dead_letters import DeadLetterQueue
from mesh.messaging.durable.inbox import Inbox
from mesh.messaging.durable.outbox import Outbox
from mesh.messaging.routing.expiry import LANES
from mesh.messaging.routing.ordering import Resequencer
from mesh.messaging.routing.outgoing import Outgoing
from mesh.protocol.facts import Fact
from mesh.protocol.reasons import DropReason
from mesh.state.spaces import Spaces
from mesh.transport.base import Env, Lane, Storage
from mesh.transport.deadlines import timeout_of
from mesh.transport.dialer import Dialer
from mesh.transport.identity import Identity, Mesh, NodeId
from mesh.transport.link import EstablishedLink
from mesh.trust.policy import request_need


class Delivery:
    """One node's messages to and from others.

    ``is_present`` says whether a member may be reached, ``called`` which members of a name may be. ``dial`` asks for a
    link to one; False: none can be had. ``deliver`` gets the messages that came without a link.
    """

    def __init__(
        self, env: Env, identity: Identity, mesh: Mesh, storage: Storage, config: MessagingConfig, *, durable: bool,
        dialer: Dialer, neighbours: Mapping[NodeId, EstablishedLink], spaces: Spaces, registry: Registry,
        run: int, incarnation_of: Callable[[NodeId], int],
        is_present: Callable[[NodeId], bool], called: Callable[[str], list[NodeId]], dial: Callable[[NodeId], bool],
        deliver: Handler, tell: Callable[[Fact], None], on_fault: Callable[[NodeId, str], None], drop: Drops,
    ) -> None:  # fmt: skip
        first = env.rng("questions").getrandbits(31)
        self.causes = TraceContexts(env.rng("causes"))
        self.out = Outgoing(
            env, identity, mesh, dialer=dialer, neighbours=neighbours, is_present=is_present,
            dial=dial, deliver=deliver, on_space=self._has_space, drop=drop, run=run, incarnation_of=incarnation_of,
        )  # fmt: skip
        self.relay = self.out.relay
        self.direct = Direct(self.out, first=first, timeout=timeout_of(env))
        self.streams = StreamReaders(env, self.out, on_fault=on_fault, first=first)
        self.answers = Answers(env, storage if durable else None, spaces.journal, spaces.batch.add)
        self.begun = asyncio.Event()  # set once the program can use the node
        self.held = held = Shares(BYTES_MAX, BYTES_LEAST)
        self.handlers = Handlers(
            env, registry, self.out, handler_s=config.handler_s, answers=self.answers,
            items_of=self.streams.items_of, held=held, begun=self.begun, drop=drop,
        )  # fmt: skip
        self.feeds = StreamSenders(
            env, registry, self.out, on_fault=on_fault, items_of=self.streams.items_of,
            held=held, begun=self.begun, first=first, drop=drop,
        )  # fmt: skip
        self.outbox = Outbox(
            env, storage, spaces.journal, config, out=self.out, is_present=is_present, why_gone=spaces.quorum.why_gone,
            called=called, dead=DeadLetterQueue(storage, spaces.journal, config, emit=tell, drop=drop),
            drop=drop,
        )  # fmt: skip
        self.inbox = Inbox(env, storage, self.out, take=self.handlers.take, commit=spaces.batch.add)
        users = (self.handlers, self.direct, self.streams, self.feeds, self.outbox)
        self.out.link_soon.users += [each.peers for each in users]
        self.out.retransmission.awaited, self.out.retransmission.served = self.direct, self.handlers
        self._resequencer = Resequencer(env, self.handlers.on_send_of, drop)
        parts = (*users, self.inbox, self._resequencer, self.out.link_soon, self.out.retransmission)
        self.handles = join(*(each.handles for each in parts), {Note: self._on_note})
        self.listeners: dict[str, Callable[[NodeId, bytes], object]] = {}  # of extensions, by the name of a ``Note``
        self._drop = drop
        self._guard = registry.guard

    def _on_note(self, sender: NodeId, note: Note) -> None:
        if self._guard is not None and self._guard.denial(sender, request_need(note.name)):
            return
        if (listener := self.listeners.get(note.name)) is not None:
            listener(sender, note.body)
        elif self.begun.is_set():
            self._drop(DropReason.NO_HANDLER)

    def load(self) -> None:
        """Take up what the disk holds. Raises ``StorageFault``."""
        self.outbox.load()
        self.inbox.load()
        self.answers.load()

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """There is a link to ``peer``, or it is this node, which starts."""
        self.inbox.linked(peer)
        self.outbox.linked(peer)
        self.out.linked(peer)

    def lost(self, link: EstablishedLink, *, is_well: bool) -> None:
        """``link`` ended. ``is_well``: its peer is there all the same, and so is the way over others."""
        peer = link.peer
        self.out.link_soon.remove(peer)
        for lane in LANES:
            self.out.take_over(peer, lane, link.unsent(lane), is_well=is_well)
        if not is_well:
            self.direct.lost(peer)
            self.handlers.lost(peer)
        self.out.lost(peer)
        self.streams.lost(peer)
        self.feeds.lost(peer)
        self.outbox.lost(peer)

    def gone(self, peer: NodeId) -> None:
        """``peer`` is down: what was asked of it over others has no link whose end would tell."""
        self.out.gone(peer)
        if not self.out.is_near(peer):
            self.out.link_soon.forget(peer)
            self.direct.lost(peer)
            self.handlers.lost(peer)

    def writable(self, peer: NodeId, lane: Lane) -> None:
        """There is room again for what goes to ``peer``."""
        if lane is Lane.DIRECT:
            self.outbox.writable(peer)
        self.out.writable(peer, lane)

    def _has_space(self, peer: NodeId) -> None:
        for lane in LANES:
            self.writable(peer, lane)

    # -- the end -----------------------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Letters rest: what is not acknowledged comes again in the next life. Questions are told to come again."""
        self.handlers.finish()
        self.feeds.finish()
        self.inbox.close()
        self.outbox.close()
        self.answers.close()

    def close(self) -> None:
        """Whoever waits is told that the node stopped."""
        self.out.stop()
        self.direct.close()
        self._resequencer.close()
        self.handlers.close()
        self.streams.close()
        self.feeds.close()
        self.out.close()
