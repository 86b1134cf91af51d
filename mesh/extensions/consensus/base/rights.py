"""The rights that this extension checks in a mesh by invitation."""

from gossamer.mesh.trust.policy import Need

WRITE_KEYS = Need(None, "take locks or write keys")
VOTE = Need(None, "vote or change the voters")
