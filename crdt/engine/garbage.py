"""Garbage collection of tombstones: discards them once they are causally stable.

A removal leaves metadata for operations that had not seen it: the dots of a remove-wins set, the totals of a counter,
the tombstones of a text. Discarding that is itself an operation in a log. So all replicas discard the same, and equal
clocks still mean equal states. In a join, what one side has seen and lacks, the other side discards too.

To begin a round, a leader lists such metadata, and writes a ``Barrier``. Each replica answers with any change that
depends on the barrier. Once all actors that are not retired have answered, any further operation comes from:

1. an actor that has answered. It was written after the answer, so its author had seen all removals in the list.
2. a retired actor. An answer depends on all that its replica had accepted of that log, so the leader has it too. This
   holds only for logs that were closed before the round began (see ``retirement``).
3. an actor that no replica knew of, or that the caller no longer waits for. Each operation that discards is defined so
   that it commutes with those (``Settle``, ``sequence.purge``).

So the leader may then discard what is in the list and has not changed since.

Two purges of one sequence must not be concurrent, so of two leaders one gives up (``GcRound.on_applied``). Each needs
the other's answer, which arrives after the other's barrier. A snapshot may hide it, so a join ends a round too.

Source: causal stability, Baquero, Almeida and Shoker 2014 (arXiv:1710.04469, section 5). Here replicas answer, since
none keeps the clocks of the others.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from operator import attrgetter
from typing import TypeAlias

import msgspec

from gossamer.crdt.core.actors import is_genesis
from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.path import Step, as_wire, below
from gossamer.crdt.core.slots import Slots
from gossamer.crdt.engine.gc_round import GarbagePart, GcRound
from gossamer.crdt.engine.retirement import Barrier
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore

ASK_AGAIN = 8  # attempts after which the barrier is repeated: a replica that got it in a snapshot does not answer

# Work is counted in objects or elements that are visited.
STEP_WORK = 1024  # one step, of a few milliseconds
BLOCK_WORK = 32  # reading an entry of a paged map, for which a block may have to be decoded
OPERATION_WORK = 4  # asking an object for its garbage, or writing an operation

IsEnough: TypeAlias = Callable[[Collection[str]], bool]
IsAwaited: TypeAlias = Callable[[str], bool]
Progress: TypeAlias = tuple[int, int]  # an amount of work, and the number of items that it has discarded

_encode = msgspec.msgpack.Encoder().encode


def collect(doc: DocumentWriter, *, lead: bool, is_enough: IsEnough, is_awaited: IsAwaited) -> Iterator[int]:
    """Implement ``Document.collect_garbage_in_steps``, by grouping the work of ``_collect`` into steps."""
    root = doc._root
    step_work = 0
    discarded = 0
    _require_writable(doc)
    for work, count in _collect(doc, lead, is_enough, is_awaited):
        step_work += work
        discarded += count
        if step_work >= STEP_WORK:
            yield discarded
            if doc._root is not root:  # the state was replaced, and may number its actors differently
                return
            step_work = 0
            discarded = 0
            _require_writable(doc)
    yield discarded


def _require_writable(doc: DocumentWriter) -> None:
    doc._require_committed()
    doc.require_open()


def _collect(doc: DocumentWriter, lead: bool, is_enough: IsEnough, is_awaited: IsAwaited) -> Iterator[Progress]:
    """Finish the current round if all have answered, begin or repeat one if leading, and answer another leader."""
    if doc.overtaken:
        doc.retire(*doc.overtaken)
    gc_round = doc._gc_round
    if gc_round is not None:
        unanswered = _unanswered(doc, gc_round, is_awaited)
        if any(index in doc._root.closed for index in unanswered):
            # That actor will never answer. But replicas that answered before its retirement may have accepted more of
            # its log since, so they must be asked again.
            doc._gc_round = None
        elif not unanswered and is_enough([doc.actors.names[index] for index in gc_round.answered]):
            yield from _discard(doc, gc_round, lambda: doc._gc_round is gc_round)
            doc._gc_round = None
    if lead:
        if doc._gc_round is not None:
            doc._gc_round.attempts += 1
            if doc._gc_round.attempts % ASK_AGAIN == 0:
                _ask(doc)
        elif doc._root.backoff:
            doc._root.backoff -= 1
        else:
            yield from _begin_round(doc, is_enough, is_awaited)
    if doc._root.is_asked:
        doc.write(Barrier("", asks=False))


def _other_writers(doc: DocumentWriter) -> list[int]:
    names = doc.actors.names
    writers = [index for index, count in enumerate(doc._clock) if count]
    return [index for index in writers if index != doc.index and not is_genesis(names[index])]


def _unanswered(doc: DocumentWriter, gc_round: GcRound, is_awaited: IsAwaited) -> list[int]:
    """Return the actors whose answers are still needed, including those that have appeared since the round began."""
    return [
        index
        for index in _other_writers(doc)
        if index not in gc_round.closed and index not in gc_round.answered and is_awaited(doc.actors.names[index])
    ]


def _begin_round(doc: DocumentWriter, is_enough: IsEnough, is_awaited: IsAwaited) -> Iterator[Progress]:
    """Search for garbage and write a barrier. If no answer is needed, discard the garbage at once instead."""
    parts: list[GarbagePart] = []
    for work in _search(doc._root, (), b"", parts):
        yield work, 0
    if doc._root.backoff:  # another leader has asked during the search
        return
    if not _other_writers(doc):
        # A document that knows no other writer would discard at once. But some removals must also win against writers
        # that it has yet to meet.
        parts = [part for part in parts if not part.store.outlasts]
    if not parts:
        return
    parts.sort(key=attrgetter("order"))
    parts.reverse()
    gc_round = GcRound(doc.actor, doc.upcoming, doc._clock, doc._root.closed, parts)
    if not _unanswered(doc, gc_round, is_awaited) and is_enough([]):
        yield from _discard(doc, gc_round, lambda: not _unanswered(doc, gc_round, is_awaited))
    else:
        doc._gc_round = gc_round
        _ask(doc)


def _ask(doc: DocumentWriter) -> None:
    doc.write(Barrier("", asks=True))
    doc._root.backoff = 0  # the barrier has set it, but a leader does not wait for itself


def _discard(doc: DocumentWriter, gc_round: GcRound, is_valid: Callable[[], bool]) -> Iterator[Progress]:
    """Write the operations that discard the garbage. Changes arrive between steps, so each step asks ``is_valid``."""
    while gc_round.parts and is_valid():
        garbage = gc_round.parts[-1]
        store = doc.find(garbage.path, garbage.store)
        discarded = 0
        work = BLOCK_WORK if doc.has_paged_maps else OPERATION_WORK
        if store is not None:
            work += store.size()
            for op, count in store.forgetting(garbage.part, gc_round.clock, as_wire(garbage.path), doc):
                doc.write(op, True)
                discarded += count
        gc_round.parts.pop()  # only now, since the guard may reject the write
        yield work + discarded, discarded


def _search(holder: Store, path: tuple[Step, ...], order: bytes, parts: list[GarbagePart]) -> Iterator[int]:
    """Add the garbage below ``holder`` to ``parts``. Yields the work that it does, in small amounts."""
    slots = holder.objects if isinstance(holder, ListStore) else holder
    if not isinstance(slots, Slots):
        return
    if isinstance(slots, MapStore) and slots.paged is not None:
        for key in slots.notable_keys():
            yield from _search_at(slots, key, path, order, parts)
            yield BLOCK_WORK
        return
    # The keys are copied, since they may change between steps. For 300,000 that takes 20 ms, and is a step of its own.
    is_large = len(slots.children) > STEP_WORK
    if is_large:
        yield STEP_WORK
    keys = tuple(slots.children)
    if is_large:
        yield STEP_WORK
    for at in range(0, len(keys), STEP_WORK):
        portion = keys[at : at + STEP_WORK]
        # Most objects are registers, which leave no garbage.
        candidates = [key for key in portion if type(slots.children.get(key)) is not RegisterStore]
        for key in candidates:
            yield from _search_at(slots, key, path, order, parts)
        yield len(portion)


def _search_at(
    slots: Slots, step: Step, parent_path: tuple[Step, ...], parent_order: bytes, parts: list[GarbagePart]
) -> Iterator[int]:
    for store in slots.at(step):
        path = below(parent_path, step)
        order = parent_order + _sort_key(step, store.kind)
        for number, part in enumerate(store.garbage()):
            if part:
                parts.append(GarbagePart(order, path, type(store), part))
            yield STEP_WORK if number else OPERATION_WORK  # only a large object yields more than once
        yield from _search(store, path, order, parts)


def _sort_key(step: Step, kind: str) -> bytes:
    """Return bytes that sort the children of one object as ``Store.inside`` does."""
    if isinstance(step, str):
        return _encode(step) + kind.encode() + b"\0"
    actor, seq, offset = step
    return b"%b\0%b%b%b\0" % (actor.encode(), seq.to_bytes(8), offset.to_bytes(8), kind.encode())
