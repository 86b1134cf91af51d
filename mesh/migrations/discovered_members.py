"""Keeps the members of a directory whose mesh has no name or secret, and which has found them by discovery.

Up to 0.8 every node searched. The stored addresses of such members are not enough to meet them again, since a node
takes the first free port at each start. So the directory goes on looking for these members, and for no others.
"""

from collections.abc import Callable

from gossamer.mesh.state.replica.logs.secret_change import META
from gossamer.transport.base import Put, Records
from gossamer.transport.identity import KEY_BYTES, NodeId

KEY = b"discovered members"  # in ``META``: the keys that it remembered at its first start without a search


def discovered_members(
    storage: Records, remembered: set[bytes], keep: Callable[[list[Put]], None]
) -> frozenset[NodeId]:
    """Return those of the ``remembered`` members that ``storage`` has met while its node still searched."""
    stored = storage.get(META, KEY)
    if stored is None:
        stored = b"".join(sorted(remembered))
        keep([(META, KEY, stored)])
    keys = {stored[at : at + KEY_BYTES] for at in range(0, len(stored), KEY_BYTES)}
    return frozenset(map(NodeId, keys & remembered))
