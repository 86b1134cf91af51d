"""Linearizability of a history of one object: Wing and Gong's search with Lowe's memory, and a budget.

The problem is NP-complete (Gibbons, Korach 1997), so the answer is *unknown* when the budget is used up. The cost grows
with the number of operations that overlap. An operation without an end overlaps all later ones, so the search does not
treat it like the others: see ``_Search``.

Source  Wing, Gong 1993; Lowe 2017 (testing for linearizability); Horn, Kroening 2015.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any, Final, NamedTuple

STEPS_MAX: Final = 200_000
NEVER: Final = 1 << 62  # an operation whose end was not seen may take effect at any time after its call, or never


class Answer(Enum):
    """The result of ``linearizable``."""

    YES = "linearizable"
    NO = "not linearizable"
    UNKNOWN = "unknown: the budget is used up"


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation of a history. ``call`` and ``end`` are times on one clock. Without ``end``, its result is unknown
    and is not checked."""

    call: int
    what: Hashable
    result: Any = None
    end: int = NEVER


# (state, operation, its result, whether the result is known) -> the next state, or None if it cannot be so
Model = Callable[[Any, Any, Any, bool], "tuple[Any] | None"]


def register(state: Any, what: Any, result: Any, known: bool) -> tuple[Any] | None:
    """``("read",)``, ``("write", v)``, ``("cas", old, new)`` whose result is whether it was done."""
    match what:
        case ("read",):
            return (state,) if not known or result == state else None
        case ("write", value):
            return (value,)
        case ("cas", old, new):
            done = state == old
            return (new if done else state,) if not known or result == done else None
        case _:
            raise ValueError(f"a register has no operation {what!r}")


def linearizable(
    history: Sequence[Operation], model: Model = register, state: Hashable = None, steps_max: int = STEPS_MAX
) -> Answer:
    """Check whether some order of the operations, each between its call and its end, explains all results.

    ``model`` is the sequential specification, by default a register with read, write and compare-and-set. ``state`` is
    its initial state. The answer is ``UNKNOWN`` after ``steps_max`` steps, each of which puts one operation in order.
    Check each key by itself if no operation touches two: that is much faster, and gives the same answer.
    """
    if any(each.end < each.call for each in history):
        return Answer.NO
    if model is not register:
        return _Search(history, model, lambda _: False, steps_max).run(state, counted=-1)[0]
    # A register has few states, so the search can begin as if each open operation could take effect many times. If that
    # finds no order, the answer is no. Otherwise it counts those that the order used too often, and repeats.
    search, counted = _Search(_simplified(history, state), register, _only_reads, steps_max), 0
    while True:
        answer, overused = search.run(state, counted)
        if not overused:
            return answer
        counted |= overused


class _Point(NamedTuple):
    """A point of the search. Sets of open operations are bit masks."""

    pending: tuple[int, ...]  # the ended operations that may come next; all others that were called are in order
    called: int  # how many of the ended operations were called
    state: Any
    used: int = 0  # the open operations that took effect
    overused: int = 0  # the kinds of which more took effect than were called
    tried: frozenset[tuple[int, int]] = frozenset()  # moves that lead where they led from the point before


class _Search:
    """A depth-first search for an order. *Ended* operations must be in it, and *open* ones may. It omits these orders,
    since one that it tries explains at least as much:

    - Of equal operations, the ended one that ends first and the open one that was called first come first.
    - An operation that never changes the state comes as soon as its result is right.
    - A point is skipped if it was reached before with a subset of its open operations, which leaves more for later.
    - An open operation does not follow another one without which it leads to the same state.
    """

    def __init__(
        self, history: Sequence[Operation], model: Model, only_reads: Callable[[Operation], bool], steps_max: int
    ) -> None:
        self._model, self._steps_left = model, steps_max
        self._ended = sorted((each for each in history if each.end < NEVER), key=lambda each: each.end)
        self._by_call = sorted(range(len(self._ended)), key=lambda number: self._ended[number].call)
        self._only_reads = [only_reads(each) for each in self._ended]
        self._ended_kinds = _kinds(self._ended)
        self._open = sorted((each for each in history if each.end >= NEVER), key=lambda each: each.call)
        self._open_calls = [each.call for each in self._open]
        self._open_kinds: dict[int, int] = {}  # the first of a kind: all of that kind
        for number, kind in enumerate(_kinds(self._open)):
            self._open_kinds[kind] = self._open_kinds.get(kind, 0) | 1 << number
        self._states: list[Any] = []
        self._state_numbers: dict[Any, int] = {}
        self._moves: dict[Any, frozenset[tuple[int, int]]] = {}

    def run(self, state: Hashable, counted: int) -> tuple[Answer, int]:
        """The answer if only the open operations in ``counted`` take effect at most once, and the others that the
        order which was found uses too often."""
        seen: dict[tuple[tuple[int, ...], Any], list[int]] = {}
        stack = [iter([_Point(*self._admit([], 0), state)])]
        while stack:
            if (point := next(stack[-1], None)) is None:
                stack.pop()
                continue
            if not point.pending:
                return Answer.YES, point.overused
            used, before = point.used & counted, seen.setdefault((point.pending, point.state), [])
            if any(each & used == each for each in before):
                continue
            before[:] = [used, *(each for each in before if each & used != used)]
            self._steps_left -= 1
            if self._steps_left < 0:
                return Answer.UNKNOWN, 0
            stack.append(self._next_points(point, counted))
        return Answer.NO, 0

    def _admit(self, pending: list[int], called: int) -> tuple[tuple[int, ...], int]:
        """Add the operations that were called before the first pending one ended."""
        ended, by_call = self._ended, self._by_call
        while called < len(ended) and (not pending or ended[by_call[called]].call <= ended[pending[0]].end):
            insort(pending, by_call[called])
            called += 1
        return tuple(pending), called

    def _next_points(self, point: _Point, counted: int) -> Iterator[_Point]:
        pending, called, state, used, overused, tried = point
        possible: dict[int, tuple[int, Any]] = {}
        for number in pending:
            each = self._ended[number]
            if (after := self._model(state, each.what, each.result, True)) is None:
                continue
            if self._only_reads[number]:
                yield _Point(*self._admit([n for n in pending if n != number], called), state, used, overused)
                return
            possible.setdefault(self._ended_kinds[number], (number, after[0]))
        for number, then in possible.values():
            yield _Point(*self._admit([n for n in pending if n != number], called), then, used, overused)
        available = (1 << bisect_right(self._open_calls, self._ended[pending[0]].end)) - 1
        if not available:
            return
        moves, again = self._moves_from(state), []
        for kind, to in sorted(moves - tried):
            equals = self._open_kinds[kind]
            if free := equals & available & ~used:
                yield _Point(pending, called, self._states[to], used | free & -free, overused, moves)
            elif equals & available & ~counted:
                again.append(_Point(pending, called, self._states[to], used, overused | equals, moves))
        yield from again

    def _moves_from(self, state: Any) -> frozenset[tuple[int, int]]:
        """Each kind of open operation that changes ``state``, with the number of the state after it."""
        if state not in self._moves:
            moves = []
            for kind in self._open_kinds:
                after = self._model(state, self._open[kind].what, self._open[kind].result, False)
                if after is not None and after[0] != state:
                    if after[0] not in self._state_numbers:
                        self._state_numbers[after[0]] = len(self._states)
                        self._states.append(after[0])
                    moves.append((kind, self._state_numbers[after[0]]))
            self._moves[state] = frozenset(moves)
        return self._moves[state]


def _kinds(operations: Sequence[Operation]) -> list[int]:
    """For each operation, the position of the first that does the same with the same result."""
    firsts: dict[Any, int] = {}
    kinds = []
    for number, each in enumerate(operations):
        try:
            kinds.append(firsts.setdefault((each.what, each.result), number))
        except TypeError:  # it has no hash
            kinds.append(number)
    return kinds


# -- what holds for a register only ------------------------------------------------------------------------------------

_UNSEEN: Final = object()


def _only_reads(operation: Operation) -> bool:
    what: Any = operation.what
    return bool(what[0] == "read" or (what[0] == "cas" and not operation.result))


def _simplified(history: Sequence[Operation], state: Hashable) -> list[Operation]:
    """A history of a register with the same answer, and fewer different operations.

    Values that no operation reads or compares with become one value. An open operation that alone writes a value has
    taken effect when that value was first seen.
    """
    compared, writers, first_seen = set[Any](), Counter[Any]([state]), dict[Any, int]()
    for each in sorted(history, key=lambda each: each.end):
        what: Any = each.what
        register(state, what, None, False)  # raises for an operation that a register does not have
        if what[0] != "read":
            writers[what[-1]] += 1
        if what[0] != "write":
            value = each.result if what[0] == "read" else what[1]
            if not isinstance(value, Hashable):  # such as a set, which may still equal a state
                return list(history)
            compared.add(value)
            if each.end < NEVER and (what[0] == "read" or each.result):
                first_seen.setdefault(value, each.end)

    def simplify(each: Operation) -> Operation:
        what: Any = each.what
        if what[0] == "read":
            return each
        if each.end >= NEVER and writers[what[-1]] == 1 and what[-1] in first_seen:
            return Operation(each.call, tuple(what), True, max(each.call, first_seen[what[-1]]))
        return replace(each, what=(*what[:-1], what[-1] if what[-1] in compared else _UNSEEN))

    return [simplify(each) for each in history]
