"""Decodes the user's text files, detecting their Unicode encoding."""

import json

from gossamer.mesh.control.errors import Misused


def text_of(content: bytes, source: str) -> str:
    """Decode a text file: UTF-8, UTF-16 or UTF-32, with or without a byte-order mark, and with any line ends."""
    try:
        text = content.decode(json.detect_encoding(content))
    except UnicodeDecodeError as wrong:
        line = content.count(b"\n", 0, wrong.start) + 1
        raise Misused(f"{source} is neither UTF-8 nor UTF-16 (line {line})", "save it as UTF-8") from None
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")
