"""Checkers of the properties that must hold in every run, whatever its faults."""

from sim.base.verdict import Violated
from sim.checkers.bounds import check_messages, check_quiet, quiet
from sim.checkers.causality import Causality
from sim.checkers.counting import Tally
from sim.checkers.delivery import Delivered, SetFull
from sim.checkers.escrow import check_rights
from sim.checkers.linearizability import Answer, Operation, linearizable
from sim.checkers.overlay import Connected, connected
from sim.checkers.rounds import demand_rounds
from sim.checkers.stability import check_floors
from sim.checkers.winners import Winners
from sim.convergence import Converged, Diverged, check_clocks, check_values, converged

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
