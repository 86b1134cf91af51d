"""Which component handles which link message: each names its own in ``handles``, and one table joins them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeAlias, TypeVar

from mesh.base.messages import LinkMessage, kinds
from mesh.transport.identity import NodeId

Handler: TypeAlias = Callable[[NodeId, Any], object]
"""Gets the member that sent a message, and the message."""
Handled: TypeAlias = dict[type[LinkMessage], Handler]
T = TypeVar("T")


def join(*tables: Mapping[type[LinkMessage], T]) -> dict[type[LinkMessage], T]:
    """One table of all. Raises ``TypeError`` when two handle the same message."""
    joined: dict[type[LinkMessage], T] = {}
    for table in tables:
        if double := [each.__name__ for each in table if each in joined]:
            raise TypeError(f"two components handle {', '.join(double)}: remove it from the `handles` of one")
        joined.update(table)
    return joined


def check_complete(handled: Iterable[type[LinkMessage]]) -> None:
    """Raises ``TypeError`` when there is a message that nothing handles."""
    handled = set(handled)
    if missing := [each.__name__ for each in kinds() if each not in handled]:
        raise TypeError(f"no component handles {', '.join(missing)}: add it to the `handles` of one")
