"""Suggests corrections for mistyped names ("did you mean …?")."""

import difflib
from collections.abc import Iterable

LISTED_MAX = 20  # valid names in one error: about two lines
SIMILARITY_LEAST = 0.7  # two swapped letters in a word of four still count


def nearest(typed: str, names: Iterable[str]) -> str | None:
    """Return the name that is most like ``typed``, or None if none is close. Case and ``-`` for ``_`` do not count."""
    by_key = {_key(each): each for each in names}
    found = difflib.get_close_matches(_key(typed), by_key, 1, SIMILARITY_LEAST)
    return by_key[found[0]] if found else None


def _key(name: str) -> str:
    return name.casefold().replace("-", "_")


def choices(typed: str, names: Iterable[str], what: str) -> str:
    """Return the remedy for an unknown name: the nearest of ``names``, and all of them. ``what`` is a plural."""
    names = list(dict.fromkeys(names))
    if not names:
        return f"there are no {what}"
    more = f" and {len(names) - LISTED_MAX} more" if len(names) > LISTED_MAX else ""
    listed = f"{what} are: {', '.join(names[:LISTED_MAX])}{more}"
    meant = nearest(typed, names)
    return f"the {listed}" if meant is None else f"did you mean {meant!r}? The {listed}"
