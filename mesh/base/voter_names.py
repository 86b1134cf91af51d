"""The names that a node needs to see whether its mesh has voters."""

SPACE = "mesh.voters"
TABLE = "voters"
NOTES, REQUESTS = "mesh/voters", "mesh/voters/request"
