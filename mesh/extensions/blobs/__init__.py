"""Large values, each stored on a few members under the hash of its content.

A space is held by every member. A blob is held by its *keepers*: the members with a disk that rank first in the
rendezvous hash of its id.
"""

from mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("storage",),
    commands=(CommandEntry("blob", "cli.commands:blob", "Shared state and files", reach="any member"),),
    entry_points={"remote": "cli.remote:REMOTE"},
    # The first carries reads and writes, and its handler checks each.
    reader_requests=("mesh/blobs", "mesh/blobs/list"),
)
