"""The directory of audiences: which members hold a partial space, and which subscribe to a topic.

It is an ordinary space, so every member has it. Each key is a register, and begins with the member that writes it:

    ID holds STREAM        [replicas, is a keeper, has fetched the space]
    ID ended LOG STREAM    the last sequence of a log, after its writer has deleted its copy
    ID reads PATTERN       true
    ID owes LOG MEMBER     [after, up to]: published messages that this subscriber has not acknowledged

Any member may delete a key that is out of date. A member that misses one of its own writes it again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Annotated, Any, NamedTuple, TypeVar

import msgspec

from crdt import CrdtError
from crdt.engine.events import Event
from mesh.base.callbacks import Callbacks
from mesh.base.errors import MeshError
from mesh.base.messages import REPLICAS_MAX, SEQ
from mesh.protocol.effects import TRANSIENT, Slot
from mesh.protocol.generations import read_stream
from mesh.state.replica.replica import Replica
from mesh.state.replica.watch import Watch
from mesh.transport.frame import STREAM_BYTES_MAX
from mesh.transport.identity import NodeId, Origin

SPACE = "mesh.audiences"

K = TypeVar("K")
V = TypeVar("V")


class Entry(NamedTuple):
    """One holder of one space. ``is_complete``: it has fetched the space, or was there when it was created."""

    replicas: Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
    is_keeper: bool
    is_complete: bool


def may_be_partial(stream: str) -> bool:
    """False for the mesh's own spaces, which every member needs, and for what is no name of a space."""
    name, _ = read_stream(stream)
    is_own = name == "groups" or name.startswith(("mesh.", "gossamer.", TRANSIENT))
    return not is_own and 0 < len(stream.encode()) <= STREAM_BYTES_MAX


class Directory:
    """An index of ``SPACE``. ``open_space`` finds or creates its replica, which ``attach`` gets once there is one.

    A write that the disk refuses changes nothing, so callers compare the index with what they want, and try again.
    """

    def __init__(self, open_space: Callable[[], Replica]) -> None:
        self._open = open_space
        self._changes: _Changes | None = None
        self.holders: dict[str, dict[NodeId, Entry]] = {}  # by stream
        self.ended: dict[str, dict[Origin, int]] = {}  # by stream
        self.readers: dict[str, dict[NodeId, bool]] = {}  # by pattern
        self.owed: dict[str, dict[Origin, tuple[int, int]]] = {}  # by subscriber
        self.on_owed = Callbacks[Callable[[str, Origin], object]]()
        self.on_holders = Callbacks[Callable[[str], object]]()
        self.on_readers = Callbacks[Callable[[str], object]]()

    def attach(self, replica: Replica) -> None:
        """``replica`` holds the directory from now on."""
        self._changes = _Changes(replica, self._read)
        self._read(replica.doc.live_keys())

    def set_holder(self, node: NodeId, stream: str, entry: Entry | None) -> None:
        if self.holders.get(stream, {}).get(node) != entry:
            self._write(f"{node} holds {stream}", None if entry is None else [*entry])

    def set_ended(self, slot: Slot, seq: int | None) -> None:
        self._write(f"{slot.origin.node} ended {slot.origin.log.hex()} {slot.stream}", seq)

    def set_reader(self, node: NodeId, pattern: str, reads: bool) -> None:
        if (node in self.readers.get(pattern, ())) != reads:
            self._write(f"{node} reads {pattern}", reads or None)

    def set_owed(self, origin: Origin, subscriber: NodeId, seqs: tuple[int, int] | None) -> None:
        self._write(f"{origin.node} owes {origin.log.hex()} {subscriber}", None if seqs is None else [*seqs])

    def seal(self) -> None:
        """What was written here reaches the disk before anything that is written later."""
        if self._changes is not None:
            self._open().writer.seal()

    def _write(self, key: str, value: Any) -> None:
        with suppress(MeshError, CrdtError):
            replica = self._open()
            if replica.services.is_revoked:
                return  # each attempt would be reported as denied
            if value is None:
                replica.doc.delete(key)
            else:
                replica.doc.register(key).set(value)
            self._read([key])

    def _read(self, keys: Iterable[str]) -> None:
        doc = self._open().doc
        for key in keys:
            with suppress(ValueError):  # any member can write anything here
                member, verb, name = key.split(" ", 2)
                node, value = NodeId.parse(member), doc.get(key)
                if verb == "holds" and may_be_partial(name):
                    if _put(self.holders, name, node, _as(Entry, value)):
                        self.on_holders(name)
                elif verb == "reads":
                    if _put(self.readers, name, node, value is True or None):
                        self.on_readers(name)
                elif verb == "owes":
                    log, subscriber = name.split(" ", 1)
                    origin = Origin.of(node, bytes.fromhex(log))
                    if _put(self.owed, str(NodeId.parse(subscriber)), origin, _as(tuple[SEQ, SEQ], value)):
                        self.on_owed(subscriber, origin)
                elif verb == "ended":
                    log, stream = name.split(" ", 1)
                    _put(self.ended, stream, Origin.of(node, bytes.fromhex(log)), _as(SEQ, value))


class _Changes(Watch):
    """Passes the keys that changed to ``read``, in the next turn of the loop."""

    def __init__(self, replica: Replica, read: Callable[[Iterable[str]], None]) -> None:
        super().__init__(replica.watches, None, replica.services.config.watch_events_max)
        self._later, self._read = replica.services.later, read

    def feed(self, events: list[Event]) -> None:
        if not self.queued:
            self._later(lambda: self._read(dict.fromkeys(event.key for event in self.take_all())))
        super().feed(events)


def _as(kind: Any, value: object) -> Any:
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError:
        return None


def _put(index: dict[str, dict[K, V]], name: str, key: K, value: V | None) -> bool:
    """Whether that changed the index."""
    if index.get(name, {}).get(key) == value:
        return False
    if value is not None:
        index.setdefault(name, {})[key] = value
    elif len(index[name]) > 1:
        del index[name][key]
    else:
        del index[name]
    return True
