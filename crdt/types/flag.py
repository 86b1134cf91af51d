"""Flags: shared booleans. Each is a set with one possible element, and takes its rule for conflicts from that set.

This is the shortest value type, and the example to follow for a new one. ``crdt/core/causal.py`` defines the terms.

1. Define an ``Op`` for each kind of write (``Turn``). Its tag and its fields, in order, are the format on the wire
   and on disk. Choose a tag that is not in ``causal.OPERATIONS``, and never change it.
2. Define a ``Store`` for the state (``FlagStore``), with a new ``kind``, and ``register`` it with its operations. The
   flag inherits the state of a set. ``counter`` explains how to write a state of your own.
3. Define a ``Handle``, which programs use (``Flag``). Setting its ``_store`` registers it. From then on
   ``doc.object(key, YourHandle)`` opens the type, and every replica that imports your module can decode it.

The type now replicates and is stored in snapshots, but exporting it raises ``InvalidValue``. To build it in:

4. Import its module in ``crdt/engine/__init__.py``, so that every replica can decode it. Only then does
   ``tests/crdt/test_every_type.py`` check its laws. That test calls the handle's public methods that are annotated
   ``-> None``, if its ``ARGUMENTS`` has the types of their parameters.
5. In ``crdt/export``, add a case to ``encoder._leaf``, ``values.ValueDecoder._value`` and ``writes._write``.
   Each must accept the value of an empty store, since an object in a list exists before its first write.
   If 0 or another falsy value differs from a missing key, add one to ``Content.is_empty``, or a restore drops it.
   If writes cannot reach every value, add one to ``writes._can_become``, so that a restore replaces the object.
6. Give it a method and a public name: see "A value type" in ``CONTRIBUTING.md``.
"""

from collections.abc import Sequence
from typing import Any, ClassVar

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.causal import Needs, Op, register
from gossamer.crdt.core.clock import Dot
from gossamer.crdt.core.path import check_path
from gossamer.crdt.core.value import pack
from gossamer.crdt.types.add_wins_set import Put, SetStore
from gossamer.crdt.types.handle import Handle
from gossamer.crdt.types.placeholders import default_of
from gossamer.crdt.types.remove_wins_set import Concede, PutStrict, Settle, StrictSetStore

ON = pack(True)  # the only element; the flag is enabled while its set has it


class Turn(Op, tag=8):
    """Turn the flag on or off."""

    on: bool
    seen: tuple[int, ...]  # the dots that it replaces, encoded by ``Owner.seen``

    @property
    def element(self) -> bytes:
        """The element that ``SetStore.memento`` must save to undo this operation."""
        return ON

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        # This runs once on each replica, including the author's. The document has created ``store`` if it was missing.
        # Concurrent operations arrive in any order, and every order must give the same state. It must not raise.
        # True means that the store may now be empty, so that the document can discard it.
        return Put(self.path, ON, self.on, self.seen).perform(store, dot, refs, stamp)

    def check(self, needs: Needs) -> None:
        # This runs when a change is decoded, and is the last chance to reject it. msgspec has checked the field types.
        check_path(self.path, needs)
        # The change must wait for the operations that it replaces. If one arrived later, it would never be removed.
        needs.seen(self.seen)


class TurnStrict(Turn, tag=9):
    """Turn a disable-wins flag on or off. It needs its own tag, since the tag selects the type of the store."""

    def perform(self, store: Any, dot: Dot, refs: Sequence[int], stamp: int) -> bool:
        return PutStrict(self.path, ON, self.on, self.seen).perform(store, dot, refs, stamp)


@register(Turn)
class FlagStore(SetStore):
    """Enable-wins: a disable removes only the enables that its author had seen."""

    __slots__ = ()
    kind = "flag"  # snapshots store this name, so it must never change

    def value(self, names: ActorTable) -> bool:
        return self.has(ON)


class SettleFlag(Settle, tag=41):
    """Discard disables. Only stored logs have this operation."""


class ConcedeFlag(Concede, tag=49):
    """Discard the enables that lost to a disable. Only stored logs have this operation."""


@register(TurnStrict, SettleFlag, ConcedeFlag)
class StrictFlagStore(StrictSetStore):
    """Disable-wins: an enable cancels the disables that its author had seen. Any other disable keeps the flag off."""

    __slots__ = ()
    kind = "flag-disable-wins"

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
        self._doc.target(self._path, self._store, expands=False)  # raises ``TypeClash`` for another type
        if self.value:  # otherwise there is no enable to remove
            self._write(False)

    @property
    def value(self) -> bool:
        """Whether the flag is enabled. ``False`` if it does not exist."""
        store = self._doc.find(self._path, self._store)  # None before the first write
        if store is not None and store.has(ON):
            return True
        # Only the types in ``placeholders.DEFAULT_TYPES`` can have a default.
        return bool(default_of(self._doc, self._path, self._store))

    def _write(self, on: bool) -> None:
        # A handle never changes its store. It writes an operation, which the document performs and records for other
        # replicas. ``check`` does not run for that write, so a handle must validate its arguments first.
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
        self._write(False)  # even if it is off, since a concurrent enable must lose
