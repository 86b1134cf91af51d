"""The remedies that errors show when a peer runs an earlier release.

This is the part of ``mesh/compat`` that ``transport`` needs, since it imports nothing of ``mesh``.
"""

UPGRADE_PATH = (
    "only consecutive releases can share a mesh. From 0.5, upgrade all members through 0.6. From any release, you "
    "can also stop all and upgrade all"
)
UPGRADE_FOR_REPLICAS = "an invitation for replicas needs 0.4 or later on all members: upgrade or retire the others"
