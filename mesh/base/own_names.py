"""The spaces and requests of the mesh itself, which ``node.spaces()`` and ``node.instrument`` leave out.

Their prefix does not identify them, since a program may use it too. A node learns a name when an extension uses it
through its context. These are the names that it can meet before that.
"""

SCHEDULES = "mesh.schedules"
RESTORED_AT = "restored"  # in that space: when a member last started from a backup, in milliseconds

CORE_SPACES = frozenset(("groups", "gossamer.decisions"))
SPACES = frozenset(
    f"mesh.{name}"
    for name in (
        "a2a",
        "agents",
        "audiences",
        "bookmarks",
        "bridges",
        "consensus",
        "providers",
        "quotas",
        "schedules",
        "voters",
    )
)
REQUESTS = frozenset(
    f"mesh/{name}"
    for name in ("archive/fetch", "archive/find", "call-arguments", "call-result", "consensus", "drain", "load")
)
