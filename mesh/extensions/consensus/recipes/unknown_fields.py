"""Carries the stored fields that a class lacks through ``kv.update``, so that old code keeps what new code has written.

Each object of the old value is noted with its unknown fields. They go to the same object in the new value, wherever it
is now, or else to the object of the same class that has taken its place.
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from gossamer.crdt.core.dicts import DICTS
from gossamer.crdt.typed.fields import fields_of, keys_of
from gossamer.crdt.typed.plain import SCALARS, plain
from gossamer.mesh.extensions.consensus.base.backend import refused


@dataclass(slots=True)
class _Part:
    """An object or a collection of the old value, as it was before the update."""

    original: Any
    known: Any  # its plain form
    unknown: dict[Any, Any] = field(default_factory=dict)  # by key, or by place if it is stored as an array
    parts: dict[Any, _Part] = field(default_factory=dict)
    has_unknown: bool = False  # here or below


class UnknownFields:
    """What the stored form ``raw`` has beyond ``value``, which was decoded from it, and may change afterwards."""

    def __init__(self, raw: bytes, value: Any) -> None:
        self._by_identity: dict[int, _Part] = {}
        self._root = self._note(msgspec.msgpack.decode(raw), plain(value), value)

    def add_to(self, raw: bytes, value: Any) -> bytes:
        """Return ``raw``, the stored form of the new ``value``, with the unknown fields. Raises ``ValueRefused``."""
        if not self._root.has_unknown:
            return raw
        return msgspec.msgpack.encode(self._restore(plain(value), value, self._root))

    def _note(self, stored: Any, known: Any, original: Any) -> _Part:
        part = _Part(original, known)
        if not isinstance(stored, dict | list) or not _is_container(known):
            return part
        if isinstance(stored, dict) != isinstance(known, dict):
            return part
        if isinstance(original, set | frozenset) and len(stored) == len(known):
            stored = _in_order_of(known, stored)
        stored_parts = _entries(stored)
        known_parts = _entries(known)
        model = _unwrapped(original)
        if isinstance(stored, dict) or fields_of(model) is not None:
            # An alias is a second key of a known field.
            declared = keys_of(type(model))
            part.unknown = {
                key: stored_parts[key] for key in stored_parts if key not in known_parts and key not in declared
            }
            if isinstance(model, DICTS) and any(type(key) not in SCALARS for key in model):
                part.unknown = {}  # they are other spellings of its keys
        for key, member in _members(known, model).items():
            if key in stored_parts:
                part.parts[key] = self._note(stored_parts[key], known_parts[key], member)
        part.has_unknown = bool(part.unknown) or any(inner.has_unknown for inner in part.parts.values())
        if original is not None:
            self._by_identity[id(original)] = part
        return part

    def _restore(self, new: Any, value: Any, old: _Part | None) -> Any:
        """Return the plain form ``new`` of ``value`` with the unknown fields. ``old`` was in its place."""
        if not _is_container(new):
            return new
        old = self._by_identity.get(id(value), old)
        if old is None or not _is_same_kind(old, new, value):
            old = _Part(None, new)
        model = _unwrapped(value)
        members = _members(new, model)
        is_array = not isinstance(new, dict)
        formers = self._former_items(old, new, members) if is_array and fields_of(model) is None else old.parts
        restored = {key: self._restore(new[key], members[key], formers.get(key)) for key in members}
        restored |= {key: stored for key, stored in old.unknown.items() if key not in restored}
        return list(restored.values()) if is_array else restored

    def _former_items(self, old: _Part, new: Any, members: dict[int, Any]) -> dict[int, _Part]:
        """Return the old item that each new object in a list is a changed copy of, by its index."""
        present = set(map(id, members.values()))
        gone = {at: item for at, item in old.parts.items() if item.original is None or id(item.original) not in present}
        added = [at for at, member in members.items() if id(member) not in self._by_identity]
        if not added or not any(item.has_unknown for item in gone.values()):
            return {}
        # A value that only one item has, such as its name, shows which of the new items it has become.
        places = {mark: at for mark, at in _unique_marks(new).items() if at in added}
        votes = {at: Counter[int]() for at in gone}
        for mark, at in _unique_marks(old.known).items():
            if at in gone and mark in places:
                votes[at][places[mark]] += 1
        is_set = isinstance(_unwrapped(old.original), set | frozenset)  # its places follow hashes, and mean nothing
        are_in_place = not is_set and list(gone) == added
        if are_in_place and all(votes[at][at] == max(votes[at].values(), default=0) for at in gone):
            return gone

        formers: dict[int, _Part] = {}
        for rank, (at, item) in enumerate(gone.items()):
            ranked = votes[at].most_common(2)
            if not ranked:
                continue  # it was removed
            place, count = ranked[0]
            is_clear = place not in formers and (len(ranked) == 1 or ranked[1][1] < count)
            # Beyond an item that has stayed, a new one may share a value by chance, as at the other end of a queue.
            has_stayed = is_set or at - rank == place - added.index(place)
            if is_clear and (has_stayed or new[place] == item.known):
                formers[place] = item
            elif item.has_unknown or (place in formers and formers[place].has_unknown):
                raise refused(
                    f"the item {item.original!r:.100} has stored fields that its class lacks, and it is unclear which "
                    "new item should keep them: change the items in place, or drop those fields with `put`"
                )
        return formers


def _is_container(simple: Any) -> bool:
    return isinstance(simple, dict | list | tuple)


def _entries(simple: Any) -> dict[Any, Any]:
    return simple if isinstance(simple, dict) else dict(enumerate(simple))


def _unwrapped(value: Any) -> Any:
    return value.root if getattr(value, "__pydantic_root_model__", False) else value


def _is_same_kind(old: _Part, new: Any, value: Any) -> bool:
    """Return whether the fields of ``old`` fit ``value``. Those of another class of a union would not."""
    is_model = fields_of(value) is not None or fields_of(old.original) is not None
    return isinstance(old.known, dict) == isinstance(new, dict) and (not is_model or type(old.original) is type(value))


def _members(simple: Any, value: Any) -> dict[Any, Any]:
    """Return the object behind each entry of the plain form of ``value``, or None if a serializer hides it."""
    keys = list(_entries(simple))
    fields = fields_of(value)
    if fields is not None and isinstance(simple, dict):
        return {key: fields.get(keys_of(type(value)).get(key) or key) for key in keys}
    members: list[Any] = []
    if fields is not None:
        members = [None] * (len(keys) - len(fields)) + list(fields.values())  # a tag comes first
    elif isinstance(value, (*DICTS, list, tuple, set, frozenset)):
        members = list(value.values() if isinstance(value, DICTS) else value)
    return dict(zip(keys, members, strict=True)) if len(members) == len(keys) else dict.fromkeys(keys)


def _marks(simple: Any) -> set[tuple[Any, str]]:
    entries = _entries(simple) if _is_container(simple) else {}
    return {(key, repr(entry)) for key, entry in entries.items() if not _is_container(entry)}


def _unique_marks(items: Iterable[Any]) -> dict[tuple[Any, str], int]:
    """Return each field and value that only one of ``items`` has, with the index of that item."""
    marks = [(mark, at) for at, item in enumerate(items) for mark in sorted(_marks(item), key=repr)]
    counts = Counter(mark for mark, _ in marks)
    return {mark: at for mark, at in marks if counts[mark] == 1}


def _in_order_of(known: Any, stored: Any) -> list[Any]:
    """Return the stored items of a set in the order of the decoded ones."""
    marked = [(_marks(item), item) for item in stored]
    if not any(marks for marks, _ in marked):
        return list(stored)
    return [max(marked, key=lambda entry: len(entry[0] & marks))[1] for marks in map(_marks, known)]
