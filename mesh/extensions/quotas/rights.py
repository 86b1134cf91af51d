"""The permission to use quotas, which is checked in a mesh by invitation."""

from gossamer.mesh.trust.policy import Need

USE_QUOTAS = Need(None, "use quotas")
