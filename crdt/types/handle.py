"""The base classes of handles, through which programs read and write shared objects.

A deletion or a join may replace an object's store. So a handle keeps only the path, and finds the store at each use.
"""

import operator
from collections.abc import Callable, Iterator
from typing import Any, ClassVar, Self

from gossamer.crdt.core.causal import Owner, Store
from gossamer.crdt.core.path import Path, Step, as_wire

HANDLES: dict[str, type[Handle]] = {}  # by the ``kind`` of their store


def shown(thing: Any) -> Any:
    """Return the value of a handle, and anything else unchanged."""
    return thing.value if isinstance(thing, Handle) else thing


def _compared(operation: Callable[[Any, Any], Any]) -> Callable[[Any, object], bool]:
    def compare(self: Handle, other: object) -> bool:
        return operation(self.value, shown(other))  # type: ignore[no-any-return]

    return compare


class Handle:
    """The base class of shared objects. A handle refers to a path in a document, and holds no state.

    Getting a handle writes nothing: the first write creates the object. A handle compares like its ``value``, and is
    true or false like it. Its hash depends on its path, so it can be a key of a dict while its value changes.
    """

    __slots__ = ("_doc", "_path", "_wire")
    _store: ClassVar[type[Store]]
    no_value: ClassVar[str] = "cannot store a handle; use its .value"  # the error for an attempt to store a handle

    def __init_subclass__(cls) -> None:
        if "_store" in cls.__dict__:
            HANDLES[cls._store.kind] = cls

    def __init__(self, doc: Owner, path: tuple[Step, ...]) -> None:
        self._doc = doc
        self._path = path
        self._wire: Path = as_wire(path)  # the path in the form that operations take

    @property
    def path(self) -> tuple[str | int, ...]:
        """The keys and current list indices that lead from the document to this object."""
        return self._doc.shown_path(self._path)

    @property
    def value(self) -> Any:
        """The current value, as a plain Python copy."""
        raise NotImplementedError

    def conflicts(self) -> list[Any]:
        """Return the concurrently written values that conflict with the current one."""
        store = self._doc.find(self._path, self._store)
        return [] if store is None else store.others(self._doc.actors)

    def __eq__(self, other: object) -> bool:
        return bool(self.value == shown(other))

    def __hash__(self) -> int:
        return hash((id(self._doc), self._store.kind, self._path))

    __lt__ = _compared(operator.lt)
    __le__ = _compared(operator.le)
    __gt__ = _compared(operator.gt)
    __ge__ = _compared(operator.ge)

    def __bool__(self) -> bool:
        return bool(self.value)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({'/'.join(map(str, self.path))!r}, value={self.value!r})"


class Container(Handle):
    """The handle of an object that has a length. Reads return plain Python copies."""

    __slots__ = ()

    def __len__(self) -> int:
        raise NotImplementedError

    def __bool__(self) -> bool:
        return len(self) > 0

    def __iter__(self) -> Iterator[Any]:
        yield from self.value

    def copy(self) -> Any:
        """Return the content as a plain Python value."""
        return self.value


class Number(Handle):
    """The handle of a counter of either kind. It supports ``int()``, ``+=`` and ``-=``."""

    __slots__ = ()

    def increment(self, amount: int = 1) -> None:
        raise NotImplementedError

    def decrement(self, amount: int = 1) -> None:
        raise NotImplementedError

    def __int__(self) -> int:
        return int(self.value)

    def __iadd__(self, amount: int) -> Self:
        if type(amount) is int and amount < 0:
            self.decrement(-amount)
        else:
            self.increment(amount)
        return self

    def __isub__(self, amount: int) -> Self:
        if type(amount) is int and amount < 0:
            self.increment(-amount)
        else:
            self.decrement(amount)
        return self
