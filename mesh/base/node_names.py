"""What a node may be called, in its record and in an invitation."""

from __future__ import annotations

NAME_BYTES_MAX = 64


def is_name(name: str) -> bool:
    """Whether a node may be called so: 1 to 64 UTF-8 bytes, no control characters, no surrounding whitespace."""
    try:
        size = len(name.encode())
    except UnicodeEncodeError:  # a lone surrogate has no bytes
        return False
    return 0 < size <= NAME_BYTES_MAX and name.isprintable() and name == name.strip()
