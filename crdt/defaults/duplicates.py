"""Merges the copies that replicas made when they expanded one value at the same time.

Of equal elements, that of the oldest copy stays: the *original*. An element that the program removes is recorded as
removed, since a copy that arrives later has it too. Any replica may remove and move elements, because doing that twice
changes nothing. Only the author of a copy inserts and subtracts.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter as Tally
from collections.abc import Collection, Hashable, Iterable
from itertools import groupby
from typing import Any

import msgspec

from crdt.core.clock import INDEX_BITS
from crdt.core.errors import TypeClash
from crdt.core.marks import key_for
from crdt.core.path import Name, as_wire
from crdt.core.value import Value, canonical
from crdt.defaults.copies import Copy
from crdt.defaults.marks import mark_of, withdraw
from crdt.engine.writer import DocumentWriter
from crdt.sequence.difference import difference
from crdt.types.counter import Counter, CounterStore
from crdt.types.elements import names_in, remove_at
from crdt.types.handle import HANDLES
from crdt.types.map import Delete
from crdt.types.objects import Map
from crdt.types.register import RegisterStore, assign
from crdt.types.text import Text

SETS = ("set", "set-remove-wins")
Token = Hashable  # equal for the same element in two copies


def merge(doc: DocumentWriter, copies: list[Copy]) -> None:
    """Make the list, set or text show each element of its copies once. ``copies`` has the oldest first."""
    oldest = copies[0]
    own = next((copy for copy in copies[1:] if copy.actor == doc.actor), None)
    if oldest.kind in SETS:
        _merge_sets(doc, copies)
        return
    _Sequence(doc, copies).merge()
    if own is not None and (own.kind == "text" or own.value in [copy.value for copy in copies[: copies.index(own)]]):
        _withdraw(doc, own)


def discard(doc: DocumentWriter, copies: list[Copy]) -> None:
    """Remove the elements of all copies, and leave what was added to them."""
    kind = copies[0].kind
    if kind in SETS:
        _discard_elements(doc, copies, [element for copy in copies for element in copy.elements])
    else:
        _Sequence(doc, copies).erase([name for copy in copies for name in copy.names()])
    for copy in copies:
        if copy.actor == doc.actor:
            _withdraw(doc, copy)


def subtract(doc: DocumentWriter, surplus: list[Copy]) -> None:
    """Take this actor's own copy out of a counter, if it is one of these."""
    for copy in surplus:
        if copy.actor != doc.actor or not isinstance(copy.value, int):
            continue
        counter = Counter(doc, copy.path)
        edits = doc.find(copy.path, CounterStore).table[doc.index].total - copy.value
        # A decrement would survive a concurrent delete of the counter, and leave the negative of the default.
        # So this actor removes its own steps, and repeats those of the program.
        doc.write(Delete(as_wire(copy.path), (), []))
        counter += edits
        _withdraw(doc, copy)


def _withdraw(doc: DocumentWriter, copy: Copy) -> None:
    """Remove the mark of this actor's own copy."""
    withdraw(doc, mark_of(copy.path, "copies"))


def _tokens(copy: Copy, oldest: Copy) -> list[Token]:
    if isinstance(copy.value, str):
        return _letter_tokens(copy.value, str(oldest.value))
    seen: Tally[bytes] = Tally()
    tokens: list[Token] = []
    for raw in map(canonical, copy.elements):
        tokens.append((raw, seen[raw]))
        seen[raw] += 1
    return tokens


def _letter_tokens(text: str, oldest: str) -> list[Token]:
    """A letter means nothing alone, so two texts share those that an edit from one to the other would keep."""
    kept: list[Token] = [(oldest, index) for index in range(len(oldest))]
    for begin, end, inserted in reversed(difference(oldest, text)):
        kept[begin:end] = [None] * len(inserted)
    return [token or (text, index) for index, token in enumerate(kept)]


def _removed(doc: DocumentWriter, copies: list[Copy], missing: Iterable[Token]) -> set[Token]:
    """Record the ``missing`` elements as removed, and return all that are. Each value has a mask of bits for that."""
    path = mark_of(copies[0].path, "removed")
    mark = doc.find(path, RegisterStore)
    tokens_of = {key_for(copy.value): _tokens(copy, copies[0]) for copy in copies}
    recorded: set[Token] = set()
    for _, _, raw in () if mark is None else mark.writes:
        for key, mask in _decode_masks(raw).items():
            bits = f"{int.from_bytes(mask):b}"[::-1]
            recorded.update(token for token, bit in zip(tokens_of.get(key, ()), bits, strict=False) if bit == "1")
    removed = recorded.union(missing)
    if removed != recorded:
        assign(doc, path, {key: _mask(tokens, removed) for key, tokens in tokens_of.items()})
    return removed


def _mask(tokens: list[Token], removed: set[Token]) -> bytes:
    bits = "".join("1" if token in removed else "0" for token in reversed(tokens))
    return int("0" + bits, 2).to_bytes(len(bits) // 8 + 1)


def _merge_sets(doc: DocumentWriter, copies: list[Copy]) -> None:
    store = doc.find(copies[0].path, HANDLES[copies[0].kind]._store)  # a handle would show a default that came late
    elements = {
        token: element
        for copy in copies
        for token, element in zip(_tokens(copy, copies[0]), copy.elements, strict=True)
    }
    missing = [token for token, element in elements.items() if store is None or not store.has(canonical(element))]
    removed = _removed(doc, copies, missing)
    _discard_elements(doc, copies, [element for token, element in elements.items() if token in removed])


def _discard_elements(doc: DocumentWriter, copies: list[Copy], elements: list[Value]) -> None:
    handle: Any = HANDLES[copies[0].kind](doc, copies[0].path)
    copied = {seq << INDEX_BITS | doc.actors.indices[actor] for copy in copies for actor, seq, _ in copy.names()}
    for element in elements:
        store = doc.find(handle._path, handle._store)
        raw = canonical(element)
        # An addition that is no copy is the program's, and stays.
        if store is not None and store.has(raw) and copied.issuperset(store.at(raw)):
            handle.discard(element)


class _Sequence:
    """A list or a text, with the copies in it."""

    def __init__(self, doc: DocumentWriter, copies: list[Copy]) -> None:
        self._doc = doc
        self._copies = copies
        self._handle: Any = HANDLES[copies[0].kind](doc, copies[0].path)
        self._store = doc.find(self._handle._path, self._handle._store)
        self._originals: dict[Token, Name] = {}
        for copy in reversed(copies):
            self._originals.update(zip(_tokens(copy, copies[0]), copy.names(), strict=True))

    def merge(self) -> None:
        shown = self._shown()
        removed = _removed(self._doc, self._copies, [it for it, name in self._originals.items() if name not in shown])
        for copy in self._copies[1:]:
            pairs = zip(copy.names(), _tokens(copy, self._copies[0]), strict=True)
            twins = {name: self._originals[token] for name, token in pairs if self._originals[token] != name}
            if copy.kind == "list" and not shown.keys().isdisjoint(twins):
                self._move_elements(copy, twins)
                twins = self._carry_edits(copy, twins)
            elif copy.kind == "text" and copy.actor == self._doc.actor and twins and shown:
                self._move_letters(copy, twins)
            self.erase(twins)
        self.erase([name for token, name in self._originals.items() if token in removed and name in shown])

    def _shown(self) -> dict[Name, int]:
        """The index of each element that shows."""
        return {} if self._store is None else {name: index for index, name in enumerate(names_in(self._store))}

    def _index(self, name: Name) -> int:
        """Where an element is, or was. The end, if it has been collected."""
        actor, seq, offset = name
        element = self._store.element(self._doc.actors.indices[actor], seq, offset)
        return int(self._store.index_of(self._store.place_of(element)) if element else self._store.spans.live)

    def _insertions(self, copy: Copy, twins: dict[Name, Name]) -> dict[int, Name | None]:
        """The index of each element that was inserted into ``copy``, and the original that it belongs before."""
        shown = self._shown()
        names = sorted(twins, key=self._index)
        indices = [self._index(name) for name in names]
        following = [*(twins[name] for name in names), None]
        return {
            index: following[bisect_right(indices, index)]
            for name, index in shown.items()
            if name[0] == copy.actor and name not in twins
        }

    def _move_elements(self, copy: Copy, twins: dict[Name, Name]) -> None:
        shown = self._shown()
        names = list(shown)
        insertions = self._insertions(copy, twins)
        kept = [name for name in twins if name in shown and twins[name] in shown]
        arranged = sorted(kept, key=shown.__getitem__)
        if arranged != kept:  # its author has moved some
            order = list(range(len(shown)))
            for name, index in zip(arranged, sorted(shown[twins[name]] for name in kept), strict=True):
                order[index] = shown[twins[name]]
            self._handle._arrange(order)
        for index, original in insertions.items():
            source = self._index(names[index])
            target = len(shown) if original is None else self._index(original)
            self._handle.move(source, target - 1 if source < target else target)

    def _carry_edits(self, copy: Copy, twins: dict[Name, Name]) -> dict[Name, Name]:
        """Write the edits of the maps in ``copy`` to their originals. Returns the twins that can go without a loss."""
        shown = self._shown()
        spare = dict(twins)
        for name, initial in zip(copy.names(), copy.elements, strict=True):
            if type(initial) is not dict or name not in shown or twins.get(name) not in shown:
                continue
            try:
                with self._doc.together():
                    _carry(self._handle.map(shown[twins[name]]), initial, self._handle.map(shown[name]))
            except TypeClash:  # an edit of anything but a register cannot be repeated
                del spare[name]
        return spare

    def _move_letters(self, copy: Copy, twins: dict[Name, Name]) -> None:
        text: Text = self._handle
        letters = text.value
        insertions = self._insertions(copy, twins)
        remove_at(text, insertions)
        for original, indices in groupby(insertions, insertions.get):
            index = len(text) if original is None else self._index(original)
            text.insert(index, "".join(letters[at] for at in indices))

    def erase(self, names: Collection[Name]) -> None:
        if names:
            shown = self._shown()
            remove_at(self._handle, [shown[name] for name in names if name in shown])


def _carry(original: Map, initial: dict[str, Value], edited: Map) -> None:
    for key, value in edited.items():
        if key in initial and value == initial[key]:
            continue
        if type(value) is dict and type(initial.get(key)) is dict:
            _carry(original.map(key), initial[key], edited.map(key))
        else:
            original[key] = edited.register(key).value


_decode_masks = msgspec.msgpack.Decoder(dict[str, bytes]).decode
