"""The rights that this extension checks in a mesh by invitation."""

from mesh.trust.policy import Need

PROVIDE = Need(None, "run agents")
