"""The rule for the names of nodes, which member records and invitations share."""

NAME_BYTES_MAX = 64


def is_name(name: str) -> bool:
    """Whether ``name`` has 1 to 64 UTF-8 bytes, no control characters, and no surrounding whitespace."""
    try:
        size = len(name.encode())
    except UnicodeEncodeError:  # a lone surrogate has no bytes
        return False
    return 0 < size <= NAME_BYTES_MAX and name.isprintable() and name == name.strip()
