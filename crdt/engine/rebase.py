"""Moves changes from the end of their log to a new log, as if their author had begun that log before writing them.

The mesh needs this if the old log cannot take them, such as when it has another history there. The result keeps the
order, the timestamps and the transactions, and merges with the other history like the changes of any other writer.

An operation relies on its log in three ways, which have to be spelled out in the new one:

- It names its author's elements by their sequence numbers, or by their distance from itself.
- It replaces all earlier writes of its author without listing them (``causal``). For a counter, that is a whole row.
- It may spend the rights of its author in a bounded counter. The other history may have spent the same ones, so a
  change that needs more rights than the moved changes have granted is left out, as a whole.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from gossamer.crdt.core.causal import STORES, Op, Store
from gossamer.crdt.core.marks import DEFAULT_MARKS
from gossamer.crdt.core.path import OFFSET_MAX, Name, Path, Step, WireStep, as_keys, as_steps, resolved
from gossamer.crdt.core.removal import TotalsPlain, counters_in
from gossamer.crdt.core.value import pack, unpack
from gossamer.crdt.engine.change import CHANGE_BYTES_MAX, LARGE_CHANGE_BYTES_MAX, Change, Item
from gossamer.crdt.engine.creations import Creations
from gossamer.crdt.engine.parts import Parts, combined, parts_of
from gossamer.crdt.engine.retirement import Barrier
from gossamer.crdt.engine.tree import Tree
from gossamer.crdt.sequence.edits import RANGE_FIELDS, Erase, Insert, Place
from gossamer.crdt.sequence.fugue import RIGHT
from gossamer.crdt.sequence.moves import Move
from gossamer.crdt.sequence.nested import EraseObjects, ListStore
from gossamer.crdt.sequence.purge import Purge
from gossamer.crdt.types.add_wins_set import Put
from gossamer.crdt.types.bounded import Grant, Inherit, Regrant, Retransfer, Transfer
from gossamer.crdt.types.counter import Increment, Restart
from gossamer.crdt.types.flag import Turn
from gossamer.crdt.types.map import Delete, MapStore
from gossamer.crdt.types.register import Write
from gossamer.crdt.types.remove_wins_set import Settle

PADDING_MAX = 1 << 17  # operations in one change of ``pad``, at four bytes each


class _NotRepeatable(Exception):
    """The present change has to be left out."""


class _Anchor(NamedTuple):
    """The place of an insertion, by the id that its element has in the old log."""

    actor: str
    seq: int
    code: int | None  # as in ``Insert``; None is the right side of that operation's last element


class _Range(NamedTuple):
    """The elements of one actor from ``first`` to ``last``, each a sequence number and an offset."""

    actor: str
    first: tuple[int, int]
    last: tuple[int, int]


class Rebase:
    """Converts changes, in their causal order, to those of the new log ``actor``.

    ``kept`` has the last sequence number that stays in each old log. All later changes of these logs must be passed to
    ``repeat`` or ``skip``. ``before`` is the document without them, and is only read.

    With ``is_reproducible``, the result is a little larger, but does not depend on what others have overwritten in
    ``before``. Replicas that convert the same changes at different times then get the same result.
    """

    def __init__(self, before: Tree, actor: str, kept: Mapping[str, int], *, is_reproducible: bool = False) -> None:
        self._before = before
        self._is_reproducible = is_reproducible
        self._actor = actor
        self._kept = {old: seq for old, seq in kept.items() if seq}
        self._ends = kept
        # For each operation beyond ``kept``: the last sequence number of the new log before it, and after it.
        # The two are equal if it was left out.
        self._moved: dict[str, list[tuple[int, int]]] = {old: [] for old in kept}
        self._anchors: dict[tuple[str, int], _Anchor | None] = {}  # of the insertions that were left out
        self._rights: dict[tuple[Step, ...], int] = {}  # of the new log, by the path of the bounded counter
        self._has_gap = False  # a change was left out
        self._last = 0  # the last sequence number of the new log
        self._stamp = 0  # the timestamp of its last change
        self._needs = dict(self._kept)  # the dependencies that its next change must list
        self._listed: dict[str, int] = {}  # and those that earlier ones have listed

        # The change in progress.
        self._actors: Sequence[str] = ()  # its old author, and then the actors of its old references
        self._names: dict[str, int] = {}  # its new references
        self._only_creates = False  # true in a part that has packed creations
        self._bytes_max = CHANGE_BYTES_MAX

    def repeat(self, change: Change) -> list[Change] | None:
        """Return what ``change`` becomes, or None if it cannot be repeated. Garbage collection becomes nothing."""
        moved = self._moved[change.actor]
        length = len(moved)
        first = self._last + 1
        rights = dict(self._rights)
        self._begin(change)
        try:
            ops = self._convert_all(change)
            new = self._change(ops, first, change.hlc) if ops else None
        except _NotRepeatable:
            del moved[length:]
            self._last = first - 1
            self._rights = rights
            self.skip(change)
            return None
        return [] if new is None else [new]

    def skip(self, change: Change) -> None:
        """Leave ``change`` out. An insertion beside one of its elements takes the place of that element."""
        self._begin(change)
        self._has_gap = True
        self._moved[change.actor] += [(self._last, self._last)] * change.count
        for seq, op in enumerate(change.ops, change.seq):
            if isinstance(op, Insert):
                self._anchors[change.actor, seq] = self._anchor(op.place, seq)

    def pad(self, change: Change) -> list[Change]:
        """Return operations without an effect, one for each that the conversion of ``change`` has just left out."""
        count = change.seq + change.count - 1 - self._ends[change.actor] - self._last
        padding = []
        for done in range(0, count, PADDING_MAX):
            barriers = [Barrier("", False)] * min(PADDING_MAX, count - done)
            self._names = {}
            padding.append(self._change(barriers, self._last + 1, change.hlc))
            self._last += len(barriers)
        return padding

    def _begin(self, change: Change) -> None:
        # All members must convert a fork in the same way, so the limit depends only on the change itself.
        may_be_large = change.size > CHANGE_BYTES_MAX or type(change.ops) is Parts
        self._bytes_max = LARGE_CHANGE_BYTES_MAX if may_be_large else CHANGE_BYTES_MAX
        self._actors = [change.actor, *change.names]
        self._names = {}
        for actor, seq in change.needs.items():
            if actor not in self._ends and seq > max(self._listed.get(actor, 0), self._needs.get(actor, 0)):
                self._needs[actor] = seq

    def _change(self, ops: Sequence[Op], seq: int, stamp: int) -> Change:
        deps = [field for actor, count in self._needs.items() for field in (self._refer(actor), count)]
        is_absolute = stamp < self._stamp
        step = stamp if is_absolute else stamp - self._stamp
        change = Change(self._actor, seq, stamp, Item(deps or 0, step, ops, tuple(self._names), is_absolute))
        if len(change.item()) > self._bytes_max:
            raise _NotRepeatable
        self._listed |= self._needs
        self._needs = {}
        self._stamp = stamp
        return change

    # -- operations --------------------------------------------------------------------------------------------------

    def _convert_all(self, change: Change) -> Sequence[Op]:
        writes: list[Op | Creations] = []
        first = change.seq
        for part in parts_of(change.ops):
            self._only_creates = type(part) is Creations
            ops = self._convert_part(change.actor, part, first)
            if type(part) is Creations and ops == [*part]:
                writes.append(part)  # the packed form, without which it might be too large
            else:
                writes += ops
            first += len(part)
        return combined(writes)

    def _convert_part(self, actor: str, part: Sequence[Op], first: int) -> list[Op]:
        ops = []
        for seq, op in enumerate(part, first):
            new = self._convert(op, seq)
            previous = self._last
            if new is not None:
                ops.append(new)
                self._last += 1
            self._moved[actor].append((previous, self._last))
        return ops

    def _convert(self, op: Op, seq: int) -> Op | None:
        """Return the operation ``seq`` for the new log, or None if it would change no value there."""
        if not op.shows or isinstance(op, Purge | Settle | Inherit):
            return None
        steps = as_steps(op.path, self._actors)
        path: Path = op.path if type(op.path) is str else self._spell(steps)
        match op:
            case Write():
                return replace(op, path=path, value=self._value(op), seen=self._seen(op.seen, self._had(op, steps)))
            case Put() | Turn():
                return replace(op, path=path, seen=self._seen(op.seen, self._had(op, steps)))
            case Increment():
                # A new row replaces the old one, whose removal may have been left out.
                return Increment(path, op.amount) if self._has_gap and type(op) is Restart else replace(op, path=path)
            case Grant() | Transfer():
                return self._convert_bounded(op, steps, path)
            case Delete():
                parent = self._before.find(steps[:-1], MapStore)
                removed = [((), store) for store in (() if parent is None else parent.at(steps[-1]))]
                self._drop_rights(steps)
                return Delete(path, self._seen(op.seen, self._removes(removed)), self._totals(op.totals, removed))
            case Move():
                who, element_seq, offset = op.element
                name = self._renamed((self._actors[who], element_seq if who else seq - element_seq, offset))
                element = [*self._by_distance(name)]
                return replace(op, path=path, place=self._place(op, seq, steps), element=element)
            case Insert():
                return replace(op, path=path, place=self._place(op, seq, steps))
            case Erase():
                return self._convert_erase(op, seq, steps, path)
            case _:
                raise _NotRepeatable  # the operation of a program's own type may rely on its log in any way

    def _convert_bounded(self, op: Grant | Transfer, steps: tuple[Step, ...], path: Path) -> Op:
        is_new_row = isinstance(op, Regrant | Retransfer)
        held = 0 if is_new_row else self._rights.get(steps, 0)
        held += op.amount if isinstance(op, Grant) else -op.amount
        if held < 0:
            raise _NotRepeatable
        self._rights[steps] = held
        begins_row = is_new_row and not self._has_gap
        if isinstance(op, Grant):
            return (Regrant if begins_row else Grant)(path, op.amount)
        receiver = self._refer(self._actors[op.to + 1])
        return (Retransfer if begins_row else Transfer)(path, op.amount, receiver)

    def _drop_rights(self, removed: tuple[Step, ...]) -> None:
        self._rights = {path: held for path, held in self._rights.items() if path[: len(removed)] != removed}

    def _convert_erase(self, op: Erase, seq: int, steps: tuple[Step, ...], path: Path) -> Op | None:
        ranges = list(self._ranges(op.targets, seq))
        targets = self._targets(ranges)
        if not targets:
            return None
        if not isinstance(op, EraseObjects):
            return replace(op, path=path, targets=targets)

        def is_erased(name: Any) -> bool:
            return any(name[0] == actor and first <= name[1:] <= last for actor, first, last in ranges)

        depth = len(steps)
        for counter in [*self._rights]:
            if counter[:depth] == steps and len(counter) > depth and is_erased(counter[depth]):
                del self._rights[counter]
        store = self._before.find(steps, ListStore)
        removed = [((name,), child) for name, child in (() if store is None else store.inside()) if is_erased(name)]
        return EraseObjects(
            path, targets, self._seen(op.seen, self._removes(removed)), self._totals(op.totals, removed)
        )

    def _value(self, op: Write) -> bytes:
        """Return the value of ``op``. The mark of an expanded default has sequence numbers (``defaults.copies``)."""
        keys = as_keys(op.path)
        if keys[0] != DEFAULT_MARKS or keys[3:4] != ("copies",) or (copy := unpack(op.value)) is None:
            return op.value
        *head, runs = copy
        author = self._actors[0]
        return pack([*head, [[self._renamed((author, seq, 0))[1], count] for seq, count in runs]])

    # -- what an operation replaces ----------------------------------------------------------------------------------

    def _had(self, op: Op, steps: tuple[Step, ...]) -> bool:
        """Whether ``op`` may replace a write that stays in an old log."""
        if self._is_reproducible:
            return not self._only_creates
        assert op.store is not None
        store = self._before.find(steps, op.store)
        if store is None or type(op) is not Put:
            return store is not None
        return op.element in store.added  # so that a bulk of new elements is still packed

    def _removes(self, removed: Sequence[object]) -> bool:
        """Whether a removal of these objects may replace a write that stays in an old log."""
        return self._is_reproducible or bool(removed)

    def _seen(self, flat: Sequence[int], replaces_kept: bool) -> tuple[int, ...]:
        pairs = [(self._actors[flat[at] + 1], flat[at + 1]) for at in range(0, len(flat), 2)]
        seen = {actor: seq for actor, seq in pairs if actor not in self._ends}
        if replaces_kept:
            seen |= self._kept
        return tuple(field for actor, seq in seen.items() for field in (self._refer(actor), seq))

    def _totals(self, old: TotalsPlain, removed: Iterable[tuple[tuple[Step, ...], Store]]) -> TotalsPlain:
        """Return the totals of a removal: the ``old`` ones, and the rows of the old logs in the ``removed`` objects."""
        rows: dict[tuple[tuple[Step, ...], str], list[list[Any]]] = {}
        for place, kind, plain_rows in old:
            store = STORES[kind]()
            refs = range(1, len(self._actors))
            for ref, *plain in plain_rows:
                actor = self._actors[ref + 1]  # type: ignore[operator]
                if actor not in self._ends:
                    row = store.write_row(store.read_row(plain, refs), lambda at: self._refer(self._actors[at]))
                    rows.setdefault((resolved(place, self._actors), kind), []).append([self._refer(actor), *row])
        names = self._before.actors.names
        for path, top in removed:
            for steps, store, counted in counters_in(top, path):
                for index, sums in counted.items():
                    if names[index] in self._kept:
                        row = store.write_row(sums, lambda at: self._refer(names[at]))
                        rows.setdefault((steps, store.kind), []).append([self._refer(names[index]), *row])
        return [(self._spell(steps), kind, plain_rows) for (steps, kind), plain_rows in rows.items()]

    # -- the elements of lists and texts -----------------------------------------------------------------------------

    def _refer(self, actor: str) -> int:
        return self._names.setdefault(actor, len(self._names))

    def _is_moved(self, actor: str, seq: int) -> bool:
        return actor in self._ends and seq > self._ends[actor]

    def _span(self, actor: str, seq: int) -> tuple[int, int]:
        """Return the entry of ``_moved`` for an operation."""
        moved = self._moved[actor]
        at = seq - self._ends[actor] - 1
        if at >= len(moved):
            raise _NotRepeatable  # it is an operation of the other history
        return moved[at]

    def _renamed(self, name: Name) -> Name:
        """Return the new name of an element. A change cannot be repeated without the elements that it edits."""
        actor, seq, offset = name
        if not self._is_moved(actor, seq):
            return name
        before, after = self._span(actor, seq)
        if before == after:
            raise _NotRepeatable
        return self._actor, after, offset

    def _who(self, actor: str) -> int:
        return 0 if actor == self._actor else self._refer(actor) + 1

    def _spell(self, steps: Iterable[Step]) -> tuple[WireStep, ...]:
        renamed = (step if isinstance(step, str) else self._renamed(step) for step in steps)
        return tuple(step if isinstance(step, str) else (self._who(step[0]), *step[1:]) for step in renamed)

    def _by_distance(self, name: Name) -> tuple[int, int, int]:
        """Return the wire form of a new name in a move or a removal."""
        actor, seq, offset = name
        return self._who(actor), self._last + 1 - seq if actor == self._actor else seq, offset

    def _anchor(self, place: Place, seq: int) -> _Anchor | None:
        """Decode the place of the insertion ``seq``. None is the root."""
        author = self._actors[0]
        match place:
            case 0:
                return None
            case int(distance):
                anchor = _Anchor(author, seq - abs(distance), None if distance > 0 else 0)
            case [distance, code]:
                anchor = _Anchor(author, seq - distance, code)
            case _:
                ref, parent_seq, code = place
                anchor = _Anchor(self._actors[ref + 1], parent_seq, code)
        return self._anchors.get((anchor.actor, anchor.seq), anchor)

    def _place(self, op: Insert, seq: int, steps: tuple[Step, ...]) -> Place:
        anchor = self._anchor(op.place, seq)
        if anchor is None:
            return 0
        actor, parent_seq, _ = self._renamed((anchor.actor, anchor.seq, 0))
        code = anchor.code
        if actor == self._actor:
            distance = self._last + 1 - parent_seq
            return distance if code is None else [distance, code] if code else -distance
        if code is None:
            assert op.store is not None
            store = self._before.find(steps, op.store)
            author = None if store is None else store.authors.get(self._before.actors.find(actor))
            number = 0 if author is None else author.last_number_of(parent_seq)
            if author is None or not number:
                return 0  # it was purged, and ``read_place`` would choose the root too
            _, offset, _ = author.origin(number)
            code = offset << 1 | RIGHT
        return [self._refer(actor), parent_seq, code]

    def _ranges(self, targets: int | list[int], seq: int) -> Iterator[_Range]:
        """Decode the targets of the removal ``seq``."""
        flat = [0, targets, 0, 0, 0] if isinstance(targets, int) else targets
        for at in range(0, len(flat), RANGE_FIELDS):
            who, first_seq, first_offset, length, last_offset = flat[at : at + RANGE_FIELDS]
            if not who:
                first_seq = seq - first_seq
            yield _Range(self._actors[who], (first_seq, first_offset), (first_seq + length, last_offset))

    def _targets(self, ranges: Iterable[_Range]) -> list[int]:
        parts = [part for old in ranges for part in self._split(old)]
        flat: list[int] = []
        for actor, first, last in sorted(parts, key=lambda part: (self._who(part.actor), part.first)):
            (first_seq, first_offset), (last_seq, last_offset) = first, last
            flat += (*self._by_distance((actor, first_seq, first_offset)), last_seq - first_seq, last_offset)
        return flat

    def _split(self, old: _Range) -> Iterator[_Range]:
        """Yield the part of a range that stays in its log, and then the part that is in the new log."""
        actor, first, last = old
        if not self._is_moved(actor, last[0]):
            yield old
            return
        end = self._ends[actor]
        if first[0] <= end:
            yield _Range(actor, first, (end, OFFSET_MAX - 1))
            first = (end + 1, 0)
        before, after = self._span(actor, first[0])
        new_first = (before + 1, first[1] if after > before else 0)
        before, after = self._span(actor, last[0])
        new_last = (after, last[1] if after > before else OFFSET_MAX - 1)
        if new_first <= new_last:
            yield _Range(self._actor, new_first, new_last)
