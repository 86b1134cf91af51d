"""One shop for generators: values, and histories of documents that write, talk and forget."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from hypothesis import strategies as st

from gossamer.crdt import (
    Change,
    Document,
    Event,
    VectorClock,
)  # fmt: skip
from gossamer.crdt.core.path import as_steps
from gossamer.crdt.engine.retirement import Barrier
from gossamer.crdt.sequence.purge import Purge
from tests import inside
from tests.crdt.old_rounds import OldDocument
from tests.crdt.oracle import Operation
from tests.document_actions import ACTORS, ARGUMENTS, PATHS, Action, actions, perform, random_argument
from tests.laws import told

scalars = (
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), (1 << 64) - 1)
    | st.floats(allow_nan=False)
    | st.text(max_size=12)
    | st.binary(max_size=12)
)
values = st.recursive(
    scalars,
    lambda each: st.lists(each, max_size=4) | st.dictionaries(st.text(max_size=6), each, max_size=4),
    max_leaves=12,
)


class Boom(Exception):
    """Ends a transaction in the middle."""


@dataclass
class Replica:
    """A document, and every operation it made, as the oracle needs it."""

    doc: Document
    made: list[Operation] = field(default_factory=list)
    backup: bytes = b""
    restored: int = 0

    def do(self, acts: list[Action], *, fail: bool = False, marks: Iterable[tuple[str, int]] = ()) -> list[Event]:
        """One action by itself, or several in a transaction that may fail at its end. ``marks``: all there are. Returns
        what it means to an observer."""
        doc, done = self.doc, []
        clock = dict(doc.clock)
        own = clock.get(doc.actor, 0)
        out: list[Change] = []
        doc.on_change = out.append
        if len(acts) == 1 and not fail:
            done.append(perform(doc, acts[0]))
        else:
            before = doc.digest(), doc.value
            try:
                with doc.transaction():
                    for each in acts:
                        count = len(inside.ops(inside.transaction(doc)))
                        meant = perform(doc, each)
                        if len(inside.ops(inside.transaction(doc))) > count:
                            done.append(meant)
                    if fail:
                        raise Boom
            except Boom:
                assert (doc.digest(), doc.value) == before
                assert not out
                return []
        for change in out:
            meanings = [each for each in done if each is not None]
            assert change.count == len(meanings)
            for at, (kind, verb, argument) in enumerate(meanings):
                path = as_steps(change.ops[at].path, [change.actor, *change.names])
                seen = {**clock, doc.actor: own + at}
                forgets = any(seq <= seen.get(actor, 0) for actor, seq in marks)
                place = own + at + 1
                self.made.append(Operation(doc.actor, place, kind, path, verb, argument, seen, change.hlc, forgets))
        return [event for change in out for event in doc.events_of(change)]


@dataclass
class History:
    """Some replicas after some steps. ``changes`` are all that were made, ``operations`` what they mean."""

    replicas: list[Replica]
    changes: list[Change] = field(default_factory=list)
    clock: Callable[[], int] | None = None
    marks: list[tuple[str, int]] = field(default_factory=list)  # actor and sequence
    is_enough: Callable[[Collection[str]], bool] = lambda answered: True
    asking: Document | None = None  # who collects
    paused: dict[Document, Iterator[int]] = field(default_factory=dict)  # collections between two steps
    purges: list[tuple[Change, VectorClock]] = field(default_factory=list)  # and what their authors had seen

    @property
    def docs(self) -> list[Document]:
        return [each.doc for each in self.replicas]

    @property
    def operations(self) -> list[Operation]:
        return [each for replica in self.replicas for each in replica.made]

    def seen_by(self, doc: Document) -> list[Operation]:
        return [each for each in self.operations if each.seq <= doc.clock.get(each.actor)]

    def step(self, command: tuple[Any, ...]) -> None:
        match command:
            case ("do", at, acts, fail):
                replica = self.replicas[at % len(self.replicas)]
                before = replica.doc.clock
                told(replica.doc, lambda: replica.do(acts, fail=fail, marks=self.marks))
                self.changes += replica.doc.changes_since(before)
            case ("send", source, to, shuffled):
                one, other = self._pair(source, to)
                batch = wire(self.lacking(other, one.clock))
                if shuffled:
                    random.Random(len(batch)).shuffle(batch)
                told(other, lambda: other.apply(batch))
            case ("part", source, to, count):
                one, other = self._pair(source, to)
                told(other, lambda: other.apply(wire(self.lacking(other, one.clock)[:count])))
            case ("snapshot", source, to):
                one, other = self._pair(source, to)
                told(other, lambda: other.join(one.snapshot()))
            case ("collect" | "collect a step" as how, at, lead):
                doc = self.docs[at % len(self.replicas)]
                before = doc.clock
                self.asking = doc

                def collect() -> list[Event]:
                    events: list[Event] = []
                    doc.on_change = lambda change: events.extend(doc.events_of(change))
                    options = {"lead": lead, "is_enough": self.is_enough} if isinstance(doc, OldDocument) else {}
                    steps = self.paused.pop(doc, None) or doc.collect_garbage_in_steps(**options)
                    if how == "collect":
                        sum(steps)
                    elif next(steps, None) is not None:
                        self.paused[doc] = steps
                    return events

                told(doc, collect)
                made = doc.changes_since(before)
                self.changes += made
                self.purges += [(each, before) for each in made if any(isinstance(op, Purge) for op in each.ops)]
                self.marks += [
                    (each.actor, each.seq + at)
                    for each in made
                    for at, op in enumerate(each.ops)
                    if type(op) is Barrier
                ]
            case ("round", at):  # of questions and answers; what makes everybody forget is known to one only
                self.settle()
                self.step(("collect", at, True))
                self.settle()
                for other in range(len(self.replicas)):
                    self.step(("collect", other, False))
                self.settle()
                self.step(("collect", at, False))
            case ("backup", at):
                replica = self.replicas[at % len(self.replicas)]
                replica.backup = replica.doc.snapshot()
            case ("restore", at):
                replica = self.replicas[at % len(self.replicas)]
                if replica.backup:
                    replica.restored += 1
                    replica.doc = type(replica.doc).load(replica.backup, actor=replica.doc.actor, clock_ms=self.clock)
                    replica.doc.renew(f"{replica.doc.actor[:3]}{replica.restored}")

    def _pair(self, source: int, to: int) -> tuple[Document, Document]:
        size = len(self.replicas)
        return self.replicas[source % size].doc, self.replicas[to % size].doc

    def lacking(self, doc: Document, known: Any) -> list[Change]:
        """Changes ``known`` covers and ``doc`` does not, in an order that can be applied."""
        return [c for c in self.changes if c.last <= known.get(c.actor, 0) and c.seq > doc.clock.get(c.actor)]

    def settle(self) -> None:
        """Everybody gets everything."""
        for doc in self.docs:
            told(doc, partial(doc.apply, wire([c for c in self.changes if c.seq > doc.clock.get(c.actor)])))


def wire(changes: list[Change]) -> list[Change]:
    """As they come out at the other end."""
    return [Change.decode(each.encode()) for each in changes]


def commands(acts: st.SearchStrategy[Any]) -> st.SearchStrategy[tuple[Any, ...]]:
    who = st.integers(0, 3)
    return st.one_of(
        st.tuples(st.just("do"), who, st.lists(acts, min_size=1, max_size=1), st.just(False)),
        st.tuples(st.just("do"), who, st.lists(acts, min_size=1, max_size=1), st.just(False)),
        st.tuples(st.just("do"), who, st.lists(acts, min_size=1, max_size=4), st.booleans()),
        st.tuples(st.just("send"), who, who, st.booleans()),
        st.tuples(st.just("part"), who, who, st.integers(1, 4)),
        st.tuples(st.just("snapshot"), who, who),
        st.tuples(st.sampled_from(("backup", "restore")), who),
    )


def run(
    steps: list[tuple[Any, ...]],
    replicas: int = 3,
    clock: Callable[[], int] | None = None,
    document: type[Document] = Document,
) -> History:
    history = History([Replica(document(actor, clock)) for actor in ACTORS[:replicas]], clock=clock)
    for step in steps:
        history.step(step)
    return history


def narrow_histories(kind: str, replicas: int = 3, steps: int = 30) -> st.SearchStrategy[History]:
    """Histories of one object of one type, and deletes of it: much concurrency in little space."""
    kinds = {kind, "delete", *{"bounded": ("transfer",), "list": ("inside",)}.get(kind, ())}
    return st.lists(commands(actions(kinds, ("m", "x"))), max_size=steps).map(lambda drawn: run(drawn, replicas))


def histories(
    replicas: int = 3, steps: int = 24, kinds: Iterable[str] = tuple(ARGUMENTS)
) -> st.SearchStrategy[History]:  # fmt: skip
    """Histories of a few documents: reached states, never invented ones."""
    return st.lists(commands(actions(kinds)), max_size=steps).map(lambda drawn: run(drawn, replicas))


def random_steps(rng: random.Random, count: int, replicas: int) -> list[tuple[Any, ...]]:
    """The same from a plain generator, for long runs."""

    def act() -> Action:
        kind = rng.choice(
            ("counter", "bounded", "transfer", "register", "multi", "set", "set-remove-wins", "flag",
             "flag-disable-wins", "delete", "list", "text", "inside")
        )  # fmt: skip
        path = rng.choice(PATHS)
        if kind == "delete":
            path = rng.choice((*PATHS, ("m",), ("m", "n")))
        return kind, path, random_argument(rng, kind)

    steps: list[tuple[Any, ...]] = []
    for _ in range(count):
        if rng.random() < 0.04:
            steps.append((rng.choice(("backup", "restore")), rng.randrange(replicas)))
        match rng.randrange(6):
            case 0 | 1 | 2:
                steps.append(("do", rng.randrange(replicas), [act()], False))
            case 3:
                acts = [act() for _ in range(rng.randint(1, 4))]
                steps.append(("do", rng.randrange(replicas), acts, rng.random() < 0.2))
            case 4:
                steps.append(("send", rng.randrange(replicas), rng.randrange(replicas), rng.random() < 0.5))
            case 5 if rng.random() < 0.5:
                steps.append(("part", rng.randrange(replicas), rng.randrange(replicas), rng.randint(1, 4)))
            case _:
                steps.append(("snapshot", rng.randrange(replicas), rng.randrange(replicas)))
    return steps
