"""Reads the text files that are given to a command."""

from gossamer.crdt.core.decoding import InvalidText, decode_text
from gossamer.mesh.control.errors import Misused


def text_of(content: bytes, source: str) -> str:
    """Decode a text file: UTF-8, UTF-16 or UTF-32, with or without a byte-order mark, and with any line ends."""
    try:
        text = decode_text(content)
    except InvalidText as wrong:
        raise Misused(f"{source} is neither UTF-8 nor UTF-16 (line {wrong.line})", "save it as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")
