"""The rights that this extension checks in a mesh by invitation."""

from gossamer.mesh.trust.policy import Need

WRITE_RECORDS = Need(None, "write the records of tasks")
