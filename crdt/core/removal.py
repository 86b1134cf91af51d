"""The removal of whole objects: which writes it saw, at most one dot per actor, and the totals of counters."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from crdt.core.actors import ActorTable
from crdt.core.causal import STORES, Needs, Owner, Rows, Store
from crdt.core.clock import INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes, UnknownOperation
from crdt.core.path import Step, WireStep, check_steps, resolved, whose
from crdt.core.value import DEPTH_MAX

Totals: TypeAlias = dict[tuple[tuple[Step, ...], str], Rows]  # by path below what is removed, and kind
TotalsPlain: TypeAlias = list[tuple[tuple[WireStep, ...], str, list[list[int | bytes]]]]


def latest(stores: Iterable[Store]) -> list[Dot]:
    """The last dot of each actor in these."""
    found: dict[int, Dot] = {}
    for store in stores:
        for dot in store.dots():
            index = dot & INDEX_MASK
            if dot > found.get(index, 0):
                found[index] = dot
    return list(found.values())


def _rows(store: Store, path: tuple[Step, ...]) -> Iterator[tuple[tuple[Step, ...], Store, Rows]]:
    """All counters in ``store``, which is at ``path``."""
    rows = store.rows()
    if rows:
        yield path, store, rows
    for step, each in store.inside():
        yield from _rows(each, (*path, step))


def write_totals(removed: Iterable[tuple[tuple[Step, ...], Store]], doc: Owner) -> TotalsPlain:
    """What others added to the counters in these objects, for the removal about to be written."""
    totals: TotalsPlain = []
    names = doc.actors.names
    for path, each in removed:
        for place, store, rows in _rows(each, path):
            plain = [
                [doc.refer(names[index]), *store.write_row(row, lambda i: doc.refer(names[i]))]
                for index, row in rows.items()
                if index != doc.index
            ]
            if plain:
                totals.append((doc.spelled(place), store.kind, plain))
    return totals


def read_totals(plain: TotalsPlain, dot: Dot, refs: Sequence[int], actors: ActorTable) -> Totals:
    """Back from ``write_totals``."""
    totals: Totals = {}
    names = whose(dot, refs, actors) if plain else ()
    for place, kind, rows in plain:
        read = STORES[kind]().read_row
        totals[resolved(place, names), kind] = {refs[row[0]]: read(row[1:], refs) for row in rows}  # type: ignore[index]
    return totals


def check_totals(plain: TotalsPlain, needs: Needs) -> None:
    """Raise ``InvalidBytes`` or ``UnknownOperation`` unless these are totals; note what must have been seen."""
    for place, kind, rows in plain:
        if len(place) > DEPTH_MAX:
            raise InvalidBytes("a path of no allowed depth")
        check_steps(place, needs)
        if kind not in STORES:
            raise UnknownOperation(needs.own, 0, kind)
        for row in rows:
            if len(row) < 2:
                raise InvalidBytes("a row of no allowed shape")
            needs.see(row[0], row[1])
            STORES[kind].check_row(row[1:], needs)
