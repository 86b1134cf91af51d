"""Breakages of what a node does and says about records that rotted, and about those who are not here."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.protocol.facts import StateDamaged
from gossamer.mesh.state import space
from gossamer.mesh.state.base import records
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.logs import backup, rejected_writes
from gossamer.mesh.state.replica.model.actions import Write
from gossamer.transport.frame import parse
from tests.sim.mutants.mutant import mutant


@mutant("last-copies-rot", 3, by=r"lost \['n")
def stuck_writes_not_named() -> Iterator[None]:
    """A node forgets to report what waits behind a damaged record for good."""

    def writes(state: Any) -> Any:
        kept = state.disk.scan(records.LOST, state.key, records.after_prefix(state.key))
        return [write for _, raw in kept for write in rejected_writes._writes_of(parse(raw))]

    with patch.object(space, "writes", writes):
        yield


@mutant("last-copies-rot", 3, by="did not report the loss")
def damage_in_silence() -> Iterator[None]:
    """A node finds damaged records, and tells nobody."""
    dispatch = Runtime.emit

    def tell(self: Any, fact: Any) -> None:
        if not isinstance(fact, StateDamaged):
            dispatch(self, fact)

    with patch.object(Runtime, "emit", tell):
        yield


@mutant("last-copies-rot", 3, by="after the app had cleared them")
def stuck_writes_never_forgotten() -> Iterator[None]:
    """What waits behind a damaged record is listed as lost for ever (the bug that ``Losses`` found)."""

    def forget(state: Any) -> Any:
        for slot, frame in list(rejected_writes._stuck(state)):
            state.early.drop(slot.origin, since=frame.first)
        yield Write([], [(records.LOST, state.key, records.after_prefix(state.key))])

    with patch.object(space, "forget", forget):
        yield


@mutant("last-copies-rot", 100, by="lost, but still present", first=24)
def damaged_disk_taken_for_an_older_copy() -> Iterator[None]:
    """What this disk has beyond a damaged record says nothing about its history (the bug that ``Losses`` found)."""
    is_history = backup._is_history

    def so_far(state: Any, log: Any, head: Any) -> bool:
        return head.seq <= log.saved.seq and is_history(state, log, head)

    with patch.object(backup, "_is_history", so_far):
        yield


@mutant("newcomer-in-a-split", 1, by="compacted")
def the_absent_are_kept_to_oneself() -> Iterator[None]:
    """Who joins by a member just started does not learn who else has to be waited for (``chaos-folding``, seed 32)."""
    with patch.object(Quorum, "learn", lambda self, *report: None):
        yield
