"""Formats numbers of bytes for messages and tables."""


def show_size(size: int) -> str:
    """Return a text such as "1.5 MiB"."""
    for unit, bits in (("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size >= 1 << bits:
            return f"{size / (1 << bits):.1f} {unit}"
    return f"{size} B"
