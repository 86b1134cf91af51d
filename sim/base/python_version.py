"""The simulator replaces private parts of the standard library, which any new version of Python may change."""

import warnings
from functools import cache
from sys import version_info

NEWEST_KNOWN = (3, 15)


@cache  # once is enough, since a search creates thousands of worlds
def warn_of_unknown_python() -> None:
    """Warn if this Python is newer than those that the simulator was checked against."""
    if version_info[:2] <= NEWEST_KNOWN:
        return
    running = ".".join(map(str, version_info[:2]))
    known = ".".join(map(str, NEWEST_KNOWN))
    warnings.warn(
        f"the simulator has not been tested on Python {running}, so a run may fail or differ from a real one: "
        f"upgrade gossamer, or simulate on Python {known}",
        stacklevel=3,
    )
