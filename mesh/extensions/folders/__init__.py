"""Folders distribute files and code: each names the latest version of a directory tree, which is stored as blobs.

``tree`` is the format of a version, and ``head`` the signed record that gives it a name. Every member has all heads in
its ``catalog``. ``source`` and ``push`` store a directory, and ``pull`` and ``target`` write one. Both move files in
``transfers``, and skip unchanged ones by their ``hashes``. A push waits for the ``runners``, which are the nodes that
run a folder's code.
"""

from gossamer.mesh.base.manifest import CommandEntry, Manifest

MANIFEST = Manifest(
    needs=("storage", "blobs", "agents"),
    commands=(CommandEntry("folder", "cli.commands:folder", "Shared state and files", reach="any node"),),
    reader_requests=("mesh/folders/heads",),
    long_polls=("mesh/folders/outcome",),
)
