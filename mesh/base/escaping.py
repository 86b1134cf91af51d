"""Makes text from users and peers safe to show on a terminal."""

import re
import unicodedata


def escape(text: str) -> str:
    """``text`` as one line that cannot move a cursor, change a colour, or reorder what stands beside it.

    Control, format (bidirectional overrides among them), surrogate, private and line-breaking characters become
    escapes as Python writes them; all other characters stay.
    """
    if text.isascii() and text.isprintable():
        return text
    return "".join(_escape_character(character) for character in text)


def escape_lines(text: str) -> str:
    """Like ``escape``, but keep line ends and tabs."""
    return "".join(part if part in {"\n", "\t"} else escape(part) for part in re.split(r"([\n\t])", text))


def _escape_character(character: str) -> str:
    if character == " " or not unicodedata.category(character).startswith(("C", "Z")):
        return character
    code = ord(character)
    if code < 0x100:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"
