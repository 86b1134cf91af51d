"""Checks ``unique=`` at each write of a client's block, so that the program can catch ``Duplicate`` and continue.

The member checks the outcome again at the commit, since a merge or the node's own program may have taken a value.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.api.unique import Claims, Constraint, Holders, Values
from gossamer.crdt.tables.table_reader import Written
from gossamer.mesh.control.requests.unique_requests import FindHolders

if TYPE_CHECKING:
    from gossamer.mesh.control.client.table import ClientTable
    from gossamer.mesh.control.client.transaction import Step


class _WrittenValues:
    """The values that the first ``count`` steps have written. Later steps and undos may have replaced some."""

    def __init__(self, constraint: Constraint) -> None:
        self.count = 0
        self._constraint = constraint
        self._ids: dict[Values, set[str]] = {}

    def follow(self, steps: Sequence[Step]) -> None:
        for step in steps[self.count :]:
            values = self._constraint.values_of(step.after) if step.table._key == self._constraint.key else None
            if values is not None:
                self._ids.setdefault(values, set()).add(step.write.id)
        self.count = len(steps)

    def holders(self, values: Values, written: Written) -> list[str]:
        candidates = self._ids.get(values, ())
        return [id for id in candidates if id in written and self._constraint.values_of(written[id]) == values]


class BlockUnique:
    """The checks of one transaction."""

    def __init__(self) -> None:
        self._written: dict[object, _WrittenValues] = {}  # by table, outline and fields

    def undo(self, start: int) -> None:
        """Note that the steps from the index ``start`` on are removed."""
        for values in self._written.values():
            values.count = min(values.count, start)

    async def check(self, new: Sequence[Step], earlier: Sequence[Step], written: Callable[[str], Written]) -> None:
        """Raise ``Duplicate`` for the outcome of the ``new`` steps. ``written`` has that of the ``earlier``, by key."""
        tables: dict[object, ClientTable[Any]] = {}
        latest: dict[tuple[str, str], Value] = {}
        first: dict[tuple[str, str], Value] = {}
        for table, write, before, after, _ in new:
            place = (table._key, write.id)
            first.setdefault(place, before)
            latest[place] = after
            if table._constraints:
                tables.setdefault(table._identity, table)
        for table in tables.values():
            # A program may open the table for each write, so the steps of all its handles count.
            outcome = {id: after for (key, id), after in latest.items() if key == table._key}
            versions = [first[table._key, id] for id in outcome]
            for constraint in table._constraints:
                claims = Claims(constraint)
                if wanted := claims.add(versions, outcome):
                    holders = await _committed_holders(table, constraint, wanted, outcome)
                    claims.add_holders(self._as_in_block(constraint, holders, earlier, written(table._key)))
                    claims.check()

    def _as_in_block(
        self, constraint: Constraint, committed: Holders, steps: Sequence[Step], written: Written
    ) -> Holders:
        name = (constraint.key, constraint.model, constraint.fields)
        own = self._written.setdefault(name, _WrittenValues(constraint))
        own.follow(steps)
        return {
            values: sorted([*(id for id in ids if id not in written), *own.holders(values, written)])
            for values, ids in committed.items()
        }


async def _committed_holders(
    table: ClientTable[Any], constraint: Constraint, wanted: list[Values], records: Mapping[str, Value]
) -> Holders:
    """Ask the member which records have the ``wanted`` values, each of which is in one of ``records``."""
    examples = {constraint.values_of(plain): plain for plain in records.values()}
    keys = [column.field.key for column in constraint.columns]
    sent = [{key: examples[values][key] for key in keys if key in examples[values]} for values in wanted]
    found = await table._read(partial(FindHolders, fields=constraint.fields, records=sent))
    return dict(zip(wanted, found, strict=True))
