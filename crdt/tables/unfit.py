"""Reports faults in a table's data: records that do not fit the model, and list items that need an id."""

from collections.abc import Hashable

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.tables import host

# The most warnings for one table. A cause is an error message and its field. The message of a validator may contain
# the value, so without a limit each record could log a warning.
CAUSES_MAX = 10

_REMEDY = (
    "`invalid()` lists such records. With `strict=False`, queries skip them, and read their missing and invalid fields "
    "as None"
)
COMMAND_REMEDY = "With --no-strict, missing and invalid values are NULL"


def query_error(key: str, id: str, error: InvalidValue) -> InvalidValue:
    """The error that a query raises for the record ``id``."""
    wrong = InvalidValue(f"{error.rule}. {_REMEDY}")
    wrong.path = (key, id, *error.path)
    return wrong


def with_remedy(error: InvalidValue, remedy: str) -> InvalidValue:
    """Reword a ``query_error`` for a user who cannot pass ``strict=False``. Any other error keeps its text."""
    reworded = InvalidValue(error.rule.replace(_REMEDY, remedy))
    reworded.path = error.path
    return reworded


class UnfitLog:
    """Logs the records that a watch or ``fill`` skips: one warning for each cause."""

    def __init__(self, key: str) -> None:
        self._key = key
        self._causes: set[Hashable] = set()
        self._unreported: list[tuple[str, str]] = []

    def note(self, id: str, error: InvalidValue) -> None:
        """Keep the warning for ``report``."""
        cause = (error.rule, *(step for step in error.path if type(step) is str))
        if cause not in self._causes and len(self._causes) < CAUSES_MAX:
            self._causes.add(cause)
            self._unreported.append((id, str(error)))

    def report(self) -> None:
        """Log the causes that are new."""
        while self._unreported:
            id, reason = self._unreported.pop(0)
            host.warn(
                f"the record {id!r:.80} of the table {self._key!r} does not fit its model: {reason!r:.400}. "
                "`invalid()` lists all such records. Watches and `fill` skip them, unless the table has `strict=True`"
            )


def report_replaced_item(key: str, path: tuple[str, ...], first_field: str) -> None:
    host.warn(
        f"an `edit` of the table {key!r} has replaced an item of {'.'.join(path)!r:.80} by one with the same "
        f"{first_field!r}. That is a new item, so concurrent edits of the old one are lost or double it: give the "
        "items a field `id`, or change them in place"
    )
