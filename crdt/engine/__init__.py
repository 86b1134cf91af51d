"""How a document changes: writing, taking in, snapshots, events, and forgetting what was removed."""

# A type registers its operations when it is imported, and a change from a peer may have those of any type.
from crdt.engine import retirement  # noqa: F401
from crdt.types import add_wins_set, bounded, counter, flag, list, map, register, remove_wins_set, text  # noqa: F401
