"""Warns when a backup from before 0.4 is restored, since those releases do not put restored tasks on hold."""

from pathlib import Path

from mesh.cli.output.printer import complain
from mesh.core.stopped_node import predates_format

MARKS_SINCE = 4  # the first format whose release holds the open tasks of a restored directory
OLDER_RELEASE = (
    "warning: this backup is of release 0.3 or earlier. Such a release does not hold restored tasks: open tasks "
    "continue at once, and can repeat a `once`"
)


def warn_if_older(restored: Path) -> None:
    """Warn if the release that has written this data directory would not hold its tasks."""
    if predates_format(restored, MARKS_SINCE):
        complain(OLDER_RELEASE, "start its nodes without agents first, and cancel the tasks that are done")
