"""The in-memory form of an export: the visible values of a document with their types, and without their history."""

from collections.abc import Iterator
from typing import Any, TypeAlias

import msgspec

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Store
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.types.add_wins_set import SetStore
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.placeholders import stands_for
from gossamer.crdt.types.register import RegisterStore

PLAIN = "value"  # the kind of a list's element that is no object
DEFAULT = "default"  # the kind of a register that loses to every write, and may stand for another object
NIL = b"\xc0"  # None, packed
EMPTY_CONTAINERS = {b"\x80": "map", b"\x90": "list"}
COUNTERS = ("counter", "bounded")
SETS = ("set", "set-remove-wins")
FLAGS = ("flag", "flag-disable-wins")

Place: TypeAlias = tuple[str | int, ...]  # keys and indices


class Content(msgspec.Struct, frozen=True, gc=False):
    """One object, or a plain element of a list. Values are packed, so that 1, 1.0 and True differ.

    kind               value
    map                a dict of ``Content``, sorted by key
    list               a list of ``Content``
    register           a packed value; PLAIN and DEFAULT too
    multi, SETS        a sorted list of packed values
    all others         as the handle shows it
    """

    kind: str
    value: Any

    @property
    def store_kind(self) -> str:
        return "register" if self.kind == DEFAULT else self.kind

    @property
    def is_empty(self) -> bool:
        """Whether it can exist only in a list. Under a key, an empty object is the same as none."""
        return not self.value and self.kind not in COUNTERS


def content_of(store: Store, names: ActorTable) -> Content:
    """A copy of what ``store`` shows."""
    value: Any
    match store:
        case RegisterStore(kind="register") if _is_default(store, names):
            return Content(DEFAULT, store.mark(names))
        case RegisterStore(kind="register"):
            value = store.mark(names) or NIL
        case RegisterStore(kind="multi"):
            value = sorted(store.ranked(names))
        case MapStore():
            children = ((key, store.shown(key)) for key in sorted(store.children))
            value = {key: content_of(child, names) for key, child in children if child is not None}
        case ListStore():
            value = [
                Content(PLAIN, raw) if name is None else content_of(store.object_of(raw, name), names)
                for raw, name in store.shown()
            ]
        case SetStore() if store.kind in SETS:
            value = sorted(store.members())
        case _:
            value = store.value(names)
    return Content(store.kind, value)


def _is_default(store: RegisterStore, names: ActorTable) -> bool:
    """Whether it is a default, or an empty dict or list that ``from_value`` has written."""
    kind = EMPTY_CONTAINERS.get(store.mark(names))
    return store.is_default() or (kind is not None and stands_for(store, kind, (), names))


def fingerprint(content: Content | None) -> str:
    """Return a text for comparisons. Of a multi-value register it has only the value that a restore can write."""
    if content is None:
        return ""
    if content.kind == "map":
        inner = ",".join(f"{key!r}:{fingerprint(child)}" for key, child in content.value.items())
    elif content.kind == "list":
        inner = ",".join(map(fingerprint, content.value))
    else:
        inner = repr(content.value[:1] if content.kind == "multi" else content.value)
    return f"{content.kind}({inner})"


def conflicts_in(content: Content, path: Place) -> Iterator[Place]:
    """The paths of the multi-value registers that have several values."""
    if content.kind == "multi" and len(content.value) > 1:
        yield path
    elif content.kind in ("map", "list"):
        for step, child in content.value.items() if content.kind == "map" else enumerate(content.value):
            yield from conflicts_in(child, (*path, step))


def pack_content(content: Content) -> bytes:
    """Encode ``content`` for the spool. Only this process reads it, so the format may change."""
    return msgspec.msgpack.encode(_to_pair(content))


def unpack_content(packed: memoryview) -> Content:
    return _from_pair(*msgspec.msgpack.decode(packed))


def _to_pair(content: Content) -> tuple[str, Any]:
    value = content.value
    if content.kind == "map":
        value = {key: _to_pair(child) for key, child in value.items()}
    elif content.kind == "list":
        value = [_to_pair(element) for element in value]
    elif content.kind in COUNTERS:
        value = str(value)  # a sum may exceed the 64 bits of MessagePack
    return content.kind, value


def _from_pair(kind: str, value: Any) -> Content:
    if kind == "map":
        value = {key: _from_pair(*child) for key, child in value.items()}
    elif kind == "list":
        value = [_from_pair(*element) for element in value]
    elif kind in COUNTERS:
        value = int(value)
    return Content(kind, value)
