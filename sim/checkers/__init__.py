"""Checkers of the properties that must hold in every run, whatever its faults."""

from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import check_messages, check_quiet, quiet
from gossamer.sim.checkers.causality import Causality
from gossamer.sim.checkers.counting import Tally
from gossamer.sim.checkers.delivery import Delivered, SetFull
from gossamer.sim.checkers.escrow import check_rights
from gossamer.sim.checkers.linearizability import Answer, Operation, linearizable
from gossamer.sim.checkers.overlay import Connected, connected
from gossamer.sim.checkers.rounds import demand_rounds
from gossamer.sim.checkers.stability import check_floors
from gossamer.sim.checkers.winners import Winners
from gossamer.sim.convergence import Converged, Diverged, check_clocks, check_values, converged

__all__ = [
    "Answer",
    "Causality",
    "Connected",
    "Converged",
    "Delivered",
    "Diverged",
    "Operation",
    "SetFull",
    "Tally",
    "Violated",
    "Winners",
    "check_clocks",
    "check_floors",
    "check_messages",
    "check_quiet",
    "check_rights",
    "check_values",
    "connected",
    "converged",
    "demand_rounds",
    "linearizable",
    "quiet",
]
