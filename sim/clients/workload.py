"""Simulated clients that write on every node, and the checks of what they read.

A client makes two writes at a time. The first is a transaction that adds a unique element to the set ``all`` and
increments the counter ``n``. The second changes a value of another type. An element is acknowledged once ``flush``
has returned on its node, and seen once another node has shown it.

Checked during the run:

- Transactions are atomic: ``n`` equals the size of ``all`` on every node.
- Reads are causally consistent, and show only what a client has written (``Causality``).
- Nodes with equal clocks have equal digests (``check_clocks`` and ``Steps``).
- After a crash, a node still has those of its writes that were acknowledged or seen.
- No right of the bounded counter is spent twice (``check_rights``).
- Concurrent moves do not duplicate an element of the list.
- No node compacts what another node does not have on disk (``check_floors``).

Checked at the end:

- All nodes have equal values, and the counters are exact (``Tally``).
- Every acknowledged or seen element is on all nodes, unless it was returned as a rejected write or its last copy was
  on a disk that failed (``Losses``).
- No register shows an overwritten value (``Winners``).
- Writes were refused only if a disk had a fault, or the bounded counter had no rights.
- The number of messages is within its bound.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple

from gossamer.sim.base.seed import exponential
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import check_messages
from gossamer.sim.checkers.causality import Causality
from gossamer.sim.checkers.counting import Tally
from gossamer.sim.checkers.delivery import Delivered, SetFull
from gossamer.sim.checkers.escrow import check_rights
from gossamer.sim.checkers.losses import Losses
from gossamer.sim.checkers.stability import check_floors
from gossamer.sim.checkers.steps import Steps
from gossamer.sim.checkers.winners import Winners
from gossamer.sim.clients.operations import NAMES, OTHERS
from gossamer.sim.convergence import check_clocks, check_values

if TYPE_CHECKING:
    from gossamer.sim.node import SimNode
    from gossamer.sim.world import World

WRITES_PER_S = 2.0  # per client
WRITES_AT_A_TIME = 2
LOOK_EVERY_S = 0.25


@dataclass(slots=True)
class ElementWrite:
    """The write of one element of ``all``: its node, the epoch of that node's process, and its outcome."""

    node: str
    epoch: int
    acknowledged: bool = False
    refused: bool = False  # whether ``flush`` raised an error
    seen_by: set[str] = field(default_factory=set)  # other nodes that showed it

    @property
    def seen(self) -> bool:
        return bool(self.seen_by)


class _SetView(NamedTuple):
    """The cached content of ``all`` on one node, encoded and decoded. It is valid while the clock equals ``key``."""

    key: tuple[int, ...]
    raw: frozenset[bytes]
    elements: frozenset[str]


NO_VIEW = _SetView((), frozenset(), frozenset())


class _Unpacked(dict[bytes, str]):
    """A cache of decoded elements, by their encoding."""

    def __missing__(self, raw: bytes) -> str:
        from gossamer.crdt.core.value import unpack

        element = str(unpack(raw))
        self[raw] = element
        return element


class Workload:
    """Runs the clients and checks. Call ``start``, inject faults, ``stop``, and ``check_end`` after convergence."""

    def __init__(self, world: World, writes_per_s: float = WRITES_PER_S, look_every_s: float = LOOK_EVERY_S) -> None:
        self._world = world
        self._look_every_s = look_every_s
        self._pause = round(1e9 * WRITES_AT_A_TIME / writes_per_s)  # a client's mean pause, in ns
        self._running = False
        self._epochs: dict[str, int] = {}  # by node, at its last check; a change means that it has restarted
        self._views: dict[str, _SetView] = {}  # by node
        self._elements = _Unpacked()
        self._causality = Causality()
        self._winners = Winners()
        self._delivery = SetFull()
        self.losses = Losses(world)
        self.steps = Steps(world)
        self._rolled_back: set[str] = set()  # elements that vanished from their author's node before they were durable
        self._granted: dict[str, int] = {}  # what a write added to the bounded counter, by element
        self._flushes: dict[asyncio.Task[None], None] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self.writes: dict[str, ElementWrite] = {}  # by element
        self.refused: Counter[str] = Counter()  # by the name of the error
        self.looks = 0  # calls of ``look``

    def start(self) -> None:
        """Start one client for each node, and the periodic checks."""
        self._running = True
        world = self._world
        self._tasks = [world.start(self._client(node)) for node in world.nodes]
        self._tasks.append(world.start(self._observe()))

    def stop(self) -> None:
        """Stop writing. The periodic checks continue until ``check_end``."""
        self._running = False

    async def _client(self, node: SimNode) -> None:
        seed = self._world.seed
        rng = seed.stream(f"client/{node.name}")
        number = 0
        while self._running:
            await asyncio.sleep(exponential(rng, self._pause) / 1e9)
            number += 1
            element = f"{node.name}-{number}"
            if not self._running or not node.is_member or not self._world.operation(element):
                continue
            try:
                self._write(node, element, seed.briefly(f"operation/{element}"))
            except _refusals() as refused:
                self.refused[type(refused).__name__] += 1

    def _write(self, node: SimNode, element: str, rng: Random) -> None:
        space = node.node.space("main")
        saw = self._shown(node)
        with space.transaction():
            space.set("all").add(element)
            space.counter("n").increment()
        write = ElementWrite(node.name, node.machine.epoch)
        self.writes[element] = write
        self.losses.wrote(element, space.actor, space._doc.upcoming - 1)
        self._causality.wrote(element, saw)
        self._delivery.add(element, self._world.now)
        flush = self._world.loop.create_task(self._flush(node, element, write))
        self._flushes[flush] = None  # after a crash the task never ends, and must not be garbage collected
        operation = OTHERS[rng.randrange(len(OTHERS))]
        if callable(operation):
            operation(space, rng, element)
        elif operation == "register":
            self._write_register(space, rng.choice(NAMES), element)
        else:
            self._write_bounded(space.bounded_counter("bound"), rng, space, element)

    def _shown(self, node: SimNode) -> frozenset[str]:
        """Return the elements of ``all`` on ``node``. They are read again only if its clock has changed."""
        from gossamer.crdt.types.add_wins_set import SetStore

        doc = node.node.space("main")._doc
        key = (node.machine.epoch, doc.index, *doc._clock)
        before = self._views.get(node.name, NO_VIEW)
        if before.key == key:
            return before.elements
        store = doc.find(("all",), SetStore)  # the public ``value`` would decode and sort all elements each time
        raw: frozenset[bytes] = frozenset() if store is None else frozenset(store.members())
        if raw == before.raw:
            elements = before.elements
        elif raw > before.raw:
            elements = before.elements.union(map(self._elements.__getitem__, raw - before.raw))
        else:
            elements = frozenset(map(self._elements.__getitem__, raw))
        self._views[node.name] = _SetView(key, raw, elements)
        return elements

    def _write_register(self, space: Any, name: str, element: str) -> None:
        register = space.register(name)
        saw = register.value
        register.set(element)
        self._winners.wrote(name, element, saw)

    def _write_bounded(self, bounded: Any, rng: Random, space: Any, element: str) -> None:
        draw = rng.random()
        amount = rng.randrange(1, 5)
        if draw < 0.4:
            bounded.increment(amount)
            self._granted[element] = amount
        elif draw < 0.8:
            bounded.decrement(amount)
            self._granted[element] = -amount
        elif others := sorted(space.clock.keys() - {space._doc.actor}):
            bounded.transfer(min(amount, bounded.rights), to=rng.choice(others))

    async def _flush(self, node: SimNode, element: str, write: ElementWrite) -> None:
        try:
            await node.node.space("main").flush()
        except _refusals() as refused:
            write.refused = True
            self.refused[f"flush: {type(refused).__name__}"] += 1
        else:
            write.acknowledged = True
            self._delivery.acknowledge(element, self._world.now)

    async def _observe(self) -> None:
        while True:
            await asyncio.sleep(self._look_every_s)
            self.look()

    def look(self) -> None:
        """Check on every node what must hold at every moment."""
        self.looks += 1
        views = [self._look_at(node) for node in self._world.nodes if node.is_member]
        if self._running or self.looks % 4 == 0:
            self._delivery.read(views, self._world.now)
        self.losses.look()
        check_clocks(self._world)
        check_rights(self._world, "bound")
        if self.looks % 4 == 0:
            check_floors(self._world)
            for node in self._world.nodes:
                if node.is_member:
                    self._check_list(node)

    def _look_at(self, node: SimNode) -> frozenset[str]:
        space = node.node.space("main")
        elements = self._shown(node)
        count = space.counter("n").value
        if count != len(elements):
            raise Violated(f"{node.name} counts {count} for {len(elements)} elements: a transaction was torn")
        epoch = node.machine.epoch
        for element in self._causality.read(node.name, epoch, elements, lambda gone: self._excused(node.name, gone)):
            write = self.writes[element]
            if write.node != node.name:
                write.seen_by.add(node.name)
        if self._epochs.get(node.name, 0) != epoch:
            self._epochs[node.name] = epoch
            wiped = self._world.damage.lost_epochs.get(node.name, 0)
            lost = [
                name
                for name, write in self.writes.items()
                if write.node == node.name
                and (write.acknowledged or write.seen)
                and write.epoch > wiped
                and name not in elements
            ]
            # A node with a corrupted record may have to fetch its writes from peers, so only the final check applies.
            if lost and node.name not in self._world.damage.rotted:
                raise Violated(f"{node.name} restarted without {lost[:5]}, which it had acknowledged or sent")
        return elements

    def _check_list(self, node: SimNode) -> None:
        """Check that moves have duplicated no element of the list. Each was inserted only once."""
        shown = node.node.list("list").value
        twice = [element for element, count in Counter(shown).items() if count > 1 or element not in self.writes]
        if twice:
            raise Violated(f"{node.name} shows duplicate or unwritten list items: {twice[:5]}")

    def _excused(self, node: str, gone: frozenset[str]) -> frozenset[str]:
        """Return those of the missing elements that ``node`` may lack.

        After a failed commit it rolls back its own writes that were neither acknowledged nor seen. With a corrupted
        disk it may lack any element for a while.
        """
        writes = self.writes
        rolled_back = {
            element
            for element in gone
            if writes[element].node == node and not (writes[element].acknowledged or writes[element].seen)
        }
        self._rolled_back |= rolled_back
        return gone if node in self._world.damage.rotted else frozenset(rolled_back)

    def check_end(self, messages: float = 1.0) -> Delivered:
        """Make the final checks, after convergence. ``messages`` scales the limit on the number of messages."""
        self.look()
        world = self._world
        check_values(world)
        check_messages(world, len(self.writes), messages)
        self._check_refusals()
        excused = self.losses.named | self.losses.gone.keys()
        seen = {name for name, write in self.writes.items() if write.seen}
        tally = Tally()
        bound = Tally()
        for name, write in self.writes.items():
            if (write.acknowledged or write.seen) and name not in excused:
                tally.add(1)
            else:
                tally.maybe(1)
            if write.acknowledged and name not in excused:  # its change to the bounded counter was on disk by then
                bound.add(self._granted.get(name, 0))
            else:
                bound.maybe(self._granted.get(name, 0))
        delivered = Delivered(0, 0, (), (), {})
        for node in world.nodes:
            if not node.alive:
                continue
            elements = set(node.node.set("all").value)
            delivered = self._delivery.judge(elements, seen=seen, excused=excused)
            delivered.demand()
            self.losses.demand(elements)
            tally.demand([node.node.counter("n").value])
            bound.demand([node.node.bounded_counter("bound").value])
            counted = {name for name in elements if self.writes[name].acknowledged}
            for name in NAMES:
                self._winners.demand(name, node.node.register(name).value, counted)
        for task in self._tasks:
            task.cancel()
        return delivered

    def _check_refusals(self) -> None:
        """Check that each rollback was reported to the writer, and that only disk faults caused refusals."""
        for name in sorted(self._rolled_back):
            write = self.writes[name]
            node = self._world.named(write.node)
            if node.is_member and node.machine.epoch == write.epoch and not write.refused:
                raise Violated(f"{name} was rolled back, but its author was not notified")
        of_disks = {error.removeprefix("flush: ") for error in self.refused} - {"BoundExceeded"}
        if of_disks and not any(fault.kind in ("failing_disk", "rot") and fault.fired for fault in self._world.faults):
            raise Violated(f"writes were refused without a disk fault: {dict(self.refused)}")

    def summary(self) -> str:
        """Describe in one line how much was checked."""
        acknowledged = sum(write.acknowledged for write in self.writes.values())
        seen = sum(write.seen for write in self.writes.values())
        return f"{len(self.writes)} writes, {acknowledged} acknowledged, {seen} seen elsewhere, {self.looks} looks"


def _refusals() -> tuple[type[Exception], ...]:
    """Return the errors that a client expects. Any other error fails the run."""
    from gossamer.crdt import BoundExceeded
    from gossamer.mesh.base.errors import BacklogFull, SpaceReadOnly

    return BoundExceeded, BacklogFull, SpaceReadOnly
