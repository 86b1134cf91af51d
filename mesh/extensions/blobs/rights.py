"""The permission to store and delete blobs, which is checked in a mesh by invitation."""

from gossamer.mesh.trust.policy import Need

WRITE_BLOBS = Need(None, "store or delete blobs")
