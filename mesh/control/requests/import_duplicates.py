"""Keeps an import from repeating a unique value. It is written in many turns, so ``Rows`` sees only its parts."""

from collections.abc import Mapping, Sequence
from itertools import chain, islice

from gossamer.crdt.core.errors import Duplicate
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.api.unique import Claims, Constraint
from gossamer.crdt.tables.flat import plain_records


class ImportDuplicates:
    """Checks the outcome of a whole import, and then each part again, since the table may have changed meanwhile."""

    def __init__(self, key: str, constraints: Sequence[Constraint]) -> None:
        self.constraints = constraints
        self._key = key
        self._claims = [*map(Claims, constraints)]
        self._leaving: list[set[str]] = []  # for each constraint, the records that pass their value on to another

    def add(self, doc: DocumentWriter, outcome: Mapping[str, Value]) -> None:
        """Note some records as the import will leave them."""
        former = plain_records(doc, self._key, [*outcome])
        for claims in self._claims:
            claims.look_up(doc, former, outcome)

    def finish(self, count: int) -> list[Duplicate]:
        """End the check of the whole. Returns at most ``count`` reasons to refuse the import."""
        refusals = [*islice(chain.from_iterable(claims.refusals() for claims in self._claims), count)]
        self._leaving = [claims.leaving() for claims in self._claims]
        self._claims = []
        return refusals

    def check_part(self, doc: DocumentWriter, outcome: Mapping[str, Value]) -> None:
        """Raise ``Duplicate`` if another write has taken a value since ``finish``."""
        former = plain_records(doc, self._key, [*outcome])
        for constraint, leaving in zip(self.constraints, self._leaving, strict=True):
            claims = Claims(constraint, leaving)
            claims.look_up(doc, former, outcome)
            claims.check()
