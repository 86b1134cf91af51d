"""The names of the requests about blobs, and of their store. The extension needs them before it imports the rest."""

ASK = "mesh/blobs"
LIST = "mesh/blobs/list"
DELETED = "mesh/blobs/deleted"  # to all members, for their caches
STORE = "mesh.blobs"
