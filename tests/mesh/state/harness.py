"""Several nodes' spaces on one table: virtual time, real frames, and wires that a test may cut, shuffle and repeat."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

from gossamer.crdt import Document
from gossamer.mesh.base.messages import BlockRequest, Evidence, LinkMessage, SnapshotDone, Want
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.base.wire import decode, encode
from gossamer.mesh.core.snapshot_offers import Messages, SnapshotOffers
from gossamer.mesh.protocol.departures import Departures
from gossamer.mesh.protocol.effects import Event, Held, Slot
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.record import PROTOCOL_VERSION
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.memory import MemoryStorage
from gossamer.mesh.state.disk.pieces import PieceReader
from gossamer.mesh.state.replica.logs import own_log
from gossamer.mesh.state.replica.logs.secret_change import belong
from gossamer.mesh.state.replica.model.actions import Actions
from gossamer.mesh.state.replica.model.fork_proof import hear
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.space import Space
from gossamer.mesh.state.spaces import Spaces
from gossamer.transport.base import KeyRange, Put, Storage, StorageFault
from gossamer.transport.frame import seal
from gossamer.transport.identity import Identity, Mesh, NodeId, Origin
from tests import inside
from tests.fake_env import FakeEnv, FastSuite

MESH = Mesh("test", b"test-tag", b"test-mesh-id-16.", None)


class Disk(MemoryStorage):
    """A disk that outlives its node, can be full, copied, and lose single records."""

    __slots__ = ("broken", "commits", "full", "gate", "unreadable")

    def __init__(self) -> None:
        super().__init__()
        self.full = False
        self.commits = 0
        self.broken: list[tuple[str, bytes]] = []
        self.unreadable = False
        self.gate: Callable[[int], None] = lambda commits: None  # may raise, to cut the power before a commit

    def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        if self.full:
            raise StorageFault("no space left on device")
        self.gate(self.commits)
        super().commit(puts, deletes)
        self.commits += 1

    def get(self, table: str, key: bytes) -> bytes | None:
        if self.unreadable:
            raise StorageFault("input/output error")
        return super().get(table, key)

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        if self.unreadable:
            raise StorageFault("input/output error")
        return super().scan(table, first, after)

    def damage(self, table: str, key: bytes) -> None:
        self.broken.append((table, key))
        super().commit([], [(table, key, key + b"\0")])

    def damaged(self) -> Sequence[tuple[str, bytes]]:
        return tuple(self.broken)

    def copy(self) -> Disk:
        twin = Disk()
        inside.put(
            twin,
            keys={table: list(keys) for table, keys in self._keys.items()},
            values={table: dict(values) for table, values in self._values.items()},
        )
        return twin


class Members:
    """A member table in which every node has this version, and none is listed."""

    others = 0

    def __init__(self, table: Table) -> None:
        self.is_present = table.peers.__contains__
        self.left_for_good = set
        self.departures = Departures()

    def __iter__(self) -> Iterator[Any]:
        return iter(())

    def get(self, node: NodeId) -> Any:
        record = SimpleNamespace(version=PROTOCOL_VERSION, status="", name="", keeping="yes", incarnation=1)
        return SimpleNamespace(record=record)

    def name_of(self, node: NodeId) -> str:
        return node.short


class Peer:
    """One node: its spaces, what they told, and a stack that pushes everything to everyone it is linked to."""

    def __init__(self, table: Table, name: str, disk: Storage | None = None, seed: bytes | None = None,
                 mesh: Mesh | None = None, **config: Any) -> None:  # fmt: skip
        """Without ``mesh`` it is ``MESH``, and the disk does not say so: as after a release that kept no id."""
        self.table, self.name = table, name
        table.starts += 1
        self.env = table.env.node(f"{name}-{table.starts}")
        call_at = self.env.call_at
        self.env.call_at = lambda when, callback: call_at(when, partial(self._unless_dead, callback))  # type: ignore
        self.identity = Identity(seed or name.encode().ljust(32, b"."), self.env.suite)
        self.id = self.identity.id
        self.disk = disk if disk is not None else Disk()
        self.facts: list[Fact] = []
        self.events: list[Event] = []
        self.faults: list[tuple[NodeId, str]] = []
        self.credit = 0
        self.dead = False
        self.mesh = mesh or MESH
        if mesh is not None:
            belong(self.disk, self.identity, mesh, "data", bytes)
        self.offers = SnapshotOffers(self.env, on_expired=lambda _: None)
        self.spaces = Spaces(
            services := Services(
                env=self.env, identity=self.identity, mesh=self.mesh, storage=self.disk, config=StateConfig(**config),
                emit=self.facts.append, feed=self._feed, send=self._send, reach=self._reach, on_fault=self._on_fault,
            )
        )  # fmt: skip
        self.services = services
        self.network = services.network = SimpleNamespace(  # type: ignore[assignment]
            table=Members(table),
            post=self._reach,
            send_snapshot=partial(table.send_snapshot, self),
            on_part=lambda stream: None,
            is_unfinished=lambda stream: False,
            joining=SimpleNamespace(
                may_be_alone=True,
                awaits=lambda what, stream="": False,
                misses_mesh=lambda: False,
                describe_expiry=lambda: "",
                explained=lambda error: error,
            ),
        )
        self.spaces.read()
        self.spaces.open()
        table.peers[self.id] = self

    def space(self, name: str = "main") -> Space:
        return self.spaces.opened.space(name)

    def _on_fault(self, peer: NodeId, rule: str) -> None:
        self.faults.append((peer, rule))

    def _feed(self, event: Event) -> None:
        self.events.append(event)
        if isinstance(event, Held) and event.first and self.table.pushes:
            raw = self.spaces.logs.frame_at(event.slot, event.first)
            if raw is None:
                return  # withheld: the runtime feeds ``PushRefused``, and repair brings it later
            for peer in self.table.linked(self.id):
                if peer != event.source:
                    self.table.carry(self.id, peer, raw)

    def _send(self, peer: NodeId, message: LinkMessage) -> bool:
        if peer not in self.table.linked(self.id):
            return False
        self.table.carry(self.id, peer, encode(message))
        return True

    def _reach(self, peer: NodeId, message: LinkMessage) -> bool:
        """Over the wire between the two, or as if sealed through a third that has wires to both."""
        if self._send(peer, message):
            return True
        if set(self.table.linked(self.id)) & set(self.table.linked(peer)):
            self.table.relay(self.id, peer, encode(message))
            return True
        return False

    def receive(self, peer: NodeId, raw: bytes) -> None:
        if self.dead:
            return
        if raw[:1] == b"\x01":
            self.credit -= 1
            self.spaces.reception.receive(peer, raw, self._done)
            return
        message = decode(peer, raw)
        if type(message) in self.spaces.handles:
            self.spaces.handles[type(message)](peer, message)
        elif isinstance(message, Evidence):
            hear(
                peer, message, lambda _: self.spaces.reception, mesh=self.mesh, suite=self.env.suite,
                on_fault=self._on_fault,
            )  # fmt: skip
        elif isinstance(message, BlockRequest):
            self.table.send_all(self, peer, self.offers.answer(peer, message))
        elif isinstance(message, SnapshotDone):
            self.offers.end(peer, message.stream)
        elif isinstance(message, Want):
            self.table.serve(self, peer, Slot(message.stream, Origin(message.origin)), message.after)

    def _done(self) -> None:
        self.credit += 1

    def _unless_dead(self, callback: Callable[[], None]) -> None:
        if not self.dead:
            callback()

    def crash(self) -> None:
        """The power goes: nothing of this object happens any more."""
        self.dead = True
        self.table.peers.pop(self.id, None)

    def decide(self, decision: Callable[[SpaceState], Actions]) -> None:
        """Do what a function of ``mesh.state.replica`` decides for the space ``main``."""
        replica = inside.replicas(self.spaces)["main"]
        replica.perform(decision(replica.state))

    def told(self, kind: type[Fact]) -> list[Any]:
        return [fact for fact in self.facts if isinstance(fact, kind)]

    def fed(self, kind: type[Any]) -> list[Any]:
        return [event for event in self.events if isinstance(event, kind)]


class Table:
    """The nodes and the wires between them. Wires lose nothing unless told; time is virtual."""

    def __init__(self, seed: int = 0) -> None:
        self.env = FakeEnv(seed, suite=FastSuite())
        self.rng = Random(seed)
        self.peers: dict[NodeId, Peer] = {}
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.loss = 0.0
        self.delay_ms = 0
        self.pushes = True
        self.starts = 0
        self.relayed = 0
        self.snapshot_bytes = 0
        self.relay_loss = 0  # of the next relayed messages, so many are lost
        self.carried: list[bytes] = []

    def linked(self, node: NodeId) -> list[NodeId]:
        return [peer for peer in self.peers if peer != node and (node, peer) not in self.cut]

    def link_all(self) -> None:
        for peer in list(self.peers.values()):
            for other in self.linked(peer.id):
                peer.spaces.linked(other, True)
            peer.spaces.members([(each, "alive", True, self.env.mono()) for each in self.peers])

    def isolate(self, peer: Peer) -> None:
        self.cut |= {pair for other in self.peers for pair in ((peer.id, other), (other, peer.id))}

    def heal(self) -> None:
        self.cut.clear()

    def carry(self, source: NodeId, target: NodeId, raw: bytes) -> None:
        self.carried.append(raw)
        if self.rng.random() < self.loss:
            return
        delay = self.rng.randrange(self.delay_ms + 1) * 1_000_000
        self.env.call_at(self.env.mono() + delay, lambda: self._arrive(source, target, raw))

    def relay(self, source: NodeId, target: NodeId, raw: bytes) -> None:
        self.relayed += 1
        if self.relay_loss:
            self.relay_loss -= 1
        elif target in self.peers:
            self.env.call_at(self.env.mono(), lambda: self.peers[target].receive(source, raw))

    def _arrive(self, source: NodeId, target: NodeId, raw: bytes) -> None:
        peer = self.peers.get(target)
        if peer is not None and (source, target) not in self.cut:
            peer.receive(source, raw)

    def serve(self, peer: Peer, to: NodeId, slot: Slot, after: int) -> None:
        frames = peer.spaces.logs.frames_after(slot, after, 1 << 40)
        if frames is None:
            self.send_snapshot(peer, to, slot.stream, peer.spaces.logs.snapshot(slot.stream))
            return
        for raw in frames:
            self.env.call_at(self.env.mono(), partial(self._arrive, peer.id, to, raw))

    def send_snapshot(self, peer: Peer, to: NodeId, stream: str, snapshot: PieceReader) -> None:
        _, offer = peer.offers.open(to, stream, peer.spaces.logs.replica_of(stream), snapshot)
        self.send_all(peer, to, offer)

    def send_all(self, peer: Peer, to: NodeId, messages: Messages) -> None:
        for raw in filter(None, messages):
            self.snapshot_bytes += len(raw)
            self.env.call_at(self.env.mono(), partial(self._arrive, peer.id, to, raw))

    def repair(self, rounds: int = 4) -> None:
        """Everyone fetches from everyone what the other can serve and it lacks; nothing is lost meanwhile."""
        loss, delay = self.loss, self.delay_ms
        self.loss, self.delay_ms = 0.0, 0
        for _ in range(rounds):
            self.env.run_for(0.2)
            for peer in list(self.peers.values()):
                for other in [self.peers[node] for node in self.linked(peer.id)]:
                    for replica in list(inside.replicas(other.spaces).values()):
                        for log in list(replica.logs.values()):
                            mine = peer.spaces.logs.log_of(log.slot)
                            after = mine.head.seq if mine is not None else 0
                            own_log_seen(peer, log.slot, replica.servable(log))
                            if after < replica.servable(log):
                                self.serve(other, peer.id, log.slot, after)
            self.env.run_for(0.2)
        self.loss, self.delay_ms = loss, delay


def pair(**config: object) -> tuple[Table, Peer, Peer]:
    table = Table()
    a, b = Peer(table, "a", **config), Peer(table, "b", **config)
    table.link_all()
    return table, a, b


def slot_of(peer: Peer, name: str = "main") -> Slot:
    return inside.replicas(peer.spaces)[name].writer.own.slot


def own_log_seen(peer: Peer, slot: Slot, seq: int) -> None:
    """Somebody holds one of its own logs up to ``seq``."""
    if (replica := inside.replicas(peer.spaces).get(slot.stream)) is not None:
        replica.perform(own_log.on_peer_head(replica.state, slot.origin, seq))


def frames_of(a: Peer, count: int) -> list[bytes]:
    """One frame an increment."""
    for _ in range(count):
        a.space().counter("n").increment()
        a.env.run_for(0.01)
    frames = a.spaces.logs.frames_after(slot_of(a), 0, 1 << 30)
    assert frames is not None
    assert len(frames) == count
    return frames


def forged(peer: Peer, first: int, previous: bytes, amount: int) -> bytes:
    """A second history, signed by the real key."""
    items: list[bytes] = []
    doc = Document(str(slot_of(peer).origin), on_change=lambda change: items.append(change.item()))
    doc.counter("n").increment(amount)
    return sealed(peer, first, previous, items)


def sealed(peer: Peer, first: int, previous: bytes, items: list[bytes]) -> bytes:
    """A frame of one operation of ``peer``, with any body."""
    return seal(
        peer.identity, peer.mesh, stream="main", log=slot_of(peer).origin.log, first=first, count=1, hlc=1,
        previous=previous, items=items,
    ).raw  # fmt: skip


def write(peer: Peer, count: int, keys: int = 10) -> None:
    space = peer.space()
    for number in range(count):
        space.counter(str(number % keys)).increment()
