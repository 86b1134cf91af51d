"""The parts of a ``Document`` that do not depend on one type of value.

A document is built in layers: ``tree`` finds objects by path, ``writer`` adds local writes, and ``intake`` adds the
changes of other replicas. ``change`` and ``snapshot`` are the two forms in which state travels. ``retirement`` closes
logs, and ``garbage`` discards what no merge can need.
"""

# A type registers its operations when it is imported, and a change from a peer may have those of any type.
from gossamer.crdt.engine import retirement  # noqa: F401
from gossamer.crdt.types import add_wins_set, bounded, counter, flag, list, map, register, remove_wins_set, text  # noqa: F401
