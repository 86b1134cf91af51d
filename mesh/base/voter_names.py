"""The names that a node needs to see whether its mesh has voters."""

SPACE = "mesh.voters"
TABLE = "voters"
NOTES, REQUESTS = "mesh/voters", "mesh/voters/request"
CHOICES = "mesh.consensus"  # the space that records which etcd the mesh uses
USES_ETCD = "mesh/consensus"  # a request: whether that member was given an etcd
