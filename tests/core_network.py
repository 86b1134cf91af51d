"""Cores on a wire of calls: two or more stacks, virtual time, and the faults a network has. No asyncio, no sockets.

A link is in order and loses frames only by ending. A cut is silent: what is sent across is held back, as TCP does,
and comes when the cut heals, unless an end closed meanwhile. A crash closes the links of the process; a frozen process
keeps them. The dialer of the runtime is imitated: one link a pair, back-off, ``Connect`` again starts at once.
"""

from __future__ import annotations

import dataclasses
import hashlib
import heapq
import math
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import count
from random import Random

from gossamer.mesh.base.messages import (
    Digest,
    Graft,
    Have,
    IHave,
    LinkMessage,
    Probe,
    ProbeAck,
    ProbeFor,
    ProbeVerdict,
    Prune,
    Records,
    Rumour,
    Shuffle,
    Vector,
    Want,
)
from gossamer.mesh.protocol import effects as fx
from gossamer.mesh.protocol.effects import Event, Head, Slot
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.record import decode as decode_record
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import Identity, NodeId
from tests.core_node import Box, End, QuickSuite


class Wire:
    """The world of a test: boxes, virtual time, faults."""

    def __init__(
        self, names: Iterable[str], *, seed: int = 0, latency_ms: tuple[float, float] = (0.5, 0.5),
        config: StackConfig | None = None,
    ) -> None:  # fmt: skip
        self.seed = seed
        self.rng = Random(f"wire/{seed}")
        self.now = SECOND
        self.ticket = count(1)
        self.queue: list[tuple[int, int, Callable[[], None]]] = []
        self.latency_ms = latency_ms
        self.places: dict[str, tuple[float, float]] = {}  # on a map in ms: how much further apart two nodes are
        self.cuts: set[frozenset[str]] = set()
        self.full: set[tuple[str, str]] = set()
        self.held_back: list[tuple[End, Callable[[End], None]]] = []
        self.lines: list[str] = []
        self.recording = False
        self.frames = self.dials = self.messages = 0
        self.kinds: Counter[type[LinkMessage]] = Counter()  # of messages sent
        names = list(names)
        keys = [Identity(hashlib.sha256(f"key {at}".encode()).digest(), QuickSuite()) for at in range(len(names))]
        keys.sort(key=lambda identity: identity.id)  # so that a dials before b
        self.boxes = {
            name: Box(self, name, key, config or StackConfig()) for name, key in zip(names, keys, strict=True)
        }
        self.by_id = {box.id: box for box in self.boxes.values()}
        for box in self.boxes.values():
            box.run(fx.Started((box.address,)))

    def __getitem__(self, name: str) -> Box:
        return self.boxes[name]

    def __iter__(self) -> Iterable[Box]:
        return iter(self.boxes.values())

    # -- time --------------------------------------------------------------------------------------------------------

    def at(self, when: int, act: Callable[[], None]) -> None:
        heapq.heappush(self.queue, (when, next(self.ticket), act))

    def run_for(self, seconds: float) -> None:
        until = self.now + int(seconds * SECOND)
        while self.queue and self.queue[0][0] <= until:
            self.now, _, act = heapq.heappop(self.queue)
            act()
        self.now = until

    def run_until(self, is_so: Callable[[], bool], within_s: float) -> float:
        """Run until it is so; how many seconds that took. Fails past ``within_s``."""
        start, until = self.now, self.now + int(within_s * SECOND)
        while not is_so():
            assert self.queue and self.queue[0][0] <= until, f"not so within {within_s} s"
            self.now, _, act = heapq.heappop(self.queue)
            act()
        return (self.now - start) / SECOND

    def latency(self) -> int:
        return int(self.rng.uniform(*self.latency_ms) * MILLISECOND)

    # -- links -------------------------------------------------------------------------------------------------------

    def distance_ns(self, one: Box, other: Box) -> int:
        """What the map adds to the latency between two."""
        here, there = self.places.get(one.name), self.places.get(other.name)
        return 0 if here is None or there is None else int(math.dist(here, there) * MILLISECOND)

    def is_cut(self, one: Box, other: Box) -> bool:
        return frozenset((one.name, other.name)) in self.cuts

    def carry(self, end: End, deliver: Callable[[End], None]) -> None:
        """Bring something to the other end, in order."""
        if self.is_cut(end.owner, end.peer):
            self.held_back.append((end, deliver))
            return
        delay = self.latency() + self.distance_ns(end.owner, end.peer)
        end.last_arrival = max(end.last_arrival, self.now + delay)

        def arrive() -> None:
            if self.is_cut(end.owner, end.peer):
                self.held_back.append((end, deliver))
            elif end.other.open:
                deliver(end.other)

        other = end.other.owner
        other.later(end.last_arrival - self.now, arrive)

    def feed(self, end: End, event: Event) -> None:
        end.owner.run(event)

    def end_closed(self, end: End, cause: str) -> None:
        if end.open:
            end.open = False
            end.owner.links.pop(end.peer.id, None)
            end.owner.run(fx.LinkClosed(end.peer.id, cause))

    def link(self, one: Box, other: Box) -> None:
        """A link comes up between two; an older one, half open perhaps, is replaced."""
        for box, peer in ((one, other), (other, one)):
            if old := box.links.get(peer.id):
                old.open = False
                del box.links[peer.id]
                box.run(fx.LinkClosed(peer.id, "replaced"))
        near, far = End(one, other), End(other, one)
        near.other, far.other = far, near
        one.links[other.id], other.links[one.id] = near, far
        self.say(f"{one.name}={other.name}  linked")
        rtt = int(sum(self.latency_ms) * MILLISECOND) + 2 * self.distance_ns(one, other)
        for box, peer in ((one, other), (other, one)):
            box.run(fx.LinkUp(peer.id, rtt))

    def meet_all(self, within_s: float = 5.0) -> float:
        """Everybody hears of the first one, as from discovery; until all are linked to all."""
        first, *others = self.boxes.values()
        for box in others:
            self.link(box, first)
        return self.run_until(self.is_complete, within_s)

    def is_complete(self) -> bool:
        """All that live are linked to all, and all see exactly those as alive."""
        live = [box for box in self.boxes.values() if box.alive and not box.frozen]
        names = {box.name for box in live}
        return all(
            {name for name, state in box.states().items() if state == "alive"} == names
            and len([peer for peer in box.links if self.by_id[peer].name in names]) == len(live) - 1
            for box in live
        )

    def agree(self) -> bool:
        """All that live hold the same logs."""
        vectors = [box.vector() for box in self.boxes.values() if box.alive]
        return all(vector == vectors[0] for vector in vectors)

    # -- faults ------------------------------------------------------------------------------------------------------

    def crash(self, name: str) -> None:
        """``kill -9``: the kernel closes its connections; its logs stay, as on a disk."""
        box = self.boxes[name]
        box.alive = False
        for end in list(box.links.values()):
            end.open = False
            self.carry(end, lambda other: self.end_closed(other, "closed"))
        box.links = {}

    def restart(self, name: str, incarnation: int = 1) -> None:
        box = self.boxes[name]
        box.boot(incarnation)
        for slot, log in box.logs.items():
            if log:
                box.run(fx.Held(slot, 0, Head(*log[-1]), None, 0))
        box.run(fx.Started((box.address,)))
        for other in self.boxes.values():
            if other is not box:  # discovery: the peers that were known last time
                box.perform(fx.Connect(other.id, (other.address,)))

    def freeze(self, name: str) -> None:
        box = self.boxes[name]
        box.frozen, box.frozen_at = True, self.now

    def thaw(self, name: str) -> None:
        box = self.boxes[name]
        box.frozen = False
        parked, box.parked = box.parked, []
        box.run(fx.LoopLate(self.now - box.frozen_at))
        for _, act in parked:
            box.later(0, act)

    def cut(self, left: Iterable[str], right: Iterable[str]) -> None:
        right = list(right)
        self.cuts |= {frozenset((one, other)) for one in left for other in right}

    def heal(self) -> None:
        self.cuts = set()
        held_back, self.held_back = self.held_back, []
        for end, deliver in held_back:
            self.carry(end, deliver)

    # -- transcripts -------------------------------------------------------------------------------------------------

    def say(self, text: str) -> None:
        if self.recording:
            self.lines.append(f"{(self.now - SECOND) / MILLISECOND:9.1f}  {text}")

    def name_of(self, raw: bytes) -> str:
        box = self.by_id.get(NodeId(raw[:32]))
        return box.name if box else "?"

    def slot_text(self, slot: Slot) -> str:
        return f"{slot.stream}/{self.name_of(slot.origin)}"

    def fact_text(self, fact: Fact) -> str:
        parts = []
        for key in (each.name for each in dataclasses.fields(fact)):
            value = getattr(fact, key)
            if isinstance(value, NodeId):
                value = self.name_of(value)
            elif isinstance(value, tuple):
                value = ",".join(self.name_of(each) for each in value)
            if key != "member_name":
                parts.append(f"{key}={value}")
        return " ".join([f"[{fact.name}]", *parts])

    def message_text(self, message: LinkMessage) -> str:
        def entries(haves: list[Have]) -> str:
            return " ".join(f"{have.stream}/{self.name_of(have.origin)}:{have.seq}" for have in haves) or "nothing"

        match message:
            case Records(records):
                read = [decode_record(NodeId(bytes(32)), raw) for raw in records]
                words = [f"{each.name}{' left' if each.left else ''}@{each.incarnation}" for each in read]
                return f"records {' '.join(words)}"
            case Rumour(member, incarnation, down, accuser, cause):
                state = "down" if down else "suspect"
                return f"rumour {self.name_of(member)}@{incarnation} {state} ({cause}) says {self.name_of(accuser)}"
            case Probe(number):
                return f"probe {number}"
            case ProbeAck(number):
                return f"ack {number}"
            case ProbeFor(number, target):
                return f"probe {self.name_of(target)} for me {number}"
            case ProbeVerdict(number, target, verdict):
                return f"{self.name_of(target)} is {verdict} {number}"
            case Digest():
                return "digest"
            case Vector(haves, whole):
                return f"vector {'whole' if whole else 'part'}: {entries(haves)}"
            case IHave(haves):
                return f"ihave {entries(haves)}"
            case Want(stream, origin, after) | Graft(stream, origin, after):
                return f"{type(message).__name__.lower()} {stream}/{self.name_of(origin)} after {after}"
            case Prune(origin):
                return f"prune {self.name_of(origin)}"
            case Shuffle(contacts):
                return f"shuffle {len(contacts)}"
            case _:
                return type(message).__name__.lower()
