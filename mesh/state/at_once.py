"""The SQL of a blocking program in its own thread, for short statements on tables that have not changed."""

from typing import Any

from gossamer.crdt.tables.searches import NotCurrent
from gossamer.mesh.base.first_use import is_behind
from gossamer.mesh.state.replica.replica import Replica


class SpaceAtOnce:
    """Its methods raise ``NotCurrent`` if the call has to go to the node's thread."""

    __slots__ = ("_replica",)

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def sql(self, statement: str, *parameters: Any, returns: Any = None) -> list[Any]:
        replica = self._replica
        doc = replica.doc
        if replica.writer.is_closed or doc._transaction is not None or is_behind(doc):
            raise NotCurrent
        return replica.indexes.run_at_once(statement, parameters, returns)
