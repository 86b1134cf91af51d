"""Reports where a model and its data do not fit: records that queries leave out, and list items that need an id."""

from __future__ import annotations

import logging
from collections.abc import Hashable

from crdt.core.errors import InvalidValue

# The most warnings for one table. A *cause* is an error message and its field. The message of a validator may contain
# the value, so without a limit each record could log a warning.
CAUSES_MAX = 10

log = logging.getLogger("gossamer")


class UnfitLog:
    """Logs one warning for each cause."""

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
            log.warning(
                "the record %.80r of the table %r does not fit its model, so queries leave it out: %.400r. "
                "`invalid()` lists all such records, and with `strict=True` queries raise instead",
                id,
                self._key,
                reason,
            )


def report_replaced_item(key: str, path: tuple[str, ...], first_field: str) -> None:
    log.warning(
        "an `edit` of the table %r has replaced an item of %.80r by one with the same %r. That is a new item, so "
        "concurrent edits of the old one are lost or double it: give the items a field `id`, or change them in "
        "place",
        key,
        ".".join(path),
        first_field,
    )
