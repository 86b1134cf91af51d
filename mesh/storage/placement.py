"""Ranks the members for a record or a blob, by rendezvous hashing.

Source: Thaler and Ravishankar 1998, "Using name-based mappings to increase hit rates".
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b

from mesh.transport.identity import NodeId


def ranked(id: str, members: Iterable[tuple[NodeId, bool]], copies: int) -> list[NodeId]:
    """Return at most ``copies`` keepers of ``id``, by rank. ``members`` are pairs of a node and whether it has a disk.

    A member without a disk is chosen only if none has one. All nodes that know the same members get the same result.
    When a member joins or leaves, only the records that it keeps change their keepers.
    """
    known = [*members]
    able = [node for node, has_disk in known if has_disk] or [node for node, _ in known]
    key = id.encode()
    if len(able) > 1:
        able.sort(key=lambda node: blake2b(key, digest_size=8, key=node).digest(), reverse=True)
    return able[:copies]
