"""The permissions that the agents extension checks in an invitation-only mesh."""

from mesh.trust.policy import Need

PROVIDE = Need(None, "run agents")
