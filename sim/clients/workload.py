"""Simulated clients that write on every node, and the checks of what they read.

A client writes twice at a time: a transaction that adds a unique element to the set ``all`` and one to the counter
``n``, so that at any moment, on any node, ``n`` counts exactly the elements there; then to some other kind of value.
An element is *acknowledged* when ``flush`` returned on its node, and *seen* when another node held it. Laws:

- *causal order* and the four session guarantees, against an oracle that knows what each author saw (``Causality``);
- *winner sanity*: no register shows a value that the author of a later write had seen (``Winners``);
- *atomic*: ``n`` is the size of ``all``, everywhere and always;
- *bounded*: no right is spent twice, as all nodes together know it (``check_rights``), so nobody ever shows less than
  zero; in the end it is the sum of what was acknowledged, and of some whose fate nobody knows;
- *strong convergence*: equal clocks, equal digests, at every look and, sampled, at every change (``Steps``);
- *nothing lost*: what a node acknowledged it has again after any crash, and in the end everybody has it, or the node
  that wrote it hands it back as lost; what was seen elsewhere too, since nothing leaves a node that it could forget.
  Excused is what broke with the last disk that had it, and nothing else (``Losses``);
- *a good disk takes writes*: none is refused for a disk's sake where no disk refused;
- *once*: an element of the list is there at most once, whoever moves it where;
- *nothing invented*: only what some client wrote is ever there;
- *stable cut*: nobody folds what another node does not have on disk (``check_floors``);
- in the end: *counters exact* (``Tally``), *equal values*, *nothing waits* anywhere, messages a write within bounds.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple

from sim.base.seed import exponential
from sim.base.verdict import Violated
from sim.checkers.bounds import check_messages
from sim.checkers.causality import Causality
from sim.checkers.counting import Tally
from sim.checkers.delivery import Delivered, SetFull
from sim.checkers.escrow import check_rights
from sim.checkers.losses import Losses
from sim.checkers.stability import check_floors
from sim.checkers.steps import Steps
from sim.checkers.winners import Winners
from sim.clients.operations import NAMES, OTHERS
from sim.convergence import check_clocks, check_values

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World

WRITES_PER_S = 2.0  # of each client
WRITES_AT_A_TIME = 2
LOOK_EVERY_S = 0.25


@dataclass(slots=True)
class Write:
    """One element of ``all``: who wrote it, in which life, and what became of it."""

    node: str
    epoch: int
    acknowledged: bool = False
    refused: bool = False  # its author was told that it was taken back
    seen_by: set[str] = field(default_factory=set)  # other nodes that showed it

    @property
    def seen(self) -> bool:
        return bool(self.seen_by)


class _View(NamedTuple):
    """What a node showed when its clock stood at ``key``: the elements as bytes and as names."""

    key: tuple[int, ...]
    raw: frozenset[bytes]
    here: frozenset[str]


NO_VIEW = _View((), frozenset(), frozenset())


class _Unpacked(dict[bytes, str]):
    """Elements by their bytes, each unpacked once."""

    def __missing__(self, raw: bytes) -> str:
        from crdt.core.value import unpack

        element = self[raw] = str(unpack(raw))
        return element


class Workload:
    """``start`` it, let time pass, ``stop`` it, and demand ``check_end`` once the world has converged."""

    def __init__(self, world: World, writes_per_s: float = WRITES_PER_S, look_every_s: float = LOOK_EVERY_S) -> None:
        self._world = world
        self._look_every_s = look_every_s
        self._pause = round(1e9 * WRITES_AT_A_TIME / writes_per_s)
        self._running = False
        self._lives: dict[str, int] = {}
        self._views: dict[str, _View] = {}
        self._elements = _Unpacked()
        self._causality = Causality()
        self._winners = Winners()
        self._delivery = SetFull()
        self.losses = Losses(world)
        self.steps = Steps(world)
        self._taken_back: set[str] = set()
        self._granted: dict[str, int] = {}  # what a write added to the bounded counter, by element
        self._flushes: dict[asyncio.Task[None], None] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self.writes: dict[str, Write] = {}
        self.refused: Counter[str] = Counter()
        self.looks = 0

    def start(self) -> None:
        """One client a node, and the observer."""
        self._running = True
        world = self._world  # which raises what they raise, at the moment they raise it
        self._tasks = [world.start(self._client(each)) for each in world.nodes]
        self._tasks.append(world.start(self._observe()))

    def stop(self) -> None:
        """No more writes; the observer looks on until the end."""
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
        self.writes[element] = write = Write(node.name, node.machine.epoch)
        self.losses.wrote(element, space.actor, space._doc.upcoming - 1)
        self._causality.wrote(element, saw)
        self._delivery.add(element, self._world.now)
        flush = self._world.loop.create_task(self._flush(node, element, write))
        self._flushes[flush] = None  # a crashed node's never ends; kept, so that it is not collected
        more = OTHERS[rng.randrange(len(OTHERS))]
        if callable(more):
            more(space, rng, element)
        elif more == "register":
            self._write_register(space, rng.choice(NAMES), element)
        else:
            self._write_bounded(space.bounded_counter("bound"), rng, space, element)

    def _shown(self, node: SimNode) -> frozenset[str]:
        """The elements there: read anew only when something arrived."""
        from crdt.types.add_wins_set import SetStore  # late, as the mesh is

        doc = node.node.space("main")._doc
        key = (node.machine.epoch, doc.index, *doc._clock)
        before = self._views.get(node.name, NO_VIEW)
        if before.key == key:
            return before.here
        store = doc.find(("all",), SetStore)  # not ``value``, which is sorted, and unpacked each time
        raw: frozenset[bytes] = frozenset() if store is None else frozenset(store.members())
        if raw == before.raw:
            here = before.here
        elif raw > before.raw:
            here = before.here.union(map(self._elements.__getitem__, raw - before.raw))
        else:
            here = frozenset(map(self._elements.__getitem__, raw))
        self._views[node.name] = _View(key, raw, here)
        return here

    def _write_register(self, space: Any, name: str, element: str) -> None:
        register = space.register(name)
        saw = register.value
        register.set(element)
        self._winners.wrote(name, element, saw)

    def _write_bounded(self, bounded: Any, rng: Random, space: Any, element: str) -> None:
        draw, amount = rng.random(), rng.randrange(1, 5)
        if draw < 0.4:
            bounded.increment(amount)
            self._granted[element] = amount
        elif draw < 0.8:
            bounded.decrement(amount)
            self._granted[element] = -amount
        elif others := sorted(space.clock.keys() - {space._doc.actor}):
            bounded.transfer(min(amount, bounded.rights), to=rng.choice(others))

    async def _flush(self, node: SimNode, element: str, write: Write) -> None:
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
        here = self._shown(node)
        count = space.counter("n").value
        if count != len(here):
            raise Violated(f"{node.name} counts {count} for {len(here)} elements: a transaction was torn")
        epoch = node.machine.epoch
        for element in self._causality.read(node.name, epoch, here, lambda gone: self._excused(node.name, gone)):
            write = self.writes[element]
            if write.node != node.name:
                write.seen_by.add(node.name)
        if self._lives.get(node.name, 0) != epoch:
            self._lives[node.name] = epoch
            wiped = self._world.forgetful.get(node.name, 0)
            lost = [
                name
                for name, write in self.writes.items()
                if write.node == node.name and (write.acknowledged or write.seen)
                and write.epoch > wiped and name not in here
            ]  # fmt: skip
            if lost and node.name not in self._world.rotted:  # else it may have to wait: the end decides
                raise Violated(f"{node.name} came back without {lost[:5]}, which it had acknowledged or sent")
        return here

    def _check_list(self, node: SimNode) -> None:
        """Each element was inserted once: whoever moves it, it is there at most once."""
        shown = node.node.list("list").value
        twice = [each for each, count in Counter(shown).items() if count > 1 or each not in self.writes]
        if twice:
            raise Violated(f"{node.name} shows {twice[:5]} twice in a list, or nobody wrote it")

    def _excused(self, node: str, gone: frozenset[str]) -> frozenset[str]:
        """What of ``gone`` a node may miss: what its disk refused, so that it took it back before anybody had it. Who
        reads a damaged disk again shows less for a while."""
        writes = self.writes
        back = {
            each for each in gone if writes[each].node == node and not (writes[each].acknowledged or writes[each].seen)
        }
        self._taken_back |= back
        return gone if node in self._world.rotted else frozenset(back)

    def check_end(self, messages: float = 1.0) -> Delivered:
        """After convergence: nothing lost, nothing invented, everything counted once, equal values, and no more
        messages than ``messages`` times what so many writes are worth."""
        self.look()
        world = self._world
        check_values(world)
        check_messages(world, len(self.writes), messages)
        self._check_refusals()
        excused = self.losses.named | self.losses.gone.keys()
        seen = {name for name, write in self.writes.items() if write.seen}
        tally, bound = Tally(), Tally()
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
            here = set(node.node.set("all").value)
            delivered = self._delivery.judge(here, seen=seen, excused=excused)
            delivered.demand()
            self.losses.demand(here)
            tally.demand([node.node.counter("n").value])
            bound.demand([node.node.bounded_counter("bound").value])
            counted = {name for name in here if self.writes[name].acknowledged}
            for name in NAMES:
                self._winners.demand(name, node.node.register(name).value, counted)
        for task in self._tasks:
            task.cancel()
        return delivered

    def _check_refusals(self) -> None:
        """What was taken back its author was told of; and only a disk that refuses makes a node refuse."""
        for name in sorted(self._taken_back):
            write = self.writes[name]
            node = self._world.named(write.node)
            if node.is_member and node.machine.epoch == write.epoch and not write.refused:
                raise Violated(f"{name} was taken back, and its author is not told")
        of_disks = {each.removeprefix("flush: ") for each in self.refused} - {"BoundExceeded"}
        if of_disks and not any(each.kind in ("failing_disk", "rot") and each.fired for each in self._world.faults):
            raise Violated(f"writes were refused, and no disk refused: {dict(self.refused)}")

    def summary(self) -> str:
        """What there was to check."""
        acknowledged = sum(each.acknowledged for each in self.writes.values())
        seen = sum(each.seen for each in self.writes.values())
        return f"{len(self.writes)} writes, {acknowledged} acknowledged, {seen} seen elsewhere, {self.looks} looks"


def _refusals() -> tuple[type[Exception], ...]:
    """What a client may be told in place of what it asked for; anything else that is raised fails the run."""
    from crdt import BoundExceeded
    from mesh.base.errors import BacklogFull, SpaceReadOnly

    return BoundExceeded, BacklogFull, SpaceReadOnly
