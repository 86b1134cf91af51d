"""Truncates a value of any size to a preview for the web page."""

from collections.abc import Mapping
from typing import Any

MORE = "…"
PREVIEW_CHARS = 200  # length of a value in a list


def excerpt(value: Any, size: int) -> tuple[Any, bool]:
    """The beginning of ``value``, of about ``size`` characters, and whether something was left out."""
    left = size
    is_cut = False

    def take(part: Any) -> Any:
        nonlocal left, is_cut
        left -= 4  # for a number, or for punctuation
        if isinstance(part, str | bytes):
            kept = part[: max(left, 0)]
            left -= len(kept)
            is_cut |= len(kept) < len(part)
            return kept + MORE if isinstance(kept, str) and len(kept) < len(part) else kept
        if isinstance(part, Mapping):
            fields = {}
            for key, each in part.items():
                if left <= 0:
                    is_cut = True
                    break
                name = take(key) if isinstance(key, str | bytes) else key
                fields[name] = take(each)
            return fields
        if isinstance(part, list | tuple | set | frozenset):
            items = []
            for each in part:
                if left <= 0:
                    is_cut = True
                    break
                items.append(take(each))
            return items
        return part

    return take(value), is_cut
