"""The names that a node needs to see whether its mesh has voters."""

SPACE = "mesh.voters"
TABLE = "voters"
NOTES = "mesh/voters"
REQUESTS = "mesh/voters/request"
CHOICES = "mesh.consensus"  # the space that records which etcd the mesh uses
USED_STORE = "mesh/consensus"  # a request: the store that a member was given, or has used
