"""A minimal codec for the Redis protocol (RESP), for ``Redis.query`` and the HTML report."""

from collections.abc import Sequence
from io import BytesIO
from typing import Any


class Error(str):
    """An error reply."""


def encode(command: Sequence[str | bytes | float]) -> bytes:
    words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def read(stream: BytesIO) -> Any:
    """Read one value of RESP 2 or 3. Raises ``EOFError`` if it is incomplete, and ``ValueError`` for other data."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise EOFError
    text = line[1:-2].decode(errors="replace")
    match chr(line[0]):
        case "+":
            return text
        case "-":
            return Error(text)
        case ":" | "(":
            return int(text)
        case ",":
            return float(text)
        case "#":
            return text == "t"
        case "_" | "$" | "*" if text in ("", "-1"):
            return None
        case "$" | "=" | "!":
            return _read_string(stream, int(text))
        case "*" | "~" | ">":
            return [read(stream) for _ in range(int(text))]
        case "%":
            return {str(read(stream)): read(stream) for _ in range(int(text))}
    raise ValueError(f"malformed Redis protocol data: {line[:20]!r}")


def _read_string(stream: BytesIO, size: int) -> str | bytes:
    data = stream.read(size)
    if len(stream.read(2)) < 2:
        raise EOFError
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data
