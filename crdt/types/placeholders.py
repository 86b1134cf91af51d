"""Registers that stand for another object until its first write: a default list, and any empty default."""

from __future__ import annotations

from crdt.core.actors import ActorTable, is_genesis
from crdt.core.causal import Store
from crdt.core.path import Step
from crdt.core.value import Value, pack
from crdt.types.register import RegisterStore

EMPTY: dict[str, Value] = {"map": {}, "list": [], "set": [], "text": "", "counter": 0}  # by kind


def stands_for(store: Store | None, kind: str, path: tuple[Step, ...], names: ActorTable) -> bool:
    """Whether ``store``, which shows at ``path``, can become an object of that kind."""
    if type(store) is not RegisterStore or kind not in EMPTY:
        return False
    is_empty = store.mark(names) == pack(EMPTY[kind])
    if is_genesis(store.author(names)):
        return is_empty and kind in ("map", "list")
    if not store.is_default():
        return False
    is_under_keys = all(type(step) is str for step in path)
    return is_empty or (kind == "list" and is_under_keys and type(store.value(names)) is list)
