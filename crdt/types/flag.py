"""Flags: enable-wins and disable-wins. Each is the set of its rule with one possible element."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from crdt.core.actors import ActorTable
from crdt.core.causal import Needs, Op, register
from crdt.core.clock import Dot
from crdt.core.path import check_path
from crdt.core.value import pack
from crdt.types.add_wins_set import Put, SetStore
from crdt.types.handle import Handle
from crdt.types.placeholders import default_of
from crdt.types.remove_wins_set import Concede, PutStrict, Settle, StrictSetStore

ON = pack(True)


class Turn(Op, tag=8):
    """Turn the flag on or off."""

    on: bool
    seen: tuple[int, ...]

    @property
    def element(self) -> bytes:
        return ON

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        return Put(self.path, ON, self.on, self.seen).perform(store, dot, refs, stamp)

    def check(self, needs: Needs) -> None:
        check_path(self.path, needs)
        needs.seen(self.seen)


class TurnStrict(Turn, tag=9):
    """The same for a disable-wins flag."""

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        return PutStrict(self.path, ON, self.on, self.seen).perform(store, dot, refs, stamp)


@register(Turn)
class FlagStore(SetStore):
    """Enable-wins: a disable removes the enables it saw."""

    __slots__ = ()
    kind = "flag"

    def value(self, names: ActorTable) -> bool:
        return self.has(ON)


class SettleFlag(Settle, tag=41):
    """The same for a disable-wins flag."""


class ConcedeFlag(Concede, tag=49):
    """The same for a disable-wins flag."""


@register(TurnStrict, SettleFlag, ConcedeFlag)
class StrictFlagStore(StrictSetStore):
    """Disable-wins: an enable cancels the disables it saw; on while enabled and no disable is left."""

    __slots__ = ()
    kind = "flag-disable-wins"
    _settle = SettleFlag
    _concede = ConcedeFlag

    def value(self, names: ActorTable) -> bool:
        return self.has(ON)


class Flag(Handle):
    """A shared boolean. Of a concurrent enable and disable, the enable wins."""

    __slots__ = ()
    _store: ClassVar[Any] = FlagStore
    _turn = Turn

    def enable(self) -> None:
        """Set the flag to ``True``."""
        self._write(True)

    def disable(self) -> None:
        """Set the flag to ``False``."""
        self._doc.target(self._path, self._store, False)  # raises for another type
        if self.value:
            self._write(False)

    @property
    def value(self) -> bool:
        """Whether the flag is enabled. ``False`` if it does not exist."""
        store = self._doc.find(self._path, self._store)
        return (store is not None and store.has(ON)) or bool(default_of(self._doc, self._path, self._store))

    def _write(self, on: bool) -> None:
        store = self._doc.target(self._path, self._store)
        seen = () if store is None else self._doc.seen(store.at(ON))
        self._doc.write(self._turn(self._wire, on, seen))


class StrictFlag(Flag):
    """A shared boolean. Of a concurrent enable and disable, the disable wins."""

    __slots__ = ()
    _store = StrictFlagStore
    _turn = TurnStrict

    def disable(self) -> None:
        """Set the flag to ``False``. This wins over concurrent enables."""
        self._write(False)
