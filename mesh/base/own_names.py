"""Lists the internal spaces and requests, which ``node.spaces()`` and ``node.instrument`` hide.

Their prefix does not identify them, since a program may use it too. A node learns a name when an extension uses it
through its context. These are the names that a peer can send before that.
"""

from gossamer.mesh.base.extensions import MANIFESTS

CORE_SPACES = frozenset(("groups", "gossamer.decisions"))  # the members of groups; retirements and dropped spaces
SPACES = frozenset({"mesh.audiences"}).union(*(manifest.spaces for manifest in MANIFESTS))
REQUESTS = frozenset(name for manifest in MANIFESTS for name in manifest.requests)

# These namespaces cannot be made private. The mesh's own requests and topics begin with "mesh" and "groups".
RESERVED_NAMESPACES = ("default", "mesh", "groups")
