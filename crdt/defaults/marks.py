"""The paths of marks: hidden registers that record what has happened to a default, and replicate with the data.

A default has up to four. "declared" records whether it was replaced, "copies" which operations expanded it,
"removed" which of its elements the program has removed, and "carried" to which copy the edits of another were moved.
"""

from typing import Any, Literal, TypeAlias

from gossamer.crdt.core.clock import INDEX_MASK
from gossamer.crdt.core.marks import DEFAULT_MARKS, key_for
from gossamer.crdt.core.path import as_wire
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.types.map import Delete, MapStore
from gossamer.crdt.types.register import RegisterStore

Keys: TypeAlias = tuple[Any, ...]  # a path that goes through maps only
type Section = Literal["declared", "copies", "removed", "carried"]


def group_of(path: Keys) -> Keys:
    """Return the path of the map that has the marks of ``path``.

    Marks are grouped by the first two keys of their path, so that a write need only check its own group.
    """
    outer = path[0]
    inner = path[1] if len(path) > 1 else ""
    return (DEFAULT_MARKS, outer, inner)


def mark_of(path: Keys, section: Section) -> Keys:
    """Return the path of one mark of the default at ``path``. Its last key is a hash of ``path``."""
    return (*group_of(path), section, key_for(plain_path(path)))


def plain_path(path: Keys) -> list[Any]:
    """Return ``path`` as a value. That of a field in a table's list item has the name of the item as one step."""
    return [list(step) if type(step) is tuple else step for step in path]


def shown_at(doc: DocumentWriter, path: Keys) -> Any:
    """Return the visible object at ``path``, of whatever type, or None."""
    parent = doc.find(path[:-1], MapStore)
    return None if parent is None else parent.shown(path[-1])


def withdraw(doc: DocumentWriter, path: Keys) -> None:
    """Remove this actor's write from the register at ``path``, and leave those of others."""
    stores = doc.find(path[:-1], MapStore).at(path[-1])
    written = [type(store) for store in stores if any(dot & INDEX_MASK == doc.index for dot in store.dots())]
    if written == [RegisterStore]:  # a delete would also remove its writes to an object beside the register
        doc.write(Delete(as_wire(path), (), []))  # it lists no dots, so it removes only its author's
