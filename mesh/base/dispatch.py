"""Builds the table that routes each class of link message to its handler.

Each component lists its messages in ``handles``. A message with no handler or with two is an error when the table is
built, and not only when such a message arrives.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from gossamer.mesh.base.messages import LinkMessage, kinds
from gossamer.transport.identity import NodeId

type Handler = Callable[[NodeId, Any], object]
"""Gets the member that sent a message, and the message."""
type Handled = dict[type[LinkMessage], Handler]


def join[T](*tables: Mapping[type[LinkMessage], T]) -> dict[type[LinkMessage], T]:
    """Merge tables of handlers. Raises ``TypeError`` if two handle the same message."""
    joined: dict[type[LinkMessage], T] = {}
    for table in tables:
        if double := [kind.__name__ for kind in table if kind in joined]:
            raise TypeError(f"two components handle {', '.join(double)}: remove it from the `handles` of one")
        joined.update(table)
    return joined


def check_complete(handled: Iterable[type[LinkMessage]]) -> None:
    """Raise ``TypeError`` if some class of message has no handler."""
    handled = set(handled)
    if missing := [kind.__name__ for kind in kinds() if kind not in handled]:
        raise TypeError(f"no component handles {', '.join(missing)}: add it to the `handles` of one")
