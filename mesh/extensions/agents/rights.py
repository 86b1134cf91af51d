"""The permissions that the agents extension checks in a mesh by invitation."""

from gossamer.mesh.trust.policy import Need

PROVIDE = Need(None, "run agents")
