"""The replicated directory of which members hold each partial space, and which subscribe to each topic.

It is an ordinary space, so every member has it. Each key is a register, and consists of the id of the member that
writes it, one of the verbs below, and a subject.

Any member may delete a key that is out of date. If the key was still needed, its member writes it again.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Annotated, Any, NamedTuple

import msgspec

from gossamer.crdt import CrdtError
from gossamer.crdt.engine.events import Event
from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.messages import REPLICAS_MAX, SEQ
from gossamer.mesh.protocol.effects import TRANSIENT, Slot
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.replica.watch import Watch
from gossamer.transport.frame import STREAM_BYTES_MAX
from gossamer.transport.identity import NodeId, Origin

SPACE = "mesh.audiences"

HOLDS = "holds"  # followed by a stream. The value is a ``HolderEntry``
ENDED = "ended"  # followed by a log id and a stream: that log's last sequence number, once its writer has no copy
READS = "reads"  # followed by a pattern of topics. The value is true
OUTSTANDING = "owes"  # followed by a log id and a subscriber: the range of messages that it has not acknowledged


class HolderEntry(NamedTuple):
    """Describes one holder of one space."""

    replicas: Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
    is_keeper: bool
    is_complete: bool  # it has fetched the space, or was present when the space was created


def may_be_partial(stream: str) -> bool:
    """Whether ``stream`` is a valid name, and not one of the mesh's own spaces, which every member needs."""
    name, _ = read_stream(stream)
    is_own = name == "groups" or name.startswith(("mesh.", "gossamer.", TRANSIENT))
    return not is_own and 0 < len(stream.encode()) <= STREAM_BYTES_MAX


class Directory:
    """An index of ``SPACE``. ``open_space`` returns its replica, and calls ``attach`` if it has to create it.

    A write that fails raises nothing. So callers compare the index with what they want, and try again.
    """

    def __init__(self, open_space: Callable[[], Replica]) -> None:
        self._open = open_space
        self._changes: _ChangedKeys | None = None
        self.holders: dict[str, dict[NodeId, HolderEntry]] = {}  # by stream
        self.ended: dict[str, dict[Origin, int]] = {}  # by stream
        self.readers: dict[str, dict[NodeId, bool]] = {}  # by pattern
        self.outstanding: dict[str, dict[Origin, tuple[int, int]]] = {}  # by subscriber
        self.on_outstanding = Callbacks[Callable[[str, Origin], object]]()
        self.on_holders = Callbacks[Callable[[str], object]]()
        self.on_readers = Callbacks[Callable[[str], object]]()

    def attach(self, replica: Replica) -> None:
        """Index the entries in ``replica``, and watch it from now on."""
        self._changes = _ChangedKeys(replica, self._read)
        self._read(replica.doc.live_keys())

    def set_holder(self, node: NodeId, stream: str, entry: HolderEntry | None) -> None:
        if self.holders.get(stream, {}).get(node) != entry:
            self._write(f"{node} {HOLDS} {stream}", None if entry is None else [*entry])

    def set_ended(self, slot: Slot, seq: int | None) -> None:
        self._write(f"{slot.origin.node} {ENDED} {slot.origin.log.hex()} {slot.stream}", seq)

    def set_reader(self, node: NodeId, pattern: str, reads: bool) -> None:
        if (node in self.readers.get(pattern, ())) != reads:
            self._write(f"{node} {READS} {pattern}", reads or None)

    def set_outstanding(self, origin: Origin, subscriber: NodeId, seqs: tuple[int, int] | None) -> None:
        self._write(f"{origin.node} {OUTSTANDING} {origin.log.hex()} {subscriber}", None if seqs is None else [*seqs])

    def seal(self) -> None:
        """Sign the pending entries, so that they reach the disk before anything that is written later."""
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
                node = NodeId.parse(member)
                value = doc.get(key)
                if verb == HOLDS and may_be_partial(name):
                    if _put(self.holders, name, node, _convert_or_none(HolderEntry, value)):
                        self.on_holders(name)
                elif verb == READS:
                    if _put(self.readers, name, node, value is True or None):
                        self.on_readers(name)
                elif verb == OUTSTANDING:
                    log, subscriber = name.split(" ", 1)
                    origin = Origin.of(node, bytes.fromhex(log))
                    if _put(
                        self.outstanding,
                        str(NodeId.parse(subscriber)),
                        origin,
                        _convert_or_none(tuple[SEQ, SEQ], value),
                    ):
                        self.on_outstanding(subscriber, origin)
                elif verb == ENDED:
                    log, stream = name.split(" ", 1)
                    _put(self.ended, stream, Origin.of(node, bytes.fromhex(log)), _convert_or_none(SEQ, value))


class _ChangedKeys(Watch):
    """Passes the keys that changed to ``read``, in the next turn of the loop."""

    def __init__(self, replica: Replica, read: Callable[[Iterable[str]], None]) -> None:
        super().__init__(replica.watches, None, replica.services.config.watch_events_max)
        self._later = replica.services.later
        self._read = read

    def feed(self, events: list[Event]) -> None:
        if not self.queued:
            self._later(lambda: self._read(dict.fromkeys(event.key for event in self.take_all())))
        super().feed(events)


def _convert_or_none(kind: Any, value: object) -> Any:
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError:
        return None


def _put[K, V](index: dict[str, dict[K, V]], name: str, key: K, value: V | None) -> bool:
    """Set ``index[name][key]``, or delete it for ``None``. Returns whether the index has changed."""
    if index.get(name, {}).get(key) == value:
        return False
    if value is not None:
        index.setdefault(name, {})[key] = value
    elif len(index[name]) > 1:
        del index[name][key]
    else:
        del index[name]
    return True
