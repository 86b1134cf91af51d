"""The names of requests, stores and records that a node needs before it loads tasks."""

from hashlib import blake2b

# The 3 in these names is the format that introduced them.
ASK = "mesh/records/3"
LIST = "mesh/records/3/list"
STORE = "mesh.records.3"

NOTICES = "mesh/records/notices"
SCHEDULES = "mesh.schedules"
RESTORED_AT = "restored"  # in that space: when a member last started from a backup, in milliseconds
FORWARD = "mesh/tasks/forward"  # see ``mesh/extensions/tasks/store/forwarding.py``
IMPORT_ASK = "mesh/records"  # the request of format 2
IMPORT_STORE = "mesh.records"  # and its store


def id_of(namespace: str, name: str, key: str) -> str:
    """Return the id of a task with a key. Every node computes the same id, so a repeated submission finds the task."""
    identity = "\0".join((namespace, name, key)).encode(errors="surrogatepass")
    return blake2b(identity, digest_size=10).hexdigest()
