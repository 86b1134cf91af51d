"""Tests a data directory that was copied, and written to without knowing what its original wrote afterwards."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from random import Random
from typing import Any

from gossamer.crdt import Map
from gossamer.mesh.base.errors import SpaceRestoring, WritesUndone
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.facts import LogRenewed
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests import inside

SEATS = 1000


@dataclass
class Sale:
    cents: int


@dataclass
class Expected:
    """The values that the writes so far must leave, in plain Python. Each write has its own number."""

    count: int = 0
    total: int = 0
    tags: set[int] = field(default_factory=set)
    sales: dict[str, int] = field(default_factory=dict)
    cards: dict[int, int] = field(default_factory=dict)  # the counter in each map of a list
    words: set[str] = field(default_factory=set)
    seats: int = SEATS
    rejected_seats: int = 0


class Till:
    """Writes to one history of a node. It edits and removes only the items that ``numbers`` lists."""

    def __init__(self, expected: Expected, rng: Random, inherited: list[int], *, is_copy: bool = False) -> None:
        self._expected = expected
        self._rng = rng
        self._is_copy = is_copy
        self.numbers = inherited

    def write(self, member: SimNode) -> None:
        """Make one transaction, which touches every type."""
        with suppress(SpaceRestoring), member.node.space().transaction():
            action = self._rng.choice([self._add, self._add, self._edit, self._remove, self._sell])
            (action if self.numbers else self._add)(member.node)

    def _add(self, node: Any) -> None:
        expected = self._expected
        expected.count += 1
        number = expected.count
        node.counter("total").increment(number)
        node.set("tags").add(number)
        node.table("sales", Sale)[str(number)] = Sale(number)
        node.map("things").map(str(number)).flag("is_new").enable()
        node.map("things").map(str(number)).counter("edits").increment()
        cards = node.list("cards")
        at = self._rng.randint(0, len(cards))
        cards.insert(at, Map)
        cards.map(at)["number"] = number
        cards.map(at).counter("edits").increment()
        text = node.text("words")
        gaps = [0, *(at + 1 for at, letter in enumerate(text.value) if letter == " ")]
        text.insert(self._rng.choice(gaps), f"<{number}> ")
        self.numbers.append(number)
        expected.total += number
        expected.tags.add(number)
        expected.sales[str(number)] = number
        expected.cards[number] = 1
        expected.words.add(f"<{number}>")

    def _edit(self, node: Any) -> None:
        number = self._rng.choice(self.numbers)
        cards = node.list("cards")
        cards.map(_index_of(node, number)).counter("edits").increment()
        cards.move(_index_of(node, number), self._rng.randrange(len(cards)))
        node.map("things").map(str(number)).counter("edits").increment()
        self._expected.cards[number] += 1
        self._expected.sales[str(number)] -= 1  # a lower value, so that only the order of the writes lets it win
        node.table("sales", Sale)[str(number)] = Sale(self._expected.sales[str(number)])

    def _remove(self, node: Any) -> None:
        expected = self._expected
        number = self.numbers.pop(self._rng.randrange(len(self.numbers)))
        word = f"<{number}>"
        node.set("tags").discard(number)
        del node.table("sales", Sale)[str(number)]
        node.map("things").delete(str(number))
        del node.list("cards")[_index_of(node, number)]
        node.text("words").delete(node.text("words").value.index(word), len(word) + 1)
        expected.tags.remove(number)
        del expected.sales[str(number)], expected.cards[number]
        expected.words.remove(word)

    def _sell(self, node: Any) -> None:
        if not node.bounded_counter("seats").rights:
            return
        node.bounded_counter("seats").decrement()
        node.counter("total").increment(1_000_000)
        if self._is_copy:
            self._expected.rejected_seats += 1
        else:
            self._expected.seats -= 1
            self._expected.total += 1_000_000


def _index_of(node: Any, number: int) -> int:
    return [card["number"] for card in node.list("cards").value].index(number)


def _check(member: SimNode, expected: Expected) -> None:
    node = member.node
    value = node.space().value
    assert (value["total"], value.get("seats", SEATS)) == (expected.total, expected.seats)
    assert sorted(value.get("tags", ())) == sorted(expected.tags)
    assert {id: sale.cents for id, sale in node.table("sales", Sale).items()} == expected.sales
    assert sorted((card["number"], card["edits"]) for card in value.get("cards", ())) == sorted(expected.cards.items())
    assert value.get("things", {}) == {str(key): {"is_new": True, "edits": n} for key, n in expected.cards.items()}
    assert sorted(value.get("words", "").split()) == sorted(expected.words)
    assert not node.space().conflicts()


@scenario(nodes=0, seeds=range(200))
def copied_directory(world: World) -> None:
    """A laptop's disk is put back from a copy, and used offline. Every flushed write of both histories counts once,
    also with a crash while they meet. Only spending from a bounded counter is rejected, and ``confirm`` raises."""
    rng = world.seed.stream("story")
    state = StateConfig(fold_frames=rng.choice([4, 1024]), join_inline_bytes=rng.choice([0, 1 << 20]))
    laptop, *others = world.spawn(rng.randint(2, 3), config=NodeConfig(state=state))
    world.run_until(everybody_sees_everybody, within=10.0)
    expected = Expected()

    def work(till: Till, member: SimNode, times: int) -> None:
        for _ in range(times):
            till.write(member)
            world.run(member.node.space().flush())
            world.run_for(rng.random() * 0.2)

    laptop.node.bounded_counter("seats").increment(SEATS)
    first = Till(expected, rng, [])
    work(first, laptop, rng.randint(1, 10))
    world.run_until(converged)
    backup = laptop.machine.disk.copy()
    copy = Till(expected, rng, first.numbers[::2], is_copy=True)
    original = Till(expected, rng, first.numbers[1::2])
    laptop.node.counter("total").increment(0)  # so that the histories differ, whatever is drawn
    work(original, laptop, rng.randint(0, 12))
    world.run_until(converged)
    work(original, others[0], rng.randint(0, 3))
    world.run_until(converged)
    world.run_for(rng.choice([0.0, 10.0]))  # time for a compaction
    laptop.crash()
    laptop.machine.disk.restore(backup)

    with world.partition([laptop], others):
        laptop.restart()
        work(copy, laptop, rng.randint(1, 12))
        for _ in range(rng.randint(0, 2)):
            rng.choice([laptop.stop, laptop.kill, laptop.crash])()
            laptop.restart()
            work(copy, laptop, rng.randint(0, 4))

    renewals: list[object] = []
    laptop.node.observe(lambda event: renewals.append(event) if isinstance(event, LogRenewed) else None)
    if rng.random() < 0.5:
        crash_at = rng.randint(1, 2)
        deadline = world.now + 10.0
        while len(renewals) < crash_at and world.now < deadline:
            world.run_for(0.002)
        world.run_for(rng.random() * 0.01)
        laptop.crash()
        laptop.restart()
    else:
        for _ in range(rng.choice([0, 150])):  # it continues to write while it reconnects
            with suppress(SpaceRestoring):
                laptop.node.counter("total").increment()
                expected.total += 1
            world.run_for(0.02)
    world.run_until(everybody_sees_everybody, within=60.0)

    space = laptop.node.space()
    has_raised = False
    try:
        world.run(space.confirm("all", timeout=60.0))
    except WritesUndone:
        has_raised = True
        world.run(space.confirm("all", timeout=60.0))
    assert has_raised == bool(expected.rejected_seats)
    laptop.kill()  # what was confirmed is with the others
    world.run_for(1.0)
    for member in others:
        _check(member, expected)
    laptop.restart()
    world.run_until(everybody_sees_everybody, within=60.0)
    world.run_until(converged, within=30.0)
    for member in world.nodes:
        _check(member, expected)
    rejected = sorted(write.path for write in laptop.node.space().rejected_writes())
    assert rejected == [("seats",)] * expected.rejected_seats + [("total",)] * expected.rejected_seats


@scenario(nodes=0, seeds=range(200))
def copies_in_any_order(world: World) -> None:
    """A laptop's disk is put back from one copy, once or twice. The members have different parts of its histories, and
    meet in any order, with crashes. Every write that is on any disk counts once."""
    rng = world.seed.stream("story")
    state = StateConfig(join_inline_bytes=rng.choice([0, 1 << 20]), gc_interval_s=20.0)
    laptop, *others = world.spawn(rng.randint(3, 4), config=NodeConfig(state=state))
    world.run_until(everybody_sees_everybody, within=10.0)
    replicas = rng.choice([None, None, len(world.nodes)])
    for member in world.nodes:
        world.run(member.node.space("main", replicas=replicas).ready())
    expected = Expected()

    def work(till: Till, times: int) -> None:
        for _ in range(times):
            till.write(laptop)
            world.run(laptop.node.space().flush())
            world.run_for(rng.random() * 0.2)

    def run_only(*members: SimNode) -> None:
        for member in world.nodes:
            if member.alive and member not in members:
                rng.choice([member.kill, member.crash])()
        for member in members:
            if not member.alive:
                member.restart()
                member.node.space("main", replicas=replicas)

    def deliver() -> None:
        world.run(laptop.node.space().confirm("one", timeout=60.0))

    first = Till(expected, rng, [])
    work(first, rng.randint(1, 10))
    world.run(laptop.node.space().confirm("all", timeout=60.0))
    backup = laptop.machine.disk.copy()

    histories = rng.randint(2, len(others))
    for number, witness in enumerate(others[:histories]):
        till = Till(expected, rng, first.numbers[number::histories])
        if number:
            run_only()
            laptop.machine.disk.restore(backup)
            run_only(laptop)
            work(till, rng.randint(0, 3))
        if histories < len(others) and not number:  # this member gets only the beginning of the first history
            run_only(laptop, witness, others[-1])
            work(till, rng.randint(1, 4))
        run_only(laptop, witness)
        work(till, rng.randint(1, 6))
        deliver()
    if rng.random() < 0.5:
        run_only(laptop)
        work(till, rng.randint(1, 3))

    late = rng.choice([None, others[0]])  # it may return only after the others have resolved the fork
    for _ in range(rng.randint(0, 6)):
        run_only(*rng.sample([member for member in world.nodes if member is not late], 2))
        world.run_for(rng.choice([0.01, 0.1, 0.3, 3.0, 30.0]) * rng.random())
        if laptop.alive and rng.random() < 0.5:
            work(Till(expected, rng, []), 1)
    if late is not None:
        run_only(*(member for member in world.nodes if member is not late))
        world.run_for(3 * state.gc_interval_s)
    run_only(*world.nodes)
    world.run_until(everybody_sees_everybody, within=60.0)
    world.run_for(10.0)
    world.run(laptop.node.space().confirm("all", timeout=60.0))
    world.run_until(converged, within=30.0)
    for member in world.nodes:
        _check(member, expected)
    assert not laptop.node.space().rejected_writes()

    world.run_for(2 * state.gc_interval_s)
    assert not any(inside.replicas(member.inside.spaces)["main"].state.forks.dropped for member in world.nodes)
    for member in world.nodes:
        _check(member, expected)
