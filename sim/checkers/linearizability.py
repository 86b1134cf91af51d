"""Checks whether a history of one object is linearizable, by Wing and Gong's search with Lowe's memoization.

The problem is NP-complete (Gibbons, Korach 1997), so the answer is unknown when the budget is used up. The cost grows
with the number of operations that overlap. An operation without an end overlaps all later ones, so the search does not
treat it like the others: see ``_Search``.

Source  Wing, Gong 1993; Lowe 2017 (testing for linearizability); Horn, Kroening 2015.
"""

from bisect import bisect_right, insort
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any, Final, NamedTuple

STEPS_MAX: Final = 200_000
NEVER: Final = 1 << 62  # an operation whose end was not seen may take effect at any time after its call, or never


class Answer(Enum):
    """The result of ``linearizable``. Only ``YES`` is true, so ``assert`` also fails for ``UNKNOWN``."""

    YES = "linearizable"
    NO = "not linearizable"
    UNKNOWN = "unknown: the budget is used up"

    def __bool__(self) -> bool:
        return self is Answer.YES


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation of a history. ``call`` and ``end`` are times on one clock. Without ``end``, its result is unknown
    and is not checked."""

    call: int
    what: Hashable
    result: Any = None
    end: int = NEVER


# Takes the state, the operation, its result, and whether the result is known. Returns the next state in a tuple, since
# None is a valid state, or None if the operation cannot have that result.
Model = Callable[[Any, Any, Any, bool], "tuple[Any] | None"]


def register(state: Any, what: Any, result: Any, known: bool) -> tuple[Any] | None:
    """The model of a register: ``("read",)``, ``("write", value)``, and ``("cas", old, new)``, which returns a bool."""
    match what:
        case ("read",):
            return (state,) if not known or result == state else None
        case ("write", value):
            return (value,)
        case ("cas", old, new):
            done = state == old
            if known and result != done:
                return None
            return (new if done else state,)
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
    if any(operation.end < operation.call for operation in history):
        return Answer.NO
    if model is not register:
        answer, _ = _Search(history, model, lambda _: False, steps_max).run(state, counted=-1)  # -1 has all bits set
        return answer
    # A register has few states, so the search can begin as if each open operation could take effect many times. If that
    # finds no order, the answer is no. Otherwise it counts those that the order used too often, and repeats.
    search = _Search(_simplified(history, state), register, _only_reads, steps_max)
    counted = 0
    while True:
        answer, overused = search.run(state, counted)
        if not overused:
            return answer
        counted |= overused


class _Point(NamedTuple):
    """A state of the search, after some operations have been put in order.

    An operation is ended if its result was seen, and open otherwise. Equal operations are of one kind. A move
    is a kind of open operation, together with the state to which it leads. Sets of open operations are bit masks.
    """

    pending: tuple[int, ...]  # the ended operations that may come next; all others that were called are in order
    called: int  # how many of the ended operations were called
    state: Any
    used: int = 0  # the open operations that took effect
    overused: int = 0  # the open operations of each kind that took effect more often than it was called
    tried: frozenset[tuple[int, int]] = frozenset()  # the previous point's moves, which need not be repeated here


class _Search:
    """A depth-first search for an order. Ended operations must be in it, and open ones may. These rules prune it.
    They are safe, since for each valid order that they omit, the search tries another valid one:

    - Of equal operations, the ended one that ends first and the open one that was called first come first.
    - An operation that never changes the state comes as soon as its result is right.
    - A point is skipped if it was reached before with a subset of its open operations, which leaves more for later.
    - An open operation does not follow another one without which it leads to the same state.
    """

    def __init__(
        self, history: Sequence[Operation], model: Model, only_reads: Callable[[Operation], bool], steps_max: int
    ) -> None:
        self._model = model
        self._steps_left = steps_max
        self._ended = sorted(
            (operation for operation in history if operation.end < NEVER), key=lambda operation: operation.end
        )
        self._by_call = sorted(range(len(self._ended)), key=lambda number: self._ended[number].call)
        self._only_reads = [only_reads(operation) for operation in self._ended]
        self._ended_kinds = _kinds(self._ended)
        self._open = sorted(
            (operation for operation in history if operation.end >= NEVER), key=lambda operation: operation.call
        )
        self._open_calls = [operation.call for operation in self._open]
        self._open_kinds: dict[int, int] = {}  # the mask of each group of equal operations, by the index of its first
        for number, kind in enumerate(_kinds(self._open)):
            self._open_kinds[kind] = self._open_kinds.get(kind, 0) | 1 << number
        self._states: list[Any] = []  # numbered, because moves are sorted and states may not be comparable
        self._state_numbers: dict[Any, int] = {}
        self._moves: dict[Any, frozenset[tuple[int, int]]] = {}  # the cache of ``_moves_from``

    def run(self, state: Hashable, counted: int) -> tuple[Answer, int]:
        """Search for an order in which the open operations in the mask ``counted`` take effect at most once.

        The others may repeat. Return the answer, and the mask of those that the order uses too often.
        """
        seen: dict[tuple[tuple[int, ...], Any], list[int]] = {}
        stack = [iter([_Point(*self._admit([], 0), state)])]
        while stack:
            point = next(stack[-1], None)
            if point is None:
                stack.pop()
                continue
            if not point.pending:
                return Answer.YES, point.overused
            used = point.used & counted
            before = seen.setdefault((point.pending, point.state), [])
            if any(mask & used == mask for mask in before):
                continue
            before[:] = [used, *(mask for mask in before if mask & used != used)]
            self._steps_left -= 1
            if self._steps_left < 0:
                return Answer.UNKNOWN, 0
            stack.append(self._next_points(point, counted))
        return Answer.NO, 0

    def _admit(self, pending: list[int], called: int) -> tuple[tuple[int, ...], int]:
        """Add the operations that were called before the first pending one ended.

        Only those may come next, since any later one must follow that operation. ``_ended`` is sorted by end, so the
        lowest number in ``pending`` ends first.
        """
        ended = self._ended
        by_call = self._by_call
        while called < len(ended) and (not pending or ended[by_call[called]].call <= ended[pending[0]].end):
            insort(pending, by_call[called])
            called += 1
        return tuple(pending), called

    def _next_points(self, point: _Point, counted: int) -> Iterator[_Point]:
        """Yield each point that results from putting one more operation in order, the ended operations first."""
        pending, called, state, used, overused, tried = point
        possible: dict[int, tuple[int, Any]] = {}
        for number in pending:
            operation = self._ended[number]
            after = self._model(state, operation.what, operation.result, True)
            if after is None:
                continue
            if self._only_reads[number]:
                yield _Point(*self._admit([n for n in pending if n != number], called), state, used, overused)
                return
            possible.setdefault(self._ended_kinds[number], (number, after[0]))
        for number, next_state in possible.values():
            yield _Point(*self._admit([n for n in pending if n != number], called), next_state, used, overused)
        # The mask of the open operations that were called by the time the first pending operation ended.
        available = (1 << bisect_right(self._open_calls, self._ended[pending[0]].end)) - 1
        if not available:
            return
        moves = self._moves_from(state)
        overusing = []  # tried last, since an order without them needs no further search
        for kind, to in sorted(moves - tried):
            equals = self._open_kinds[kind]
            free = equals & available & ~used
            if free:
                earliest = free & -free  # the lowest bit
                yield _Point(pending, called, self._states[to], used | earliest, overused, moves)
            elif equals & available & ~counted:
                overusing.append(_Point(pending, called, self._states[to], used, overused | equals, moves))
        yield from overusing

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
    for number, operation in enumerate(operations):
        try:
            kinds.append(firsts.setdefault((operation.what, operation.result), number))
        except TypeError:  # it has no hash
            kinds.append(number)
    return kinds


# -- what holds for a register only ------------------------------------------------------------------------------------

_UNSEEN: Final = object()  # replaces each written value that no operation reads or compares with


def _only_reads(operation: Operation) -> bool:
    what: Any = operation.what
    return bool(what[0] == "read" or (what[0] == "cas" and not operation.result))


def _simplified(history: Sequence[Operation], state: Hashable) -> list[Operation]:
    """A history of a register with the same answer, and fewer different operations.

    Values that no operation reads or compares with become one value. An open operation that alone writes a value has
    taken effect when that value was first seen.
    """
    compared: set[Any] = set()
    writers: Counter[Any] = Counter([state])  # by value; the initial state counts as a write
    first_seen: dict[Any, int] = {}
    for operation in sorted(history, key=lambda operation: operation.end):
        what: Any = operation.what
        register(state, what, None, False)  # raises for an operation that a register does not have
        if what[0] != "read":
            writers[what[-1]] += 1
        if what[0] != "write":
            value = operation.result if what[0] == "read" else what[1]
            if not isinstance(value, Hashable):  # such as a set, which may still equal a state
                return list(history)
            compared.add(value)
            if operation.end < NEVER and (what[0] == "read" or operation.result):
                first_seen.setdefault(value, operation.end)

    def simplify(operation: Operation) -> Operation:
        what: Any = operation.what
        if what[0] == "read":
            return operation
        if operation.end >= NEVER and writers[what[-1]] == 1 and what[-1] in first_seen:
            return Operation(operation.call, tuple(what), True, max(operation.call, first_seen[what[-1]]))
        return replace(operation, what=(*what[:-1], what[-1] if what[-1] in compared else _UNSEEN))

    return [simplify(operation) for operation in history]
