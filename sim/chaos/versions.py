"""Simulates older and newer versions of a node in the same mesh.

An older node does not know some kinds of link messages, and answers them with ``UnknownKind``. A newer node sends
unknown kinds of messages, adds an unknown field to its changes, and can write an unknown operation.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.mesh.base.messages import ConfirmAsk, Durable, DurableAsk, Evidence, Gone, LinkMessage, Past, UnknownKind
from gossamer.sim.base.faults import Fault
from gossamer.sim.chaos.byzantine import every, links_of, swap, undo_all
from gossamer.transport.base import MILLISECOND, Lane
from gossamer.transport.frame import is_signed_frame, seal
from gossamer.transport.identity import LOG_BYTES

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

OLDER_LACKS: tuple[type[LinkMessage], ...] = (ConfirmAsk, Durable, DurableAsk, Evidence, Gone, Past)
UNKNOWN_KIND = 0x5A  # a tag that no link message has
UNKNOWN_OPERATION = 99
FIELD_OF_TOMORROW = "a field of tomorrow"
SEND_EVERY_NS = 200 * MILLISECOND


class _NewerChange:
    """Wraps a change, and appends an unknown field to its encoding."""

    def __init__(self, change: Any) -> None:
        self._change = change

    def item(self) -> bytes:
        fields = msgspec.msgpack.decode(self._change.item())
        fields += [[]] * (4 - len(fields))
        return msgspec.msgpack.encode([*fields, FIELD_OF_TOMORROW])

    def __getattr__(self, name: str) -> Any:
        return getattr(self._change, name)


def older(world: World, node: SimNode, lacks: Iterable[type[LinkMessage]] = OLDER_LACKS) -> Fault:
    """Make ``node`` behave like an older version, which does not know the message classes ``lacks``. Its links are
    reopened."""
    fault = world.fault("older", node.name)
    if fault.muted:
        return fault
    runtime = node.inside
    kinds = {message_type.__struct_config__.tag for message_type in lacks}
    receive = runtime._on_frame

    def receive_known(link: Any, lane: Lane, raw: bytes) -> None:
        # A message is a MessagePack array that begins with its tag, so the tag is its second byte.
        if len(raw) > 1 and raw[1] in kinds and not is_signed_frame(raw):
            fault.fire()
            runtime._send(link.peer, UnknownKind(raw[1]))
            link.consumed(lane, len(raw))
        else:
            receive(link, lane, raw)

    def send_known(peer: Any, message: Any) -> bool:
        return True if message.__struct_config__.tag in kinds else bool(send(peer, message))

    send = runtime._send
    fault.undo_with(undo_all(swap(runtime, "_on_frame", receive_known), swap(runtime, "_send", send_known)))
    for link in links_of(node):
        link.close("closed")
    world.note("older", node.name)
    return fault


def newer(world: World, node: SimNode) -> Fault:
    """Make ``node`` behave like a future version. It sends five messages of an unknown kind per second on each link,
    and adds an unknown field to each change."""
    fault = world.fault("newer", node.name)
    if fault.muted:
        return fault
    doc = node.inside.spaces._replica("main").doc
    committed = doc.on_change

    def send_unknown() -> None:
        for link in links_of(node):
            fault.fire()
            link.try_send(Lane.CONTROL, msgspec.msgpack.encode([UNKNOWN_KIND, "what for", 1]))

    def commit(change: Any) -> None:
        fault.fire()
        committed(_NewerChange(change))

    doc.on_change = commit
    stop = every(world, node, SEND_EVERY_NS, send_unknown)

    def undo() -> None:
        doc.on_change = committed
        stop()

    fault.undo_with(undo)
    world.note("newer", node.name)
    return fault


def write_of_tomorrow(world: World, node: SimNode, stream: str) -> None:
    """Send two authentic frames of a new log of ``node``: one with an unknown operation, and then an ordinary one."""
    runtime = node.inside
    log = world.seed.stream(f"versions/{node.name}").randbytes(LOG_BYTES)
    head = bytes(16)
    hlc = (world.loop.now // MILLISECOND) << 16
    counter = msgspec.msgpack.decode(_increment())
    for first, item in ((1, [0, 0, [[UNKNOWN_OPERATION, "x"]]]), (2, counter)):
        frame = seal(
            runtime.identity,
            runtime.mesh,
            stream=stream,
            log=log,
            first=first,
            count=1,
            hlc=hlc + first,
            previous=head,
            items=[msgspec.msgpack.encode(item)],
        )
        head = frame.digest
        for link in links_of(node):
            link.try_send(Lane.BROADCAST, frame.raw)


def _increment() -> bytes:
    from gossamer.crdt import Document

    changes: list[Any] = []
    Document("x", on_change=changes.append).counter("after").increment()
    item: bytes = changes[0].item()
    return item
