"""Service registries, in which nodes announce themselves and find each other: DNS, etcd, Consul and ZooKeeper."""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest(
    needs=("connections", "agents", "consensus"),
)
