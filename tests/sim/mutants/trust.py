"""Breakages of whom a node believes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

from gossamer.mesh.state.intake import verifier
from gossamer.mesh.state.intake.authorization import Authorization
from gossamer.mesh.state.replica.logs import forks
from gossamer.mesh.state.replica.replica import Replica
from tests.sim.mutants.mutant import mutant


@mutant("byzantine-relay", 3)
def unverified_relay() -> Iterator[None]:
    """What another node relays is taken in unchecked."""

    def trust(group: Any, mesh: Any, suite: Any) -> None:
        for pending in group:
            pending.is_genuine = True

    with patch.object(verifier, "_check", trust):
        yield


@mutant("dishonest-readers", 2)
def author_not_checked() -> Iterator[None]:
    """A frame counts whatever the rights of its author."""
    with patch.object(Authorization, "admits", lambda self, frame, peer: True):
        yield


@mutant("dishonest-readers", 2)
def reader_vouches() -> Iterator[None]:
    """The snapshot of a reader is joined."""
    with patch.object(Authorization, "believes", lambda self, peer, stream: True):
        yield


@mutant("dishonest-readers", 2)
def proof_opens_a_space() -> Iterator[None]:
    """A reader's proof against its own log begins the next stream of a space, and so drops it."""
    with patch.object(Authorization, "may_open", lambda self, slot: True):
        yield


@mutant("equivocation", 2)
def fork_not_judged() -> Iterator[None]:
    """Of two histories of one log each node keeps the one it heard first."""
    with patch.object(forks, "prove", lambda state, log, proof: iter(())):
        yield


@mutant("chaos", 10)
def forks_from_clocks() -> Iterator[None]:
    """An honest frame is refused when its stamp is from the future."""
    take = Replica._take

    def refuse(self: Any, frame: Any, peer: Any) -> None:
        ahead = (frame.hlc >> 16) - self._clock_ms()
        if peer is None or ahead < 60_000:
            take(self, frame, peer)

    with patch.object(Replica, "_take", refuse):
        yield
