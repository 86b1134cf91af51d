"""One node of cores: a stack, its timers, its links and its logs. Its network is ``tests/core_network.py``."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable
from random import Random
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.messages import LinkMessage
from gossamer.mesh.base.wire import decode, encode
from gossamer.mesh.protocol import effects as fx
from gossamer.mesh.protocol.effects import Effect, Event, Head, Slot
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.stack import Stack, StackConfig
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import Identity, Mesh, NodeId, Origin

if TYPE_CHECKING:
    from tests.core_network import Wire

MESH = Mesh("pair", b"pair-tag", b"pair-mesh-id-16b", None)
DIAL_TIMEOUT_NS = 1 * SECOND
BACKOFF_NS = (200 * MILLISECOND, 5 * SECOND)


class QuickSuite:
    """A stand-in for Ed25519: keyed hashes that anybody could forge, and nobody here does."""

    def keypair(self, seed: bytes) -> tuple[bytes, bytes]:
        public = hashlib.blake2b(seed, digest_size=32).digest()
        return public, public

    def sign(self, secret: bytes, message: bytes) -> bytes:
        return hashlib.blake2b(message, key=secret).digest()

    def verify(self, public: bytes, message: bytes, signature: bytes) -> bool:
        return len(public) == 32 and hashlib.blake2b(message, key=public).digest() == signature


class End:
    """One end of a link."""

    def __init__(self, owner: Box, peer: Box) -> None:
        self.owner, self.peer = owner, peer
        self.open = True
        self.other: End
        self.last_arrival = 0


class Box:
    """One node: a stack, its timers, its links, and the logs it holds."""

    def __init__(self, wire: Wire, name: str, identity: Identity, config: StackConfig) -> None:
        self.wire, self.name, self.config = wire, name, config
        self.identity = identity
        self.id = self.identity.id
        self.address = f"{name}:1"
        self.logs: dict[Slot, list[tuple[int, bytes]]] = {}  # (last sequence, hash) of every frame
        self.lives = 0
        self.boot(1)

    def boot(self, incarnation: int) -> None:
        self.lives += 1
        rng = Random(f"{self.wire.seed}/{self.name}/{self.lives}")
        self.stack = Stack(self.identity, MESH, self.config, rng, name=self.name, incarnation=incarnation)
        self.origin = Origin.of(self.id, self.lives.to_bytes(8, "big"))
        self.alive, self.frozen_at = True, 0
        self.frozen = False
        self.parked: list[tuple[int, Callable[[], None]]] = []
        self.timers: dict[Hashable, int] = {}
        self.links: dict[NodeId, End] = {}
        self.wishes: dict[NodeId, int] = {}  # generation
        self.facts: list[tuple[int, Fact]] = []

    def run(self, event: Event) -> None:
        life = self.lives
        for effect in self.stack.handle(event, self.wire.now):
            if self.lives == life and self.alive:
                self.perform(effect)

    def later(self, after_ns: int, act: Callable[[], None]) -> None:
        """Do something of this node's at a later time: not while it is frozen, not in another life."""
        life = self.lives

        def due() -> None:
            if self.lives != life or not self.alive:
                return
            if self.frozen:
                self.parked.append((self.wire.now, act))
            else:
                act()

        self.wire.at(self.wire.now + after_ns, due)

    def perform(self, effect: Effect) -> None:
        match effect:
            case fx.Send(peer, message):
                self.transmit(peer, message)
            case fx.Push(held, peers):
                assert held.size > 0, "a push belongs to a held frame"
                for peer in peers:
                    if (self.name, self.wire.by_id[peer].name) in self.wire.full:
                        refused = fx.PushRefused(peer, held.slot, held.head)
                        self.later(0, lambda refused=refused: self.run(refused))
                    else:
                        self.send_frame(peer, held.slot, held.first, held.head)
            case fx.Serve(peer, slot, after):
                first = 1
                for last, digest in self.logs.get(slot, []):
                    if last > after:
                        self.send_frame(peer, slot, first, Head(last, digest))
                    first = last + 1
                self.later(0, lambda: self.run(fx.Served(peer, slot, first - 1)))
            case fx.SetTimer(key, after_ns):
                assert after_ns >= 0
                self.timers[key] = generation = next(self.wire.ticket)
                self.later(after_ns, lambda: self.ring(key, generation))
            case fx.CancelTimer(key):
                self.timers.pop(key, None)
            case fx.Connect(member, addresses):
                if not addresses:
                    return
                self.wishes[member] = generation = next(self.wire.ticket)
                self.dial(member, generation, BACKOFF_NS[0])
            case fx.Reach(member):
                if self.wire.by_id[member].alive:
                    self.later(0, lambda: self.run(fx.Reached(member)))
            case fx.Forget(member):
                self.wishes.pop(member, None)
            case fx.CloseLink(peer, cause):
                if end := self.links.get(peer):
                    self.close(end, cause)
            case fx.Emit(fact):
                self.facts.append((self.wire.now, fact))
                self.wire.say(f"{self.name}    {self.wire.fact_text(fact)}")

    def ring(self, key: Hashable, generation: int) -> None:
        if self.timers.get(key) == generation:
            del self.timers[key]
            self.run(fx.TimerFired(key))

    # -- links -------------------------------------------------------------------------------------------------------

    def dial(self, member: NodeId, generation: int, backoff_ns: int) -> None:
        target = self.wire.by_id[member]
        if self.wishes.get(member) != generation or member in self.links:
            return
        self.wire.dials += 1

        def retry(refused: bool) -> None:
            if self.wishes.get(member) == generation and member not in self.links:
                self.run(fx.DialRefused(member, refused))
                pause = int(backoff_ns * self.wire.rng.uniform(0.5, 1))
                self.later(pause, lambda: self.dial(member, generation, min(2 * backoff_ns, BACKOFF_NS[1])))

        def knock() -> None:
            if self.wire.is_cut(self, target) or target.frozen:
                self.later(DIAL_TIMEOUT_NS, lambda: retry(False))
            elif not target.alive:
                self.later(self.wire.latency(), lambda: retry(True))
            elif member not in self.links:
                self.wire.link(self, target)

        self.later(2 * self.wire.latency(), knock)

    def transmit(self, peer: NodeId, message: LinkMessage) -> None:
        end = self.links.get(peer)
        if end is None:
            return
        self.wire.messages += 1
        self.wire.kinds[type(message)] += 1
        self.wire.say(f"{self.name}>{end.peer.name}  {self.wire.message_text(message)}")
        raw = encode(message)
        self.wire.carry(end, lambda other: self.wire.feed(other, fx.Received(self.id, decode(self.id, raw))))

    def send_frame(self, peer: NodeId, slot: Slot, first: int, head: Head) -> None:
        end = self.links.get(peer)
        if end is None:
            return
        self.wire.frames += 1
        self.wire.say(f"{self.name}>{end.peer.name}  frame {self.wire.slot_text(slot)} {first}..{head.seq}")
        self.wire.carry(end, lambda other: other.owner.take(self.id, slot, first, head))

    def take(self, peer: NodeId, slot: Slot, first: int, head: Head) -> None:
        log = self.logs.setdefault(slot, [])
        last = log[-1][0] if log else 0
        self.run(fx.Heard(peer))
        if head.seq <= last:
            self.run(fx.Repeated(peer, slot, head.seq))
        elif first > last + 1:
            self.run(fx.Gap(peer, slot, first))
        else:
            log.append((head.seq, head.hash))
            self.run(fx.Held(slot, first, head, peer, 100))

    def write(self, count: int = 1, stream: str = "main") -> None:
        """This node writes one frame of ``count`` operations."""
        slot = Slot(stream, self.origin)
        log = self.logs.setdefault(slot, [])
        last, previous = log[-1] if log else (0, b"")
        head = Head(last + count, hashlib.blake2b(previous + self.origin + stream.encode(), digest_size=16).digest())
        log.append((head.seq, head.hash))
        self.run(fx.Held(slot, last + 1, head, None, 100))

    def close(self, end: End, cause: str) -> None:
        """This end closes; the other learns it when the wire lets it."""
        if not end.open:
            return
        end.open = False
        self.links.pop(end.peer.id, None)
        self.wire.carry(end, lambda other: self.wire.end_closed(other, "closed"))
        self.run(fx.LinkClosed(end.peer.id, cause))

    # -- what a test does and asks -----------------------------------------------------------------------------------

    def leave(self) -> None:
        """The application ends it, in good order."""
        self.run(fx.Leave())
        self.alive = False

    def states(self) -> dict[str, str]:
        return {view.name: view.state for view in self.stack.members()}

    def vector(self) -> dict[Slot, tuple[int, bytes]]:
        return {slot: log[-1] for slot, log in self.logs.items() if log}

    def told(self, *kinds: type[Fact]) -> list[tuple[int, Any]]:
        return [(when, fact) for when, fact in self.facts if isinstance(fact, kinds)]
