"""Lets a shared set be used like Python's ``set``. All is built on ``value``, ``add`` and ``discard``."""

import operator
from collections.abc import Callable, Iterable
from collections.abc import Set as AbstractSet
from typing import Any

from gossamer.crdt.core.value import Value, pack
from gossamer.crdt.types.handle import Container, Handle, shown


def _plain(thing: Any) -> AbstractSet[Value] | None:
    """Return an operand as a plain set, or None if it is neither a set nor the handle of one."""
    if isinstance(thing, SetAlgebra):
        return thing.copy()
    return thing if isinstance(thing, AbstractSet) else None


def _operator(operation: Callable[[Any, Any], Any], *, swapped: bool = False) -> Callable[[Any, Any], Any]:
    def combine(self: SetAlgebra, other: object) -> Any:
        theirs = _plain(other)
        if theirs is None:
            return NotImplemented
        mine = self.copy()
        return operation(set(theirs), mine) if swapped else operation(mine, theirs)

    return combine


def _in_place(method: str) -> Callable[[Any, Any], Any]:
    def change(self: SetAlgebra, other: object) -> Any:
        if not isinstance(other, AbstractSet | SetAlgebra):
            return NotImplemented
        getattr(self, method)(other)
        return self

    return change


class SetAlgebra(Container):
    """The operators and methods that combine sets.

    Those that return a plain set treat 1, 1.0 and True as one element, as Python does. Writes distinguish them.
    """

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
            raise TypeError(f"cannot convert to a Python set ({wrong}); use .value") from None

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, AbstractSet | SetAlgebra):
            return super().__eq__(other)
        try:
            return set(self.value) == set(shown(other))
        except TypeError:  # a list or dict is among them
            return isinstance(other, SetAlgebra) and super().__eq__(other)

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
            for iterable in (elements, *more):
                for element in iterable:
                    self.add(element)

    def difference_update(self, *others: Iterable[Value]) -> None:
        """Remove the elements that are in any of ``others``, as one change."""
        with self._doc.together():
            for other in others:
                for element in other:
                    self.discard(element)

    def intersection_update(self, *others: Iterable[Value]) -> None:
        """Keep only the elements that are in all of ``others``, as one change."""
        packed_others = [{pack(element) for element in other} for other in others]
        unwanted = [element for element in self.value if any(pack(element) not in other for other in packed_others)]
        self.difference_update(unwanted)

    def symmetric_difference_update(self, other: Iterable[Value]) -> None:
        """Remove the elements of ``other`` that are present, and add those that are not, as one change."""
        distinct = {pack(element): element for element in other}
        with self._doc.together():
            for element in distinct.values():
                if element in self:
                    self.discard(element)
                else:
                    self.add(element)

    def clear(self) -> None:
        """Remove all elements, as one change."""
        self.difference_update(self.value)

    __ior__ = _in_place("update")
    __iand__ = _in_place("intersection_update")
    __isub__ = _in_place("difference_update")
    __ixor__ = _in_place("symmetric_difference_update")
