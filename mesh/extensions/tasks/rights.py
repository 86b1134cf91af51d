"""The rights that this extension checks in a mesh by invitation."""

from gossamer.mesh.trust.policy import Need

READ_TASKS = Need(None, "read tasks", role="reader")
