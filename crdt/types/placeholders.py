"""Placeholders: registers that stand for an object of another type until its first write.

A default is stored as a register, since two replicas that both inserted its elements would double them. ``from_value``
stores an empty map or list as a register too, because an empty object is not visible.
"""

from gossamer.crdt.core.actors import ActorTable, is_genesis
from gossamer.crdt.core.causal import Owner, Store
from gossamer.crdt.core.path import Step
from gossamer.crdt.core.value import Value, pack
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore

EMPTY: dict[str, Value] = {"map": {}, "list": [], "set": [], "text": "", "counter": 0}  # the empty value by kind
# The type of the defaults that can become an object of each kind. A set is declared as a list.
DEFAULT_TYPES: dict[str, type] = {
    "list": list,
    "set": list,
    "set-remove-wins": list,
    "text": str,
    "counter": int,
    "flag": bool,
    "flag-disable-wins": bool,
}
AMOUNT_BITS = 63  # a larger default does not fit into one increment, so it cannot become a counter


def stands_for(store: Store | None, kind: str, path: tuple[Step, ...], names: ActorTable) -> bool:
    """Whether ``store``, the visible object at ``path``, is a placeholder for an object of that kind."""
    if type(store) is not RegisterStore:
        return False
    is_empty = kind in EMPTY and store.mark(names) == pack(EMPTY[kind])
    if is_genesis(store.author(names)):
        return is_empty and kind in ("map", "list")
    if not store.is_default():
        return False
    if is_empty:
        return True
    value = store.value(names)
    if type(value) is int and value.bit_length() > AMOUNT_BITS:
        return False
    # Expanding a value records its path in a mark, which can have only keys and no elements of lists.
    is_under_keys = all(type(step) is str for step in path)
    return is_under_keys and type(value) is DEFAULT_TYPES.get(kind)


def default_of(doc: Owner, path: tuple[Step, ...], store: type[Store]) -> Value:
    """The value of the default that stands for an object of that type at ``path``, or None."""
    parent = doc.find(path[:-1], MapStore)
    shown = None if parent is None else parent.shown(path[-1])
    if shown is None or not stands_for(shown, store.kind, path, doc.actors) or doc.has_emptied(path, store):
        return None
    return shown.value(doc.actors)
