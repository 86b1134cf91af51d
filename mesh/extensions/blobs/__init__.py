"""Blobs: a content-addressed store for large values, each replicated on a few members.

A space is replicated on every member. A blob is stored only by its keepers: the members with a disk that rank first in
the rendezvous hash of its id.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("storage",),
    commands=(CommandEntry("blob", "cli.commands:blob", "Shared state and files", reach="any member"),),
    entry_points={"remote": "cli.remote:REMOTE"},
    # The first carries reads and writes, and its handler checks each.
    reader_requests=("mesh/blobs", "mesh/blobs/list"),
)
