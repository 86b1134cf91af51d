"""Garbage collection: what removals leave behind, and when it can be deleted.

A removal leaves something for operations that were made without having seen it: dots of a remove-wins set, totals of a
counter, places in a text. *Garbage* is such a thing once no operation without having seen it can come any more. Then an
operation may say: this goes. It is one like any other, in somebody's log, applied in causal order; so everybody forgets
the same, equal clocks still mean equal states, and an operation whose author had forgotten finds it forgotten.

Who leads takes a *census*: what could go if everybody saw it, at clock C. Then it writes a ``Mark``, and everybody
answers by writing something after it, if they write nothing anyway. A change that depends on the mark has seen C; so
has all its author writes later. When each actor has answered whose log is not closed, what is not here yet comes

  from one that has answered, after its answer: it saw C, since causes come first;
  or from a closed log, below its end: everybody had taken in no more of it than its answer rests on, and that is here
  (``retirement``), as closings that count had been seen before the census;
  or from somebody nobody had heard of. What those do beside it is defined with each operation that forgets (``Settle``,
  ``purge``), so that the order does not matter: it commutes with whatever they do. The same holds for an actor that
  the caller has stopped waiting for (``is_awaited``).

A document that has heard of nobody has asked nobody, so it would forget at once. What counts against writes of those it
has not heard of (removals of a remove-wins set) it keeps until it has; nobody else can name the rest.

So what is in the census and is still as it was may go: nothing to come can tell, but by those who are new.

Of two that lead one gives up, so that of any two operations of this kind on one sequence the author of one had seen
the other (``union``): a census ends where a question arrives that came after its own, or at once with it and
from an actor of a smaller name, or a whole state of which that is not known. Both would need the other's answer, which
comes after its question.

Join: what one side lacks and has seen, it has forgotten; so does the other, with the join.
Source: causal stability, Baquero, Almeida, Shoker 2014 (arXiv:1710.04469, section 5); answers instead of clocks, since
no replica keeps those of the others.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple, TypeAlias

import msgspec

from crdt.core.actors import is_genesis
from crdt.core.causal import Store
from crdt.core.path import Step, as_wire, below
from crdt.core.slots import Slots
from crdt.engine.retirement import Mark
from crdt.sequence.nested import ListStore
from crdt.types.map import MapStore
from crdt.types.register import RegisterStore

if TYPE_CHECKING:
    from crdt.engine.change import Change
    from crdt.engine.writer import DocumentWriter

ASK_AGAIN = 8  # attempts after which a mark is made anew: who joined a snapshot does not know that it was asked
STEP_WORK = 1024  # objects or elements that one step looks at: a few milliseconds
BLOCK_WORK = 32  # to read an entry of a paged map, for which a block may have to be decoded
OPERATION_WORK = 4  # to ask an object, or to write an operation, counts as so many

IsEnough: TypeAlias = Callable[[Collection[str]], bool]
IsAwaited: TypeAlias = Callable[[str], bool]
Done: TypeAlias = tuple[int, int]  # work, and how many removed things were forgotten by it

_encode = msgspec.msgpack.Encoder().encode


class Found(NamedTuple):
    """A part of the garbage of one object."""

    order: bytes  # the same in every run, which the order of a dict is not
    path: tuple[Step, ...]
    store: type[Store]
    part: Any


class Census:
    """What could go, as found by ``clock``, the next part last; and who has answered the mark that followed it."""

    __slots__ = ("answered", "asker", "attempts", "clock", "closed", "found", "mark")

    def __init__(self, doc: DocumentWriter, found: list[Found]) -> None:
        self.clock = list(doc._clock)
        self.closed = dict.fromkeys(doc._root.closed)
        is_alone = all(
            not count or i == doc.index or is_genesis(doc.actors.names[i]) for i, count in enumerate(self.clock)
        )
        self.found = [each for each in found if not each.store.outlasts] if is_alone else found
        self.answered: dict[int, None] = {}
        self.asker, self.mark = doc.actor, doc.upcoming
        self.attempts = 0

    def hear(self, index: int, changes: Iterable[Change]) -> bool:
        """Changes of that actor were taken in: one that depends on the mark is its answer. Whether this census still
        counts: a question that came after this one ends it, and of two at once the one of the smaller name does."""
        for change in changes:
            if change.deps.get(self.asker, 0) >= self.mark:
                self.answered[index] = None
            if (index in self.answered or change.actor.encode() < self.asker.encode()) and any(
                type(op) is Mark and op.asks for op in change.ops
            ):
                return False
        return True

    def missing(self, doc: DocumentWriter, is_awaited: IsAwaited) -> list[int]:
        """Awaited actors that have not answered, by number."""
        names = doc.actors.names
        return [
            index
            for index, count in enumerate(doc._clock)
            if count and index != doc.index and index not in self.closed and index not in self.answered
            and not is_genesis(names[index]) and is_awaited(names[index])
        ]  # fmt: skip


def collect(doc: DocumentWriter, *, lead: bool, is_enough: IsEnough, is_awaited: IsAwaited) -> Iterator[int]:
    """See ``Document.collect_garbage_in_steps``."""
    root, work, gone = doc._root, 0, 0
    _require_writable(doc)
    for more, count in _collect(doc, lead, is_enough, is_awaited):
        work, gone = work + more, gone + count
        if work >= STEP_WORK:
            yield gone
            if doc._root is not root:  # replaced by a document that numbers its actors otherwise
                return
            work = gone = 0
            _require_writable(doc)
    yield gone


def _require_writable(doc: DocumentWriter) -> None:
    doc._require_committed()
    doc.require_open()


def _collect(doc: DocumentWriter, lead: bool, is_enough: IsEnough, is_awaited: IsAwaited) -> Iterator[Done]:
    if doc.overtaken:
        doc.retire(*doc.overtaken)
    census = doc._census
    if census is not None:
        missing = census.missing(doc, is_awaited)
        if any(index in doc._root.closed for index in missing):
            doc._census = None  # retired since: what it may still write counts from a closing on
        elif not missing and is_enough([doc.actors.names[index] for index in census.answered]):
            yield from _forget(doc, census, lambda: doc._census is census)
            doc._census = None
    if lead and doc._census is not None:
        doc._census.attempts += 1
        if doc._census.attempts % ASK_AGAIN == 0:
            _ask(doc)
    elif lead and doc._root.patience:
        doc._root.patience -= 1
    elif lead:
        yield from _take_census(doc, is_enough, is_awaited)
    if doc._root.is_asked:
        doc.write(Mark("", False))


def _take_census(doc: DocumentWriter, is_enough: IsEnough, is_awaited: IsAwaited) -> Iterator[Done]:
    found: list[Found] = []
    for work in _search(doc._root, (), b"", found):
        yield work, 0
    if doc._root.patience:  # another one asked meanwhile
        return
    census = Census(doc, sorted(found, key=attrgetter("order"))[::-1])
    if census.found and not census.missing(doc, is_awaited) and is_enough([]):
        yield from _forget(doc, census, lambda: not census.missing(doc, is_awaited))
    elif census.found:
        doc._census = census
        _ask(doc)


def _ask(doc: DocumentWriter) -> None:
    doc.write(Mark("", True))
    doc._root.patience = 0


def _forget(doc: DocumentWriter, census: Census, counts: Callable[[], bool]) -> Iterator[Done]:
    """Write what makes everybody forget all in ``census`` that is still as it was, as long as it ``counts``."""
    while census.found and counts():
        _, path, kind, part = census.found[-1]
        store, gone = doc.find(path, kind), 0
        work = BLOCK_WORK if doc.has_paged_maps else OPERATION_WORK
        if store is not None:
            work += store.size()
            for op, count in store.forgetting(part, census.clock, as_wire(path), doc):
                doc.write(op, True)
                gone += count
        census.found.pop()
        yield work + gone, gone


def _search(place: Store, above: tuple[Step, ...], order: bytes, found: list[Found]) -> Iterator[int]:
    """Add what could go below ``place`` to ``found``. Yields how much work that was, a little at a time."""
    slots = place.objects if isinstance(place, ListStore) else place
    if not isinstance(slots, Slots):
        return
    if isinstance(slots, MapStore) and slots.paged is not None:
        for key in slots.notable_keys():
            yield from _search_at(slots, key, above, order, found)
            yield BLOCK_WORK
        return
    alone = [STEP_WORK] * (len(slots.children) > STEP_WORK)  # a long copy is a step of its own: 20 ms for 300,000
    yield from alone
    steps = tuple(slots.children)
    yield from alone
    for at in range(0, len(steps), STEP_WORK):
        some = steps[at : at + STEP_WORK]
        for step in [step for step in some if type(slots.children.get(step)) is not RegisterStore]:  # most are
            yield from _search_at(slots, step, above, order, found)
        yield len(some)


def _search_at(slots: Slots, step: Step, above: tuple[Step, ...], order: bytes, found: list[Found]) -> Iterator[int]:
    for store in slots.at(step):
        path, own = below(above, step), order + _order(step, store.kind)
        for number, part in enumerate(store.garbage()):
            if part:
                found.append(Found(own, path, type(store), part))
            yield STEP_WORK if number else OPERATION_WORK
        yield from _search(store, path, own, found)


def _order(step: Step, kind: str) -> bytes:
    """Bytes that sort as the objects in one place do (``Store.inside``)."""
    if isinstance(step, str):
        return _encode(step) + kind.encode() + b"\0"
    return b"%b\0%b%b%b\0" % (step[0].encode(), step[1].to_bytes(8), step[2].to_bytes(8), kind.encode())
