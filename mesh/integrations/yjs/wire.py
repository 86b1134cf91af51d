"""The messages of y-websocket, as the npm package y-protocols defines them.

The decoder of pycrdt is not used, since it accepts a truncated message, and numbers of any length.
"""

import json
from collections.abc import Sequence
from enum import Enum, IntEnum
from typing import NamedTuple, NoReturn

from pycrdt import write_message, write_var_uint

NULL = b"null"  # the presence of a client that has left
PRESENCE_BYTES_MAX = 64 << 10  # per client; a name with a caret takes about 300


class Kind(bytes, Enum):
    """The first bytes of a message."""

    SYNC_STEP_1 = b"\0\0"  # a state vector
    SYNC_STEP_2 = b"\0\1"  # the answer: an update with all that the state vector lacks
    UPDATE = b"\0\2"
    AWARENESS = b"\1"
    PERMISSION_DENIED = b"\2\0"
    QUERY_AWARENESS = b"\3"


class CloseCode(IntEnum):
    """Why a WebSocket is closed. y-websocket reconnects unless the code is between 4400 and 4499."""

    GOING_AWAY = 1001
    TRY_AGAIN = 1013
    INVALID = 4400
    FORBIDDEN = 4403
    TOO_LARGE = 4413


class MessageTooLarge(Exception):
    """The WebSocket server has refused a message without reading it."""


class InvalidMessage(ValueError):
    """A malformed or unsupported Yjs message."""


class Awareness(NamedTuple):
    """The presence of one client, as JSON. The client raises ``clock`` with each change."""

    client: int
    clock: int
    state: bytes


class Decoder:
    """Reads the variable-length encoding of lib0. Raises ``InvalidMessage``."""

    def __init__(self, data: bytes, offset: int = 0) -> None:
        self._data = data
        self._offset = offset

    def number(self) -> int:
        number = 0
        for index, byte in enumerate(self._data[self._offset : self._offset + 8]):
            number |= (byte & 0x7F) << (7 * index)
            if byte < 0x80 and number < 1 << 53:  # the limit of JavaScript
                self._offset += index + 1
                return number
        raise InvalidMessage("malformed Yjs message: a number is truncated or too large")

    def buffer(self) -> bytes:
        length = self.number()
        start = self._offset
        self._offset += length
        if self._offset > len(self._data):
            raise InvalidMessage("malformed Yjs message: the data is truncated")
        return self._data[start : self._offset]


def encode(kind: Kind, payload: bytes) -> bytes:
    return kind.value + write_message(payload)


def decode(message: bytes) -> tuple[Kind, bytes]:
    """Return the kind of a message, and its payload."""
    if message == Kind.QUERY_AWARENESS.value:
        return Kind.QUERY_AWARENESS, b""
    for kind in Kind:
        if message.startswith(kind.value):
            return kind, Decoder(message, len(kind.value)).buffer()
    raise InvalidMessage("not a y-websocket message")


def decode_state_vector(payload: bytes) -> dict[int, int]:
    """Return the next clock of each client."""
    decoder = Decoder(payload)
    return {decoder.number(): decoder.number() for _ in range(decoder.number())}


def encode_awareness(entries: Sequence[Awareness]) -> bytes:
    parts = [write_var_uint(len(entries))]
    for entry in entries:
        parts += [write_var_uint(entry.client), write_var_uint(entry.clock), write_message(entry.state)]
    return encode(Kind.AWARENESS, b"".join(parts))


def decode_awareness(payload: bytes) -> list[Awareness]:
    decoder = Decoder(payload)
    entries = [Awareness(decoder.number(), decoder.number(), decoder.buffer()) for _ in range(decoder.number())]
    for entry in entries:
        if len(entry.state) > PRESENCE_BYTES_MAX:
            raise InvalidMessage(f"an awareness state must be at most {PRESENCE_BYTES_MAX} bytes")
        try:
            json.loads(entry.state.decode(), parse_constant=_refuse)  # it would otherwise raise in every browser
        except ValueError, RecursionError:
            raise InvalidMessage("malformed Yjs message: an awareness state is not JSON") from None
    return entries


def _refuse(constant: str) -> NoReturn:
    raise ValueError(constant)
