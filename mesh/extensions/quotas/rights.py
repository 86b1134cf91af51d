"""The permission to use quotas, which is checked in an invitation-only mesh."""

from mesh.trust.policy import Need

USE_QUOTAS = Need(None, "use quotas")
