"""Frees a large document in many short steps. Freed in one, it would hold the interpreter for 0.1 s or more."""

from __future__ import annotations

from typing import Any

from crdt.engine.events import ALONE, references
from crdt.sequence.nested import ListStore
from crdt.sequence.sequence import SequenceStore
from crdt.types.add_wins_set import SetStore
from crdt.types.map import MapStore


def release(root: MapStore) -> bool:
    """Take all objects out of ``root`` and empty them. False: an event or a comparison still reads some. These stay
    whole, and in ``root`` under numbers, for another call."""
    read: list[Any] = []
    below: list[dict[Any, Any]] = [root.children]
    while below:
        if not below[-1]:
            below.pop()
            continue
        item = below[-1].popitem()
        if references(item[1]) > ALONE:
            read.append(item[1])
        else:
            below += _tables(item[1])
    root.children.update(enumerate(read))
    return not read


def _tables(slot: Any) -> list[dict[Any, Any]]:
    """Free the elements of a sequence. Returns the dicts that are left to empty."""
    if type(slot) is dict:
        return [slot]
    if isinstance(slot, MapStore):
        return [slot.children]
    if isinstance(slot, SetStore):
        return [slot.added]
    if isinstance(slot, SequenceStore):
        slot.release()
    return [slot.objects.children] if isinstance(slot, ListStore) and slot.objects is not None else []
