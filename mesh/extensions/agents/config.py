"""The settings by which a node chooses among the agents that offer a capability."""

from dataclasses import dataclass
from math import inf


@dataclass(frozen=True, slots=True, kw_only=True)
class ScoreWeights:
    """How much each part of an agent's score counts in the calls of this node. Only the proportions matter."""

    # How fast and how reliably the agent has answered this node.
    performance: float = 0.4
    # How well its capability matches the call.
    match: float = 0.4
    # How much of its capacity is free.
    free: float = 0.2

    def __post_init__(self) -> None:
        weights = (self.performance, self.match, self.free)
        if min(weights) < 0 or not 0 < sum(weights) < inf:
            raise ValueError(f"weights must be finite, non-negative and not all zero, got {self}")
