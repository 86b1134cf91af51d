"""The operators of Python's sets on sets of a document. The result is a plain set."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any

from crdt.core.value import Value, pack
from crdt.types.handle import Container, Handle, shown


def _plain(thing: Any) -> AbstractSet[Value] | None:
    """A set, or what a handle of one shows, for an operator; of anything else ``None``."""
    if isinstance(thing, Algebra):
        return thing.copy()
    return thing if isinstance(thing, AbstractSet) else None


def _operator(operation: Callable[[Any, Any], Any], *, swapped: bool = False) -> Callable[[Any, Any], Any]:
    def combine(self: Algebra, other: object) -> Any:
        theirs = _plain(other)
        if theirs is None:
            return NotImplemented
        mine = self.copy()
        return operation(set(theirs), mine) if swapped else operation(mine, theirs)

    return combine


def _in_place(method: str) -> Callable[[Any, Any], Any]:
    def change(self: Algebra, other: object) -> Any:
        if not isinstance(other, AbstractSet | Algebra):
            return NotImplemented
        getattr(self, method)(other)
        return self

    return change


class Algebra(Container):
    """What Python's sets do with each other. A plain set takes 1, 1.0 and True for one element; what is written here
    tells them apart."""

    __slots__ = ()

    def add(self, element: Value) -> None:
        raise NotImplementedError

    def discard(self, element: Value) -> None:
        raise NotImplementedError

    def copy(self) -> set[Value]:
        """Return the elements as a plain set. Raises ``TypeError`` if an element is a list or dict."""
        try:
            return set(self.value)
        except TypeError as wrong:
            raise TypeError(f"{wrong}, so no Python set can hold what is in here: use .value") from None

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, AbstractSet | Algebra):
            return super().__eq__(other)
        try:
            return set(self.value) == set(shown(other))
        except TypeError:  # a list or dict is among them
            return isinstance(other, Algebra) and super().__eq__(other)

    __hash__ = Handle.__hash__
    __lt__ = _operator(operator.lt)
    __le__ = _operator(operator.le)
    __gt__ = _operator(operator.gt)
    __ge__ = _operator(operator.ge)
    __or__ = _operator(operator.or_)
    __and__ = _operator(operator.and_)
    __sub__ = _operator(operator.sub)
    __xor__ = _operator(operator.xor)
    __ror__ = _operator(operator.or_, swapped=True)
    __rand__ = _operator(operator.and_, swapped=True)
    __rsub__ = _operator(operator.sub, swapped=True)
    __rxor__ = _operator(operator.xor, swapped=True)

    def union(self, *others: Iterable[Value]) -> set[Value]:
        """Return a plain set of the elements that are in this set or in any of ``others``."""
        return self.copy().union(*others)

    def intersection(self, *others: Iterable[Value]) -> set[Value]:
        """Return a plain set of the elements that are in this set and in all of ``others``."""
        return self.copy().intersection(*others)

    def difference(self, *others: Iterable[Value]) -> set[Value]:
        """Return a plain set of the elements that are in this set and in none of ``others``."""
        return self.copy().difference(*others)

    def symmetric_difference(self, other: Iterable[Value]) -> set[Value]:
        """Return a plain set of the elements that are in this set or in ``other``, but not in both."""
        return self.copy().symmetric_difference(other)

    def isdisjoint(self, other: Iterable[Value]) -> bool:
        """Whether this set has no element in common with ``other``."""
        return self.copy().isdisjoint(other)

    def issubset(self, other: Iterable[Value]) -> bool:
        """Whether every element of this set is in ``other``."""
        return self.copy().issubset(other)

    def issuperset(self, other: Iterable[Value]) -> bool:
        """Whether every element of ``other`` is in this set."""
        return self.copy().issuperset(other)

    def update(self, elements: Iterable[Value] = (), *more: Iterable[Value]) -> None:
        """Add the elements of all arguments, as one change."""
        with self._doc.together():
            for each in (elements, *more):
                for element in each:
                    self.add(element)

    def difference_update(self, *others: Iterable[Value]) -> None:
        """Remove the elements that are in any of ``others``, as one change."""
        with self._doc.together():
            for each in others:
                for element in each:
                    self.discard(element)

    def intersection_update(self, *others: Iterable[Value]) -> None:
        """Keep only the elements that are in all of ``others``, as one change."""
        kept = [{pack(element) for element in each} for each in others]
        self.difference_update([each for each in self.value if any(pack(each) not in raws for raws in kept)])

    def symmetric_difference_update(self, other: Iterable[Value]) -> None:
        """Remove the elements of ``other`` that are present, and add those that are not, as one change."""
        theirs = {pack(each): each for each in other}
        with self._doc.together():
            for each in theirs.values():
                (self.discard if each in self else self.add)(each)

    def clear(self) -> None:
        """Take all out, as one change."""
        self.difference_update(self.value)

    __ior__ = _in_place("update")
    __iand__ = _in_place("intersection_update")
    __isub__ = _in_place("difference_update")
    __ixor__ = _in_place("symmetric_difference_update")
