"""Shows an item once if concurrent assignments have each added it to a list, as when two nodes run the same job.

An assignment writes only a difference, so that concurrent edits stay. Two equal ones therefore insert each new item
twice. But an assignment states the whole list. If none of the assigned lists had an item twice, their merge should not.

So an assignment notes the lists that it has left without repeats in ``changed/ID/FIELD``, which each write of the field
replaces anyway. While all concurrent writes there name a list, readers hide its *repeats*, and the next write of the
field removes them. An ``edit`` or a ``save`` notes nothing, since two users who each append an item may mean two.
"""

from collections.abc import Container, Mapping
from itertools import islice

import msgspec

from gossamer.crdt.core.marks import key_for
from gossamer.crdt.core.path import Name
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.types.register import RegisterStore

NOTED_LISTS_MAX = 1000  # of one field, so that the mark stays far below the limit of a value

_decode_lengths = msgspec.msgpack.Decoder(dict[str, int]).decode


def has_repeats(items: list[Value]) -> bool:
    return len({*map(canonical, items)}) < len(items)


def changed_mark(field: str, lengths: Mapping[Keys, int]) -> Value:
    """The mark of ``field`` after a write that has assigned lists without repeats, which have these lengths by path."""
    paths = (path for path in lengths if path[0] == field)
    return {key_for(list(path)): lengths[path] for path in islice(paths, NOTED_LISTS_MAX)} or None


def shortest_assigned(mark: RegisterStore, path: Keys) -> int | None:
    """The least length that the writes of ``mark`` have noted for the list at ``path``. None unless all have."""
    key = key_for(list(path))
    try:
        return min(_decode_lengths(raw)[key] for _, _, raw in mark.writes)
    except msgspec.DecodeError, KeyError:
        return None


def repeats_in(names: list[Name], items: list[Value], hidden: Container[int], shortest: int) -> set[int]:
    """Return the indices of the items that equal one with a lower name, among those that are not ``hidden``.

    Names do not change, so replicas that have different copies never remove the last one between them.
    """
    shown = [index for index in range(len(items)) if index not in hidden]
    firsts: dict[bytes, int] = {}
    for index in sorted(shown, key=names.__getitem__):
        firsts.setdefault(canonical(items[index]), index)
    if len(firsts) < shortest:
        return set()  # the writers may have put the same value into different slots
    return {*shown} - {*firsts.values()}
