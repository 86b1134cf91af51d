"""Removes the duplicate elements that result when several replicas first edit the same default concurrently.

A copy is what one replica wrote when it turned a plain value into a list, set, text or counter (``copies``).
Of equal elements, that of the oldest copy stays: the original. The others are its duplicates. An element that the
program removes is recorded as removed, since a copy that arrives later has it too. So is a key that the program deletes
from a map in a list, since its duplicate may be removed before the delete arrives.

Any replica may remove and move elements, since doing that twice changes nothing. Insertions and subtractions would add
up, so only the author of a copy makes them. A removal is recorded only by the replica whose program has made it.

The copy to which a replica carries edits may itself be withdrawn meanwhile, in favour of a still older one. So the
replica notes that copy in a mark, and then carries what has survived there once more.
"""

from bisect import bisect_right
from collections import Counter as Tally
from collections.abc import Collection, Hashable, Iterable, Iterator
from itertools import groupby
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.causal import Store
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK
from gossamer.crdt.core.errors import TypeClash
from gossamer.crdt.core.hlc import DEFAULT_STAMP
from gossamer.crdt.core.marks import key_for
from gossamer.crdt.core.path import Name, Route, as_wire, below
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.defaults.copies import DefaultCopy
from gossamer.crdt.defaults.marks import Keys, mark_of, withdraw
from gossamer.crdt.engine.tree import find
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.difference import difference
from gossamer.crdt.sequence.nested import REVIVED
from gossamer.crdt.types.counter import Counter, CounterStore
from gossamer.crdt.types.elements import names_in, remove_at
from gossamer.crdt.types.handle import HANDLES
from gossamer.crdt.types.map import Delete, MapStore, delete
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.register import RegisterStore, assign, is_weak
from gossamer.crdt.types.text import Text

SETS = ("set", "set-remove-wins")
Token = Hashable  # identifies an element across copies, in which it has different names


class _Target(msgspec.Struct, array_like=True):
    """The copy to which edits were carried, as stored in a mark."""

    actor: str
    runs: list[tuple[int, int]]
    value_key: str


def merge(doc: DocumentWriter, copies: list[DefaultCopy], is_local: bool) -> None:
    """Make the list, set or text show each element of its copies once. ``copies`` has the oldest first."""
    oldest = copies[0]
    own = next((copy for copy in copies[1:] if copy.actor == doc.actor), None)
    if oldest.kind in SETS:
        _merge_sets(doc, copies, is_local)
        return
    _SequenceMerger(doc, copies).merge(is_local)
    if own is None:
        return
    older_values = [copy.value for copy in copies[: copies.index(own)]]
    if own.kind == "text" or own.value in older_values:
        _withdraw(doc, own)


def carry_removals(doc: DocumentWriter, source: Keys, copies: list[DefaultCopy]) -> None:
    """Remove from ``copies`` the elements that are recorded as removed from the same value at ``source``."""
    _removed(doc, copies, _recorded(doc, source, _tokens_by_value(copies)), is_local=True)
    merge(doc, copies, is_local=True)


def merge_maps(doc: DocumentWriter, copies: list[DefaultCopy]) -> None:
    """Delete the keys that the program has deleted from one copy, and that another copy still has."""
    for copy in copies:
        author = doc.actors.indices[copy.actor]
        for key in copy.elements:
            place = below(copy.path, key)
            store = doc.find(place, RegisterStore)
            if store is None or not is_weak(store):
                continue  # a write that is no copy is the program's, and stays
            if all(dot & INDEX_MASK != author for dot in store.dots()):
                delete(doc, place)


def discard(doc: DocumentWriter, copies: list[DefaultCopy]) -> None:
    """Remove the elements of all copies, and leave what was added to them."""
    kind = copies[0].kind
    if kind in SETS:
        _discard_elements(doc, copies, [element for copy in copies for element in copy.elements])
    else:
        _SequenceMerger(doc, copies).erase([name for copy in copies for name in copy.names()])
    for copy in copies:
        if copy.actor == doc.actor:
            _withdraw(doc, copy)


def subtract(doc: DocumentWriter, surplus: list[DefaultCopy]) -> None:
    """Take this actor's own copy out of a counter, if it is in ``surplus``."""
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


def _withdraw(doc: DocumentWriter, copy: DefaultCopy) -> None:
    """Remove the mark of this actor's own copy."""
    withdraw(doc, mark_of(copy.path, "copies"))


def _tokens(copy: DefaultCopy, oldest: DefaultCopy) -> list[Token]:
    """Return a token for each element: its bytes, and how many equal elements precede it."""
    if isinstance(copy.value, str):
        return _letter_tokens(copy.value, str(oldest.value))
    seen: Tally[bytes] = Tally()
    tokens: list[Token] = []
    for raw in map(canonical, copy.elements):
        tokens.append((raw, seen[raw]))
        seen[raw] += 1
    return tokens


def _letter_tokens(text: str, oldest: str) -> list[Token]:
    """Match letters by a diff against the oldest text, since equal letters alone do not show a common origin."""
    kept: list[Token] = [(oldest, index) for index in range(len(oldest))]
    for begin, end, inserted in reversed(difference(oldest, text)):
        kept[begin:end] = [None] * len(inserted)
    return [token or (text, index) for index, token in enumerate(kept)]


def _removable(copy: DefaultCopy, oldest: DefaultCopy) -> list[Token]:
    """Return the tokens of the elements, and then one for each leaf of the dicts among them."""
    tokens = _tokens(copy, oldest)
    dicts = [(token, element) for token, element in zip(tokens, copy.elements, strict=True) if type(element) is dict]
    return tokens + [(token, path) for token, entries in dicts for path in _leaf_paths(entries)]


def _leaf_paths(entries: dict[str, Value], above: Keys = ()) -> Iterator[Keys]:
    """Yield the paths in a nested dict that lead to anything but a dict with entries."""
    for key, entry in entries.items():
        if entry and type(entry) is dict:
            yield from _leaf_paths(entry, (*above, key))
        else:
            yield (*above, key)


def _removed(doc: DocumentWriter, copies: list[DefaultCopy], missing: Iterable[Token], is_local: bool) -> set[Token]:
    """Record the ``missing`` elements and leaves as removed, and return all that are removed.

    The mark has one bit mask for each distinct value of the copies, with a bit for each of ``_removable``. It does
    not say which copies it is about. A replica that is catching up may see some that were deleted long ago, and its
    record would then remove the elements of later ones. So only a change that ``is_local`` is recorded.
    """
    tokens_of = _tokens_by_value(copies)
    recorded = _recorded(doc, copies[0].path, tokens_of)
    removed = recorded.union(missing)
    if is_local and removed != recorded:
        masks = {key: _mask(tokens, removed) for key, tokens in tokens_of.items()}
        assign(doc, mark_of(copies[0].path, "removed"), masks)
    return removed


def _tokens_by_value(copies: list[DefaultCopy]) -> dict[str, list[Token]]:
    return {key_for(copy.value): _removable(copy, copies[0]) for copy in copies}


def _recorded(doc: DocumentWriter, path: Keys, tokens_of: dict[str, list[Token]]) -> set[Token]:
    mark = doc.find(mark_of(path, "removed"), RegisterStore)
    recorded: set[Token] = set()
    for _, _, raw in () if mark is None else mark.writes:
        for key, mask in _decode_masks(raw).items():
            bits = f"{int.from_bytes(mask):b}"[::-1]
            recorded.update(token for token, bit in zip(tokens_of.get(key, ()), bits, strict=False) if bit == "1")
    return recorded


def _mask(tokens: list[Token], removed: set[Token]) -> bytes:
    bits = "".join("1" if token in removed else "0" for token in reversed(tokens))
    return int("0" + bits, 2).to_bytes(len(bits) // 8 + 1)


def _merge_sets(doc: DocumentWriter, copies: list[DefaultCopy], is_local: bool) -> None:
    """Remove the elements that the program has removed, and that a concurrent copy has added again."""
    store = doc.find(copies[0].path, HANDLES[copies[0].kind]._store)  # a handle would show a default that came late
    elements = {
        token: element
        for copy in copies
        for token, element in zip(_tokens(copy, copies[0]), copy.elements, strict=True)
    }
    missing = [token for token, element in elements.items() if store is None or not store.has(canonical(element))]
    removed = _removed(doc, copies, missing, is_local)
    _discard_elements(doc, copies, [element for token, element in elements.items() if token in removed])


def _discard_elements(doc: DocumentWriter, copies: list[DefaultCopy], elements: list[Value]) -> None:
    handle: Any = HANDLES[copies[0].kind](doc, copies[0].path)
    copied = {seq << INDEX_BITS | doc.actors.indices[actor] for copy in copies for actor, seq, _ in copy.names()}
    for element in elements:
        store = doc.find(handle._path, handle._store)
        raw = canonical(element)
        # An addition that is no copy is the program's, and stays.
        if store is not None and store.has(raw) and copied.issuperset(store.at(raw)):
            handle.discard(element)


class _Leaf(NamedTuple):
    """A place in a map that ``copy`` has inserted as the element ``name``. ``store`` is None if it was deleted."""

    token: Token
    copy: DefaultCopy
    name: Name
    path: Keys
    store: Store | None


class _SequenceMerger:
    """Merges the concurrent copies of a default within one list or text."""

    def __init__(self, doc: DocumentWriter, copies: list[DefaultCopy]) -> None:
        self._doc = doc
        self._copies = copies
        self._handle: Any = HANDLES[copies[0].kind](doc, copies[0].path)
        self._store = doc.find(self._handle._path, self._handle._store)
        self._tokens: dict[Name, Token] = {}
        for copy in reversed(copies):
            self._tokens.update(zip(copy.names(), _tokens(copy, copies[0]), strict=True))
        self._originals = {token: name for name, token in self._tokens.items()}  # the oldest copy comes last, and wins

    def merge(self, is_local: bool) -> None:
        shown = self._shown()
        missing = [token for token, name in self._originals.items() if name not in shown]
        leaves = list(self._leaves(shown))
        # A revived map has only the writes that have survived its removal, so what it lacks was not deleted.
        deleted = [leaf.token for leaf in leaves if leaf.store is None and self._store.content_of(leaf.name) != REVIVED]
        removed = _removed(self._doc, self._copies, [*missing, *deleted], is_local)
        for leaf in leaves:
            if leaf.token in removed and self._is_as_copied(leaf):
                delete(self._doc, Route((*self._handle._path, leaf.name, *leaf.path)))
        for target in list(self._withdrawn_targets()):
            self._carry_again(target, removed)
        for copy in self._copies[1:]:
            originals = {name: self._originals[self._tokens[name]] for name in copy.names()}
            # From the name of each duplicate to the name of its original.
            duplicates = {name: original for name, original in originals.items() if original != name}
            if copy.kind == "list":
                if not shown.keys().isdisjoint(duplicates):
                    self._move_elements(copy, duplicates)
                duplicates = self._carry_edits(copy, duplicates, removed, copy.actor == self._doc.actor)
            elif copy.kind == "text" and copy.actor == self._doc.actor and duplicates and shown:
                self._move_letters(copy, duplicates)
            self.erase(duplicates)
        self.erase([name for token, name in self._originals.items() if token in removed and name in shown])

    def _withdrawn_targets(self) -> Iterator[_Target]:
        """Yield the copies to which this replica has carried edits, and that are gone. Their marks are removed."""
        path = mark_of(self._handle._path, "carried")
        marks = self._doc.find(path, MapStore)
        present = [(copy.actor, copy.runs) for copy in self._copies]
        for key in () if marks is None else marks.live_keys():
            mark = marks.child(key, RegisterStore)
            own = [raw for dot, _, raw in (() if mark is None else mark.writes) if dot & INDEX_MASK == self._doc.index]
            for target in map(_decode_target, own):
                if (target.actor, target.runs) not in present:
                    withdraw(self._doc, (*path, key))
                    yield target

    def _carry_again(self, target: _Target, removed: set[Token]) -> None:
        """Carry the edits that the author of a withdrawn copy had not seen."""
        twin = next((copy for copy in self._copies if key_for(copy.value) == target.value_key), None)
        if twin is None or target.actor not in self._doc.actors.indices:
            return
        copy = msgspec.structs.replace(twin, actor=target.actor, runs=target.runs)
        if not copy.is_sound:
            return
        tokens = dict(zip(copy.names(), _tokens(copy, self._copies[0]), strict=True))
        self._tokens.update(tokens)
        duplicates = {name: self._originals[token] for name, token in tokens.items()}
        self.erase(self._carry_edits(copy, duplicates, removed, is_responsible=True))

    def _leaves(self, shown: Collection[Name]) -> Iterator[_Leaf]:
        """Yield the leaves of the visible maps in all copies."""
        for copy in self._copies:
            for name, initial in zip(copy.names(), copy.elements, strict=True):
                if type(initial) is not dict or name not in shown:
                    continue
                for path in _leaf_paths(initial):
                    parent = find(self._store, (name, *path[:-1]), MapStore)
                    store = None if parent is None else parent.shown(path[-1])
                    yield _Leaf((self._tokens[name], path), copy, name, path, store)

    def _is_as_copied(self, leaf: _Leaf) -> bool:
        """Whether a leaf has only what its copy wrote. A write of the program survives a delete."""
        if leaf.store is None:
            return False
        if type(leaf.store) is RegisterStore and all(stamp == DEFAULT_STAMP for _, stamp, _ in leaf.store.writes):
            return True  # an empty list or dict, whose weak write is repeated after the copy's mark
        author = self._doc.actors.indices[leaf.copy.actor]
        return all(dot & INDEX_MASK == author and dot >> INDEX_BITS < leaf.copy.seq for dot in leaf.store.dots())

    def _shown(self) -> dict[Name, int]:
        """Return the index of each visible element."""
        return {} if self._store is None else {name: index for index, name in enumerate(names_in(self._store))}

    def _index(self, name: Name) -> int:
        """Return the index of an element or of its tombstone. If that was purged, return the length."""
        actor, seq, offset = name
        element = self._store.element(self._doc.actors.indices[actor], seq, offset)
        return int(self._store.index_of(self._store.place_of(element)) if element else self._store.spans.live)

    def _insertions(self, copy: DefaultCopy, duplicates: dict[Name, Name]) -> dict[int, Name | None]:
        """The index of each element that was inserted into ``copy``, and the original that it belongs before."""
        shown = self._shown()
        names = sorted(duplicates, key=self._index)
        indices = [self._index(name) for name in names]
        following = [*(duplicates[name] for name in names), None]
        insertions = {}
        for name, index in shown.items():
            actor, _, _ = name
            if actor == copy.actor and name not in duplicates:
                insertions[index] = following[bisect_right(indices, index)]
        return insertions

    def _move_elements(self, copy: DefaultCopy, duplicates: dict[Name, Name]) -> None:
        """Give the originals the order of their duplicates, and move the insertions into ``copy`` between them."""
        shown = self._shown()
        names = list(shown)
        insertions = self._insertions(copy, duplicates)
        kept = [name for name in duplicates if name in shown and duplicates[name] in shown]
        arranged = sorted(kept, key=shown.__getitem__)
        if arranged != kept:  # its author has moved some
            order = list(range(len(shown)))
            for name, index in zip(arranged, sorted(shown[duplicates[name]] for name in kept), strict=True):
                order[index] = shown[duplicates[name]]
            self._handle._arrange(order)
        for index, original in insertions.items():
            source = self._index(names[index])
            target = len(shown) if original is None else self._index(original)
            self._handle.move(source, target - 1 if source < target else target)

    def _carry_edits(
        self, copy: DefaultCopy, duplicates: dict[Name, Name], removed: set[Token], is_responsible: bool
    ) -> dict[Name, Name]:
        """Repeat the edits of the maps in ``copy`` on their originals. Return the duplicates that may be removed.

        Only the one replica that ``is_responsible`` for the copy repeats the edits that would add up.
        """
        first = self._doc.upcoming
        shown = self._shown()
        spare = dict(duplicates)
        for name, initial in zip(copy.names(), copy.elements, strict=True):
            if type(initial) is not dict or duplicates.get(name) not in shown:
                continue
            # Another replica may have removed the duplicate before it received its author's later edits.
            if name not in shown and not is_responsible:
                continue
            # A deleted leaf that is there was written again, which is an edit even if it has its initial value.
            deleted = {path for path in _leaf_paths(initial) if (self._tokens[name], path) in removed}
            try:
                with self._doc.together():
                    if not self._doc.carry_parts(copy, name, duplicates[name], is_responsible):
                        del spare[name]
                    elif name in shown:
                        original = self._handle.map(shown[duplicates[name]])
                        edited = Map(self._doc, Route((*self._handle._path, name)))
                        _carry(original, _without(initial, deleted), edited)
            except TypeClash:  # outside a table, an edit of anything but a register cannot be repeated
                del spare[name]
        oldest = self._copies[0]
        if self._doc.upcoming != first and oldest.actor != self._doc.actor:
            target = [oldest.actor, [list(run) for run in oldest.runs], key_for(oldest.value)]
            assign(self._doc, (*mark_of(oldest.path, "carried"), key_for(oldest.actor)), target)
        return spare

    def _move_letters(self, copy: DefaultCopy, duplicates: dict[Name, Name]) -> None:
        """Move what was typed into ``copy`` between the originals. A text has no moves, so it is inserted again."""
        text: Text = self._handle
        letters = text.value
        insertions = self._insertions(copy, duplicates)
        remove_at(text, insertions)
        for original, indices in groupby(insertions, insertions.get):
            index = len(text) if original is None else self._index(original)
            text.insert(index, "".join(letters[at] for at in indices))

    def erase(self, names: Collection[Name]) -> None:
        if names:
            shown = self._shown()
            remove_at(self._handle, [shown[name] for name in names if name in shown])


def _without(entries: dict[str, Value], paths: set[Keys], above: Keys = ()) -> dict[str, Value]:
    """Return a copy of a nested dict that lacks the entries at ``paths``."""
    return {
        key: _without(entry, paths, (*above, key)) if type(entry) is dict else entry
        for key, entry in entries.items()
        if (*above, key) not in paths
    }


def _carry(original: Map, initial: dict[str, Value], edited: Map) -> None:
    """Write to ``original`` each entry of ``edited`` that differs from ``initial``."""
    for key, value in edited.items():
        if key in initial and value == initial[key]:
            continue
        if type(edited._shown(key)) is MapStore and type(initial.get(key)) is dict:
            _carry(original.map(key), initial[key], edited.map(key))
        else:
            original[key] = edited.register(key).value


_decode_target = msgspec.msgpack.Decoder(_Target).decode
_decode_masks = msgspec.msgpack.Decoder(dict[str, bytes]).decode
