"""The user ids that have a special meaning when a node decides whom to admit."""

ROOT_USER = 0
UNKNOWN_USER = -1  # the system lists its sockets, but not the peer's
