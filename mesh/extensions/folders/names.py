"""The names of the requests about folders, and of their store. The extension needs them before it imports the rest."""

HEADS = "mesh/folders/heads"
CHANGED = "mesh/folders/changed"
OLD_BLOBS = "mesh/folders/old-blobs"
RENEW = "mesh/folders/renew"
RUNS = "mesh/folders/runs"
OUTCOME = "mesh/folders/outcome"
STORE = "mesh.folders"
