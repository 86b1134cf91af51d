"""The rights that this extension checks in a mesh by invitation."""

from mesh.trust.policy import Need

WRITE_BLOBS = Need(None, "store or delete blobs")
