"""The inside of the product, for tests. No other test reads a private attribute, so a change of structure changes this
file alone: ``inside.outbox(node)`` is the outbox of a node, wherever it lies."""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.mesh.extensions.records.extension import RecordsExtension

if TYPE_CHECKING:
    from gossamer.mesh.base.dispatch import Handled
    from gossamer.mesh.base.messages import LinkMessage
    from gossamer.transport.identity import NodeId

    class Component(Protocol):
        """Part of a node that handles link messages."""

        handles: Handled


def receive(component: Component, sender: NodeId, message: LinkMessage) -> Any:
    """Let ``component`` handle ``message``, as if it came from ``sender``."""
    return component.handles[type(message)](sender, message)


def send(node: Any, to: NodeId, message: LinkMessage) -> bool:
    """Send any message over the link from ``node``, also one that no correct node sends."""
    return bool(runtime(node)._send(to, message))


def put(thing: object, **values: Any) -> None:
    """Set private attributes: ``put(shares, max=3)``."""
    for name, value in values.items():
        assert hasattr(thing, f"_{name}"), f"{type(thing).__name__} has no _{name}"
        setattr(thing, f"_{name}", value)


# Nodes and their parts
answers = attrgetter("_runtime.delivery.answers")
causes = attrgetter("_runtime.delivery.causes")
context = attrgetter("_context")
delivery = attrgetter("_runtime.delivery")
dialer = attrgetter("_runtime.dialer")
direct = attrgetter("_runtime.delivery.direct")
feeds = attrgetter("_runtime.delivery.feeds")
handlers = attrgetter("_runtime.delivery.handlers")
inbox = attrgetter("_runtime.delivery.inbox")
links = attrgetter("_runtime.dialer.links")
outbox = attrgetter("_runtime.delivery.outbox")
relay = attrgetter("_runtime.delivery.relay")
runtime = attrgetter("_runtime")
serving = attrgetter("_runtime.serving")
spaces = attrgetter("_runtime.spaces")
stack = attrgetter("_runtime.stack")
streams = attrgetter("_runtime.delivery.streams")
tell = attrgetter("_on_fact")
topics = attrgetter("_runtime.topics")
write_for_one_turn = attrgetter("_write_for_one_turn")

# Messages
hand_on = attrgetter("_hand_on")
soon = attrgetter("_soon")
at_work = attrgetter("_feeds")
boxes = attrgetter("_boxes")
held = attrgetter("_held")
keyed = attrgetter("_keyed")
life = attrgetter("_life")
live = attrgetter("_live")
lives = attrgetter("_lives")
logs = attrgetter("_logs")
offers = attrgetter("_offers")
perform = attrgetter("_perform")
publisher = attrgetter("_publisher")
readers = attrgetter("_readers")
reading = attrgetter("_reading")
running = attrgetter("_running")
senders = attrgetter("_senders")
shares = attrgetter("_shares")
storage = attrgetter("_storage")
waiting = attrgetter("_waiting")
GIVE_UP = "_give_up"  # of ``Topics``: what is missing will not come

# Membership and repair
prober = attrgetter("_prober")
sources = attrgetter("_sources")

# Spaces
asks = attrgetter("_asks")
confirms = attrgetter("_confirms")
events = attrgetter("_events")
next_of = attrgetter("_next")
disk = attrgetter("_disk")
decisions = attrgetter("_decisions")
lanes = attrgetter("_lanes")
replica = attrgetter("_replica")
replicas = attrgetter("_replicas")
services = attrgetter("_services")
transfers = attrgetter("_transfers")
values = attrgetter("_values")
writer = attrgetter("_writer")

# Values
apply_each = attrgetter("_apply_each")
buffer = attrgetter("_buffer")
checked = attrgetter("_checked")
clock = attrgetter("_clock")
decode_item = attrgetter("_decode_item")
doc = attrgetter("_doc")
held_bytes = attrgetter("_bytes")
history = attrgetter("_history")
kept = attrgetter("_kept")
news = attrgetter("_news")
ops = attrgetter("_ops")
path = attrgetter("_path")
place = attrgetter("_place")
root = attrgetter("_root")
commit = attrgetter("_commit")
drop_implied_deps = attrgetter("_drop_implied_deps")
purge_type = attrgetter("_purge")
forget_type = attrgetter("_forget")
write = attrgetter("_write")
standalone_decode = attrgetter("_standalone_decode")
store = attrgetter("_store")
transaction = attrgetter("_transaction")

# Links
closed = attrgetter("_closed")
committed = attrgetter("_committed")
conduit = attrgetter("_conduit")
conduits = attrgetter("_conduits")
connections = attrgetter("_connections")
connector = attrgetter("_connector")
core = attrgetter("_core")
hello = attrgetter("_hello")
let_go = attrgetter("_let_go")
linked = attrgetter("_links")
listeners = attrgetter("_listeners")
on_message = attrgetter("_on_message")
prove = attrgetter("_prove")
queue = attrgetter("_queue")
socket = attrgetter("_socket")
transport = attrgetter("_transport")

# Discovery
answered = attrgetter("_answered")
entries = attrgetter("_entries")
genuine = attrgetter("_genuine")
refresh = attrgetter("_refresh")
scout_sockets = attrgetter("_sockets")
hinted = attrgetter("_hinted")

# The simulator, and asyncio
changed = attrgetter("_changed")
deliveries = attrgetter("_delivery")
scheduled = attrgetter("_scheduled")
users = attrgetter("_users")


def added(node: Any) -> list[Any]:
    """The agents of a node."""
    return AgentsExtension.of(node).added


# Kept records


def keepers_of(node: Any, id: str) -> tuple[bytes, ...]:
    """Where a new task of that id would be kept."""
    return RecordsExtension.of(node).records.members.place(id)


def server_events(world: Any) -> list[Any]:
    """What the supervised servers of a world have received and done."""
    return world._transcript.events


def world_ns(component: Any) -> int | None:
    """The time of the simulated world in which a part of a node runs, if it does."""
    return getattr(getattr(component._env, "_loop", None), "now", None)


def open_copies(node: Any, id: str) -> list[Any]:
    """The headers of the open records that a node holds under the id of a task."""
    return [
        each.header for each in RecordsExtension.of(node).records.keeper.store.open.values() if each.header.id == id
    ]


def watched_records(node: Any) -> list[str]:
    """The keys of the records for whose changes readers on this node wait."""
    return [*RecordsExtension.of(node).records._watches._local]


def announce(node: Any, status: str) -> None:
    """Let a node show ``status`` to all members."""
    node._context.members.announce(status)


def blob_shard(node: Any) -> Any:
    """A node's share of all blobs."""
    return BlobsExtension.of(node).shard


def blob_store(node: Any) -> Any:
    """The blobs on the disk of a node."""
    return blob_shard(node).store


def call_transfers(node: Any) -> dict[int, Any]:
    """The transfers of large values that the calls of ``node`` have open."""
    return AgentsExtension.of(node).host.caller._transfers._open


def open_keys(node: Any) -> list[str]:
    """The keys of the open records of which ``node`` has a copy."""
    return [*RecordsExtension.of(node).records.keeper.store.open]


def renewal_wake(lease: Any) -> Any:
    """The event that lets a lease renew at once."""
    return lease._claim._wake


def envelopes(runtime: Any) -> Any:
    """What encrypts its messages on private topics."""
    return runtime.topics._envelopes


def topic_key(runtime: Any, cover: str) -> bytes:
    """The key with which it encrypts them now."""
    return envelopes(runtime)._key(cover).secret


def witness_store(sharing: Any) -> Any:
    """The store in which a node keeps the heads of other audit logs."""
    return sharing._store


def owner_of(exchange: Any) -> NodeId:
    """The node on which that exchange of a partial space runs."""
    return exchange._replica.state.node


async def compact(node: Any) -> None:
    """Clean up and compact all spaces, as ``gossamer compact`` does."""
    assert not await node._runtime.spaces.erasure.run()


def write_rights(runtime: Any) -> Any:
    """What decides which writes count there."""
    return runtime.spaces._services.rights


def close_log(space: Any, actor: str) -> None:
    """Close the log of ``actor`` without retiring its node."""
    space._doc.retire(actor)


def decisions_of(host: Any) -> Any:
    """The document with the decisions of a simulated node."""
    return host.inside.spaces._decisions._doc


async def unrecorded_claim(lock: Any) -> Any:
    """Acquire ``lock`` as a task of 0.3 does, without its journal."""
    return await lock._claim()


def watches(node):
    """The readers of the changes in the space "main"."""
    return node.space()._replica.watches


def of_peer(part: Any) -> list[Any]:
    """The peers that take places of the program's handlers, or of its streams."""
    capacities = part.for_program if isinstance(part.for_program, tuple) else [part.for_program]
    return [peer for capacity in capacities for peer in capacity._of_peer]


def sql(space: Any, statement: str, **options: Any) -> Any:
    """Run a statement as a control request does."""
    return space._sql(statement, **options)


def knows_of_a_copy_elsewhere(node: Any) -> bool:
    """Whether a member has reported all of this node's writes to "main". Unlike a client's status, it asks none."""
    return bool(node._running("a test").spaces.confirmations.is_reported(node.space()._replica.state.own))


def running_statements(space: Any) -> int:
    """How many statements have a thread and a snapshot."""
    return sum(job.snapshot is not None for job in space._replica.indexes.statements._jobs)


def copy_of_semaphore(lock: Any) -> Any:
    """Open a raw ``_multiprocessing.SemLock`` again, as a child process does."""
    return type(lock)._rebuild(lock.handle, lock.kind, lock.maxvalue, lock.name)


def digest_of_catalog(catalog: Any) -> bytes:
    """What a member sends to fetch the folders that it lacks."""
    return catalog._digest


def transport_of(pooled: Any) -> Any:
    """The asyncio transport behind the node's end of a client's pooled connection."""
    return pooled._writer.transport


def rows_of(table: Any) -> Any:
    """The records of a table as plain values, with their index and constraints."""
    return table._rows


def stores_of(doc: Any) -> Any:
    """The objects at the top of a document, also the hidden and the empty ones."""
    return doc._root.children


def sqlite_connection(db):
    """The connection of SQLite behind one of ``gossamer.dbapi``."""
    return db._session.file.connection
