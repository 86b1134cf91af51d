"""``Backend`` on an etcd cluster, through the JSON gateway of its API v3 (etcd 3.4 and later)."""
