"""Lists the open spaces that have not caught up with their mesh, so that a blocking call can wait for that first.

A counter or a table refers only to its document, whose attributes a join replaces. So the mark cannot be kept there.
"""

from typing import Protocol
from weakref import WeakValueDictionary


class CatchesUp(Protocol):
    async def _catch_up(self) -> None: ...


# By the id of the document. A space keeps its documents alive, so no other object can have such an id.
BEHIND: WeakValueDictionary[int, CatchesUp] = WeakValueDictionary()


def is_behind(doc: object) -> bool:
    """Like a lookup in ``BEHIND``, but three times as fast, since that raises and catches an error."""
    return id(doc) in BEHIND.data  # type: ignore[attr-defined]
