"""The patterns of a push's ``--exclude`` and ``--include``. They follow .gitignore, without negation and escapes."""

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase


class Pattern:
    """Matches a name at any depth, or, if it has a slash before its end, a path from the pushed directory."""

    def __init__(self, text: str) -> None:
        self.text = text
        text = text.replace(os.sep, "/")
        self.needs_directory = text.endswith("/")
        names = [name for name in text.split("/") if name not in ("", ".")]
        is_anchored = "/" in text.rstrip("/")
        self._names = names if is_anchored or not names else ["**", *names]

    def matches(self, path: str) -> bool:
        return _matches(self._names, path.split("/"))

    def leads_into(self, directory: str) -> bool:
        """Whether it names ``directory`` on its way to something inside. A ``**`` names no directory."""
        beginnings = (self._names[:count] for count in range(1, len(self._names)))
        return any(names[-1] != "**" and _matches(names, directory.split("/")) for names in beginnings)


def _matches(patterns: Sequence[str], names: Sequence[str]) -> bool:
    if not patterns or not names:
        return not patterns and not names
    first, *rest = patterns
    if first == "**":
        return any(_matches(rest, names[start:]) for start in range(len(names) + 1))
    return fnmatchcase(names[0], first) and _matches(rest, names[1:])
