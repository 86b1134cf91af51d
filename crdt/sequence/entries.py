"""The operations of a list: insert and remove values and objects, delete what was removed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, ClassVar

from msgspec import Meta

from crdt.core.causal import STORES, Needs, resolve
from crdt.core.clock import Dot
from crdt.core.errors import UnknownOperation
from crdt.core.path import OFFSET_MAX, SHORT_KEY
from crdt.core.removal import TotalsPlain, check_totals, read_totals
from crdt.core.value import check_packed
from crdt.sequence.edits import Erase, Insert
from crdt.sequence.purge import Purge

if TYPE_CHECKING:
    from crdt.sequence.nested import ListStore

OBJECT = 0xC1  # begins no value: an object, and then the name of its type
LEFT = b"\xc1"  # removed, but something live is under it


def mark_of(kind: str) -> bytes:
    """What an element holds that is an object of that type."""
    return LEFT + kind.encode()


class InsertValues(Insert, tag=13):
    """Put values in, at least one; each as its canonical bytes."""

    adds: ClassVar[bool] = True
    content: Annotated[list[bytes], Meta(min_length=1, max_length=OFFSET_MAX - 1)]

    def check(self, needs: Needs) -> None:
        path = self.path
        if type(self.place) is not int or type(path) is not str or len(path) > SHORT_KEY:
            self.check_place(needs)
        content = self.content
        if len(content) == 1:  # as when somebody appends: without a loop
            check_packed(content[0])
            return
        for raw in content:
            check_packed(raw)


class InsertObjects(Insert, tag=17):
    """Put objects in, at least one, with nothing in them yet; of each the name of its type."""

    adds: ClassVar[bool] = True
    kinds: Annotated[list[str], Meta(min_length=1, max_length=OFFSET_MAX - 1)]

    @property
    def content(self) -> list[bytes]:
        """What their elements hold."""
        return [mark_of(kind) for kind in self.kinds]

    def perform(self, store: ListStore, dot: Dot, refs: Sequence[int], stamp: int) -> None:
        store.table()
        Insert.perform(self, store, dot, refs, stamp)

    def check(self, needs: Needs) -> None:
        self.check_place(needs)
        for kind in self.kinds:
            if kind not in STORES:
                raise UnknownOperation(needs.own, 0, kind)


class EraseValues(Erase, tag=14):
    """Remove values, wherever they were moved."""


class EraseObjects(Erase, tag=18):
    """Remove elements, and what was seen under those that are objects: as in ``Delete``."""

    seen: tuple[int, ...]
    totals: TotalsPlain

    def perform(self, store: ListStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        totals = read_totals(self.totals, dot, refs, store.names)
        seen = resolve(self.seen, refs)
        for each in self.ranges(store, dot, refs):
            store.empty(each, dot, seen, totals)
            store.erase(*each)
        return not store.authors

    def check(self, needs: Needs) -> None:
        Erase.check(self, needs)
        needs.seen(self.seen)
        check_totals(self.totals, needs)


class PurgeValues(Purge, tag=47):
    """Forget removed elements and old slots, for good."""

    def perform(self, store: ListStore, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        names = store.affected(list(self.ranges(store, dot, refs)))
        Purge.perform(self, store, dot, refs, stamp)
        for name in names:
            store.settle(name, False)  # what was a slot may be none now
        return not store.authors
