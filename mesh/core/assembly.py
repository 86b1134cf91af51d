"""Creates the parts of a node, and connects each to the others.

The constructor of ``Runtime`` calls these functions once for each run, in the order in which they appear here. Each
reads the earlier parts from ``parts``, and looks up a later one only inside a callback. What a part needs of the
runtime's routing is passed as an argument. The parts keep those callbacks, so messages do not pass through this module.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from gossamer.mesh.base.messages import LinkMessage
from gossamer.mesh.core.admission import Admission
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.delivery import Delivery
from gossamer.mesh.core.links import Links
from gossamer.mesh.core.node_parts import NodeParts
from gossamer.mesh.core.second_process import SecondProcesses
from gossamer.mesh.messaging.calls.registry import Registry
from gossamer.mesh.messaging.content.drops import Drops
from gossamer.mesh.messaging.routing.tunnel import Tunnel
from gossamer.mesh.messaging.topics.direct_sender import Reach
from gossamer.mesh.messaging.topics.envelopes import Envelopes
from gossamer.mesh.messaging.topics.topic import Topics
from gossamer.mesh.protocol import effects as do
from gossamer.mesh.protocol.local_state import LocalState
from gossamer.mesh.state.base.rights import WriteRights
from gossamer.mesh.state.base.services import Network, Services
from gossamer.mesh.state.base.unfinished_fetches import load_unfinished, store_unfinished
from gossamer.mesh.state.disk.restore_mark import RestoreMark
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.base import ignore
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.identity import NodeId
from gossamer.transport.link import EstablishedLink

type SendTo = Callable[[NodeId, LinkMessage], bool]  # returns whether the message was accepted for sending
type OnFault = Callable[[NodeId, str], None]  # takes a peer, and the rule that it has broken


class AllParts(NodeParts, Protocol):
    """The components of a node, including those that only its assembly has to reach."""

    restore: RestoreMark | None  # None unless the data directory has come from a backup
    trust: Trust | None  # None in a mesh without invitations
    admission: Admission | None  # None in a mesh without invitations
    tunnel: Tunnel
    links: Links


def create_services(
    parts: AllParts,
    config: NodeConfig,
    *,
    has_disk: bool,
    feed: Callable[[do.Event], None],
    send: SendTo,
    reach: SendTo,
    on_fault: OnFault,
) -> Services:
    """Create what the spaces use of their node. Its ``network`` is set later, from ``create_network``."""
    guard = parts.guard
    rights = None
    if parts.trust is not None and guard is not None:
        rights = WriteRights(parts.trust, on_denied=guard.report)
    return Services(
        env=parts.env,
        identity=parts.identity,
        mesh=parts.mesh,
        storage=parts.storage,
        config=config.state,
        emit=parts.emit,
        feed=feed,
        send=send,
        reach=reach,
        on_fault=on_fault,
        trust=parts.trust,
        rights=rights,
        has_disk=has_disk,
        restore=parts.restore,
        is_clone=lambda: parts.dialer.is_clone,
        is_presumed_revoked=lambda: guard is not None and guard.is_presumed_revoked,
    )


def create_local_state(parts: AllParts, services: Services) -> LocalState:
    """Create the stack's view of this node's data. The spaces must exist."""
    return LocalState(
        is_withheld=parts.spaces.holders.audience.is_limited,
        finished=parts.spaces.logs.finished,
        pruned_end=parts.spaces.logs.pruned_end,
        awaits_directory=partial(parts.joining.awaits, "directory"),
        unfinished=load_unfinished(services.storage) if services.has_disk else (),
        on_unfinished=partial(store_unfinished, services.journal) if services.has_disk else ignore,
    )


def create_dialer(
    parts: AllParts,
    config: NodeConfig,
    *,
    boot: bytes,
    admits_other_users: bool,
    on_link: Callable[[EstablishedLink], None],
    on_clone: Callable[[], None],
) -> Dialer:
    """Create the part that opens and accepts links. The stack must exist."""
    # The lambdas look ``links`` up late, since it needs the dialer. No link exists before the node listens.
    return Dialer(
        parts.env,
        parts.identity,
        parts.mesh,
        config=config.dialer,
        on_link=on_link,
        on_lost=lambda link, cause: parts.links.on_lost(link, cause),
        on_refused=lambda refusal: parts.links.on_refused(refusal),
        on_unreached=lambda member, refused: parts.links.on_unreached(member, refused),
        is_served=parts.stack.overlay.serves,
        lacks_links=parts.stack.overlay.lacks_links,
        delay_ns=parts.stack.dial_delay_ns,
        gate=parts.admission.gate if parts.admission else None,
        boot=boot,
        admits_other_users=admits_other_users,
        is_isolated=parts.restore is not None and parts.restore.is_copy,
        check_key=lambda proven, done: parts.links.second_processes.check(proven, done),
        on_clone=on_clone,
        on_seed=lambda member: parts.feed(do.SeedFound(member)),
        on_outdated=lambda peer: parts.stack.swim.outdated.on_handshake(peer, parts.env.mono()),
    )


def create_delivery(
    parts: AllParts,
    config: NodeConfig,
    registry: Registry,
    *,
    has_disk: bool,
    incarnation: int,
    dial: Callable[[NodeId], bool],
    deliver: Callable[[NodeId, LinkMessage], None],
    on_fault: OnFault,
    drop: Drops,
) -> Delivery:
    """Create the part that sends and receives the messages for one member. The dialer must exist."""

    def incarnation_of(peer: NodeId) -> int:
        member = parts.stack.swim.table.get(peer)
        return 0 if member is None else member.incarnation

    delivery = Delivery(
        parts.env,
        parts.identity,
        parts.mesh,
        parts.storage,
        config.messaging,
        durable=has_disk,
        dialer=parts.dialer,
        neighbours=parts.neighbours,
        run=incarnation,
        incarnation_of=incarnation_of,
        spaces=parts.spaces,
        registry=registry,
        progress=parts.progress,
        is_present=parts.stack.is_present,
        called=parts.stack.called,
        dial=dial,
        deliver=deliver,
        emit=parts.emit,
        on_fault=on_fault,
        on_silent=lambda peer: parts.feed(do.Unreachable(peer, is_relayed=True)),
        drop=drop,
    )
    delivery.out.link_soon.on_ready.add(lambda peer: parts.serving.go(peer))
    delivery.out.link_soon.holders.append(parts.spaces.holders.partners)
    return delivery


def create_topics(
    parts: AllParts, config: NodeConfig, *, incarnation: int, send: SendTo, on_fault: OnFault, drop: Drops
) -> Topics:
    """Create the part that publishes and receives the messages of topics. The tunnel must exist."""

    def is_asked(peer: NodeId | None, slot: do.Slot) -> bool:
        """Whether this node has asked ``peer`` for more of that log. None stands for any peer."""
        ask = parts.stack.logs.asked.get(slot)
        return ask is not None and peer in (None, ask.peer)

    reach = Reach(
        table=parts.stack.swim.table,
        directory=parts.spaces.holders.directory,
        tunnel=parts.tunnel,
        links=parts.dialer.links,
        joining=parts.joining,
        progress=parts.progress,
        may_return=parts.spaces.quorum.is_expected,
    )
    return Topics(
        parts.env,
        parts.identity,
        parts.mesh,
        config.messaging,
        config.state,
        feed=parts.feed,
        emit=parts.emit,
        on_fault=on_fault,
        send=send,
        outlets=parts.neighbours.values,
        is_asked=is_asked,
        forget=parts.stack.forget,
        on_broadcast=parts.delivery.handlers.on_send_of,
        drop=drop,
        guard=parts.guard,
        envelopes=None if parts.trust is None else Envelopes(parts.env, parts.identity, parts.mesh, parts.trust),
        reach=reach,
        run=incarnation,
        lacking=parts.stack.logs.lacking,
    )


def create_network(parts: AllParts, *, arriving: Callable[[], list[NodeId]], lacks: Callable[[str], bool]) -> Network:
    """Create the interface through which the spaces reach other members. The tunnel and ``serving`` must exist."""
    logs = parts.stack.logs
    first_fetches = logs.first_fetches
    return Network(
        table=parts.stack.swim.table,
        post=parts.tunnel.post,
        push=parts.tunnel.push,
        send_snapshot=parts.serving.send_snapshot,
        arriving=arriving,
        withhold=parts.stack.withhold,
        lacks=lacks,
        missing_logs=logs.missing_beyond,
        joining=parts.joining,
        progress=parts.progress,
        announcers=logs.announcers,
        has_fetched=first_fetches.is_over,
        is_unfinished=lambda stream: stream in first_fetches.unfinished,
        on_part=first_fetches.on_part,
    )


def create_second_processes(parts: AllParts, boot: bytes, *, send: SendTo, post: SendTo) -> SecondProcesses:
    """Create the part that detects two processes with one key. The delivery must exist."""
    second_processes = SecondProcesses(
        parts.env, boot, parts.stack.swim.table, parts.dialer.links, send=send, post=post
    )
    parts.delivery.listeners.update(second_processes.listeners)
    return second_processes
