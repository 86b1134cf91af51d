"""Service registries, in which nodes announce themselves and find each other: DNS, etcd, Consul and ZooKeeper."""

__all__: list[str] = []
