"""Encodes the causal context of a delete: the writes that its author had seen. Concurrent writes survive it.

For most types the latest dot of each actor suffices. A counter keeps only a total for each actor, and not its single
increments, so the removal also carries the totals that it has seen.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import STORES, Needs, Owner, Rows, Store
from gossamer.crdt.core.clock import INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes, UnknownOperation
from gossamer.crdt.core.path import Step, WireStep, actors_of, check_steps, resolved
from gossamer.crdt.core.value import DEPTH_MAX

type Totals = dict[tuple[tuple[Step, ...], str], Rows]  # by path below what is removed, and kind
TotalsPlain: TypeAlias = list[tuple[tuple[WireStep, ...], str, list[list[int | bytes]]]]


def latest(stores: Iterable[Store]) -> list[Dot]:
    """Return the latest dot of each actor in these objects."""
    found: dict[int, Dot] = {}
    for store in stores:
        for dot in store.dots():
            index = dot & INDEX_MASK
            if dot > found.get(index, 0):
                found[index] = dot
    return list(found.values())


def counters_in(store: Store, path: tuple[Step, ...]) -> Iterator[tuple[tuple[Step, ...], Store, Rows]]:
    """Yield each counter in or below ``store``, which is at ``path``, with its path and its rows."""
    rows = store.rows()
    if rows:
        yield path, store, rows
    for step, child in store.inside():
        yield from counters_in(child, (*path, step))


def write_totals(removed: Iterable[tuple[tuple[Step, ...], Store]], doc: Owner) -> TotalsPlain:
    """Encode the totals of other actors in the ``removed`` objects, for the next operation of ``doc``."""
    totals: TotalsPlain = []
    names = doc.actors.names
    for path, top in removed:
        for place, store, rows in counters_in(top, path):
            plain = [
                [doc.refer(names[index]), *store.write_row(row, lambda actor: doc.refer(names[actor]))]
                for index, row in rows.items()
                if index != doc.index
            ]
            if plain:
                totals.append((doc.spelled(place), store.kind, plain))
    return totals


def read_totals(plain: TotalsPlain, dot: Dot, refs: Sequence[int], actors: ActorTable) -> Totals:
    """Decode the result of ``write_totals``."""
    totals: Totals = {}
    names = actors_of(dot, refs, actors) if plain else ()
    for place, kind, rows in plain:
        read = STORES[kind]().read_row
        by_actor = {refs[ref]: read(row, refs) for ref, *row in rows}  # type: ignore[index]
        totals[resolved(place, names), kind] = by_actor
        actors.with_removed_rows.update(by_actor)
    return totals


def check_totals(plain: TotalsPlain, needs: Needs) -> None:
    """Raise ``InvalidBytes`` or ``UnknownOperation`` for bad totals, and add their dependencies to ``needs``."""
    for place, kind, rows in plain:
        if len(place) > DEPTH_MAX:
            raise InvalidBytes("malformed change: path depth is out of range")
        check_steps(place, needs)
        if kind not in STORES:
            raise UnknownOperation(needs.own, 0, kind)
        for row in rows:
            if len(row) < 2:
                raise InvalidBytes("malformed change: a row of a delete operation must have at least 2 fields")
            ref, seq = row[:2]
            needs.see(ref, seq)
            STORES[kind].check_row(row[1:], needs)
