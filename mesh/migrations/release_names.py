"""Names the release of a member whose record has no release byte, as up to 0.7.

Such a node is refused while it runs. But other members pass on its last record while it is offline, and
``gossamer members`` then shows which release it has to be upgraded from.
"""

BY_PROTOCOL_VERSION = {1: "0.2", 2: "0.3", 3: "0.4", 4: "0.5", 5: "0.6", 6: "0.7"}


def release_name(protocol_version: int) -> str:
    """Return the last release that signed records of this version without naming itself."""
    return BY_PROTOCOL_VERSION.get(protocol_version, "newer")
