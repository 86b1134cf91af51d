"""The metrics and queues of a node without extensions."""

from collections import Counter
from functools import partial

from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.metrics import Fill, Labels, Metrics
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.protocol import facts
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.disk.volume import DiskSpace, disk_space
from gossamer.transport.base import Lane

MEMBER_STATES = ("alive", "suspect", "down", "left", "retired")
EVENTS = tuple(getattr(facts, class_name).name for class_name in facts.__all__ if class_name != "Fact")


def declare_metrics(metrics: Metrics, runtime: Runtime) -> None:
    """Declare the metrics of the core.

    Counters begin at 0 for each value of a label, since Prometheus would miss the increase that creates a series.
    """
    usage = runtime.env.usage
    traffic = runtime.dialer.traffic
    delivery = runtime.delivery
    history = runtime.facts
    metrics.computed(
        "counter",
        "cpu_usage_seconds_total",
        "CPU time of the node's process, in user and system mode.",
        (),
        lambda: {(): usage().cpu_s},
    )
    metrics.gauge(
        "memory_usage_bytes",
        "Resident memory of the node's process. On macOS it is the highest value so far.",
        lambda: usage().memory_bytes,
    )
    metrics.computed(
        "counter",
        "network_io_bytes_total",
        "Bytes on the links to members and clients, without the headers of WebSocket, TLS and TCP.",
        ("direction",),
        lambda: {("in",): traffic.received, ("out",): traffic.sent},
    )
    _declare_disk(metrics, runtime)
    metrics.gauge("links", "Open links to other members.", lambda: len(runtime.dialer.links))
    metrics.computed(
        "gauge",
        "members",
        "Members that this node knows, itself included: alive, suspect, down, left or retired. One without a disk "
        "counts as retired when it is down and another member has its name.",
        ("state",),
        partial(_members, runtime),
    )
    metrics.computed(
        "counter",
        "messages_sent_total",
        "Messages from this node: direct, durable, published, or request. Requests include calls and the mesh's own.",
        ("kind",),
        lambda: {
            ("direct",): delivery.direct.messages_sent,
            ("durable",): delivery.outbox.accepted,
            ("published",): runtime.topics.published,
            ("request",): delivery.direct.requests_sent,
        },
    )
    metrics.computed(
        "counter",
        "messages_dropped_total",
        "Messages and other items that were not delivered, by the identifiers of `node.dropped`.",
        ("reason",),
        lambda: {
            (reason.value,): max(history.dropped[reason], history.reported_drops[reason]) for reason in DropReason
        },
    )
    metrics.computed(
        "counter",
        "events_total",
        "Events of this node, by name.",
        ("event",),
        lambda: {(name,): history.counts[name] for name in (*EVENTS, *history.counts)},
    )


def _declare_disk(metrics: Metrics, runtime: Runtime) -> None:
    def space() -> DiskSpace:
        return disk_space(runtime.storage) or DiskSpace(0, 0, 0)

    metrics.gauge("disk_size_bytes", "Size of the data directory's volume. 0 without a disk.", lambda: space().total)
    metrics.gauge(
        "disk_free_bytes",
        "Free space on that volume, with the unused pages of `state.db`. 0 without a disk.",
        lambda: space().free,
    )
    metrics.gauge(
        "state_size_bytes", "Spaces, tasks, blobs and all other records in `state.db`.", lambda: space().state
    )


def _members(runtime: Runtime) -> dict[Labels, int]:
    members = runtime.stack.swim.table.by_name()
    present = {member.record.name for member in members if member.state.is_present}
    counts = Counter[str]()
    for member in members:
        record = member.record
        # Without a disk a process has a new key at each start, so the crashed member itself never returns.
        is_replaced = member.state.word == "down" and not record.durable and record.name in present
        is_retired = not member.state.is_present and runtime.spaces.is_retired(record.node)
        counts["retired" if is_replaced or is_retired else member.state.word] += 1
    return {(state,): counts[state] for state in MEMBER_STATES}


def declare_queues(metrics: Metrics, runtime: Runtime, config: NodeConfig) -> None:
    queue = metrics.queue
    links = runtime.dialer.links
    lanes = config.dialer.lanes
    delivery = runtime.delivery
    topics = runtime.topics
    spaces = runtime.spaces

    def unsent(lane: Lane) -> Fill:
        limit = lanes.control_bytes_max if lane is Lane.CONTROL else lanes.outbound_bytes_max
        return max((link.queued(lane) for link in links.values()), default=0), limit

    def unread() -> Fill:
        return max((link.unread for link in links.values()), default=0), lanes.window_bytes

    for lane, description in (
        (Lane.CONTROL, "Frames of the protocols for one peer. At the limit the link is closed."),
        (Lane.DIRECT, "Messages and requests for one peer. At the limit senders wait."),
        (Lane.BROADCAST, "Changes and published messages for one peer. At the limit it has to fetch them later."),
        (Lane.SYNC, "Repair and messages of low priority for one peer. At the limit senders wait."),
    ):
        queue(f"link_{lane.name.lower()}", "bytes", description, partial(unsent, lane))
    queue("link_unread", "bytes", "Frames from one peer that are not processed yet. At the limit it waits.", unread)
    queue(
        "handshakes",
        "items",
        "Incoming connections that have not proven their identity. At the limit one of the oldest is closed.",
        runtime.dialer.handshakes_fill,
    )
    queue(
        "loopback", "bytes", "Messages of this node to itself. At the limit senders wait.", delivery.out.loopback.fill
    )
    queue(
        "short_replies",
        "items",
        "Receipts and refusals for one peer whose link is full. At the limit they are dropped.",
        delivery.out.soon_fill,
    )
    busy = "At the limit requests raise `Busy`, and messages"
    kinds = delivery.handlers.for_program
    running = "Running handlers of messages or of requests, whichever are more"
    queue("handlers", "items", f"{running}. {busy} wait.", lambda: max(kind.fill() for kind in kinds))
    queue(
        "handlers_of_peer",
        "items",
        f"{running}, for one peer. {busy} wait.",
        lambda: max(kind.peer_fill() for kind in kinds),
    )
    bodies = "Unfinished messages of one peer, or its requests and their replies, whichever are larger."
    queue("handler_bodies", "bytes", f"{bodies} {busy} are dropped.", lambda: max(kind.held.fill() for kind in kinds))
    queue(
        "streams",
        "items",
        "Streams that this node sends. At the limit readers get `Busy`.",
        delivery.feeds.for_program.fill,
    )
    queue(
        "outbox",
        "bytes",
        "Durable messages for one receiver. At the limit `send` raises `OutboxFull`.",
        delivery.outbox.fill,
    )
    again = "At the limit it has to send them again."
    queue("inbox", "items", f"Durable messages from one sender that wait for a handler. {again}", delivery.inbox.fill)
    queue(
        "inbox_bodies", "bytes", f"The bodies of durable messages from one sender. {again}", delivery.inbox.bytes_fill
    )
    queue("dead_letters", "items", "Dead letters. At the limit the oldest is deleted.", delivery.outbox.dead.fill)
    queue("publish", "bytes", "Published messages that are not signed yet. `on_full` applies.", topics.publish_fill)
    queue(
        "subscription",
        "bytes",
        "Unread messages of one subscription. At the limit the oldest are dropped.",
        topics.subscription_fill,
    )
    later = "that wait for earlier frames. At the limit they are fetched again later."
    queue("topic_frames", "bytes", f"Frames of topics {later}", topics.early_fill)
    queue("space_frames", "bytes", f"Frames of spaces {later}", spaces.early_fill)
    queue(
        "disk",
        "bytes",
        "Writes that wait for the disk. At the limit a write raises `BacklogFull`.",
        lambda: (spaces.journal.backlog, config.state.backlog_bytes_max),
    )
    queue(
        "confirmations",
        "items",
        "Requests of `confirm` from other members that wait for this disk. At the limit the oldest has to be repeated.",
        spaces.confirmations.fill,
    )
    queue(
        "watch",
        "items",
        "Unread changes of one `space.watch()`. At the limit only the latest of each place is kept.",
        spaces.watch_fill,
    )
