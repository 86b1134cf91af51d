"""Describes the statements that apps send to ``Postgres()`` and ``Redis()``, and the replies, without login passwords.

``request`` and ``reply`` get each write of their side. They return "" for one that only prepares or logs in.
"""

import struct
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from io import BytesIO
from itertools import chain, cycle, repeat
from typing import Any
from uuid import UUID

from gossamer.sim.servers import pgwire, resp
from gossamer.sim.tools.taps.timeline import brief, shorten
from gossamer.transport.bounded_dict import BoundedDict

START_BYTES_MAX = 8192  # decoded of each message
PARTS_MAX = 8  # statements or replies that are shown of one write
ROWS_MAX = 3
REMEMBERED_MAX = 1000  # prepared and pipelined statements of a connection; older ones are shown without their text
SQL_CHARS_MAX = 1000

# By the OID of the type. A value of any other type is shown as bytes.
_FROM_BINARY: dict[int, Callable[[bytes], Any]] = {
    16: any,
    **dict.fromkeys((20, 21, 23), lambda raw: int.from_bytes(raw, signed=True)),
    **dict.fromkeys((19, 25, 114, 1042, 1043), bytes.decode),
    700: lambda raw: struct.unpack("!f", raw)[0],
    701: lambda raw: struct.unpack("!d", raw)[0],
    1082: lambda raw: date(2000, 1, 1) + timedelta(days=int.from_bytes(raw, signed=True)),
    **dict.fromkeys((1114, 1184), lambda raw: datetime(2000, 1, 1) + timedelta(0, 0, int.from_bytes(raw, signed=True))),
    2950: lambda raw: UUID(bytes=raw),
    3802: lambda raw: raw[1:].decode(),
}


def _listed(texts: Sequence[str]) -> str:
    parts = [text for text in texts if text]
    more = [f"{len(parts) - PARTS_MAX} more"] if len(parts) > PARTS_MAX else []
    return "; ".join(parts[:PARTS_MAX] + more)


class RedisDialogue:
    """Decodes the commands and replies of one connection to Redis."""

    kind = "redis"

    def __init__(self) -> None:
        self._is_logging_in = False

    def request(self, data: bytes) -> str:
        text = self._describe(data, self._command)
        self._is_logging_in = not text
        return text

    def reply(self, data: bytes) -> str:
        return "" if self._is_logging_in else self._describe(data, brief)

    def _command(self, words: Any) -> str:
        if not isinstance(words, list) or not words:
            return brief(words)
        if str(words[0]).upper() in ("AUTH", "HELLO", "CLIENT"):
            return ""
        return shorten(" ".join(map(str, words)), SQL_CHARS_MAX)

    def _describe(self, data: bytes, show: Callable[[Any], str]) -> str:
        stream = BytesIO(data[:START_BYTES_MAX])
        texts = []
        while (start := stream.tell()) < len(data):
            try:
                texts.append(show(resp.read(stream)))
            except EOFError, ValueError, OverflowError, RecursionError:  # a part of a large value
                texts.append(f"{data[start : start + 80]!r}…")
                break
        return _listed(texts)


class _Messages:
    """Splits one direction of a connection into the messages of PostgreSQL, and keeps only the start of each."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._to_skip = 0

    def feed(self, data: bytes) -> Iterator[tuple[str, pgwire.Body]]:
        buffer = self._buffer
        buffer += data[self._to_skip :]
        self._to_skip = max(0, self._to_skip - len(data))
        while len(buffer) >= 5:
            # The first messages of a client have no kind, so they begin with the zero byte of a small length.
            size = 1 + int.from_bytes(buffer[1:5]) if buffer[0] else max(4, int.from_bytes(buffer[:4]))
            kept = min(size, START_BYTES_MAX)
            if len(buffer) < kept:
                return
            yield chr(buffer[0]), pgwire.Body(buffer[5:kept])
            self._to_skip = max(0, size - len(buffer))
            del buffer[:size]


@dataclass(slots=True)
class _Statement:
    sql: str = "a prepared statement"
    parameter_types: Sequence[int] = ()
    column_types: Sequence[int] = ()
    column_formats: Sequence[int] = ()


class PostgresDialogue:
    """Decodes the statements and replies of one connection to PostgreSQL."""

    kind = "sql"

    def __init__(self) -> None:
        self._requests = _Messages()
        self._replies = _Messages()
        self._prepared: BoundedDict[str, _Statement] = BoundedDict(REMEMBERED_MAX)
        self._expected: deque[_Statement] = deque(maxlen=REMEMBERED_MAX)  # one for each Parse and Bind under way
        self._answered = _Statement()
        self._rows: list[str] = []
        self._has_started = False

    def request(self, data: bytes) -> str:
        return _listed([self._on_request(kind, body) for kind, body in self._requests.feed(data)])

    def reply(self, data: bytes) -> str:
        if data == b"N" and not self._has_started:
            return ""  # declines TLS
        self._has_started = True
        return _listed([self._on_reply(kind, body) for kind, body in self._replies.feed(data)])

    def _on_request(self, kind: str, body: pgwire.Body) -> str:
        match kind:
            case "Q":
                self._answered = _Statement()
                return _one_line(body.text())
            case "P":
                name = body.text()
                self._prepared[name] = _Statement(_one_line(body.text()), body.integers(4))
                self._expected.append(self._prepared[name])
            case "B":
                body.text()  # the portal
                statement = self._prepared.get(body.text(), _Statement())
                formats = body.integers(2)
                values = _shown(body.values(), statement.parameter_types, formats)
                statement.column_formats = body.integers(2)
                self._expected.append(statement)
                return f"{statement.sql} with ({values})" if values else statement.sql
        return ""

    def _on_reply(self, kind: str, body: pgwire.Body) -> str:
        statement = self._answered
        match kind:
            case "1" | "2" if self._expected:  # ParseComplete and BindComplete
                self._answered = self._expected.popleft()
            case "t":
                statement.parameter_types = body.integers(4)
            case "T":
                statement.column_types = body.column_types()
            case "D" if len(self._rows) < ROWS_MAX:
                self._rows.append(f"({_shown(body.values(), statement.column_types, statement.column_formats)})")
            case "D":
                self._rows[ROWS_MAX:] = ["…"]
            case "C" | "s":  # the latter if the client has limited the number of rows
                rows = ", ".join(self._rows)
                self._rows.clear()
                return ": ".join(filter(None, (body.text(), rows)))
            case "E":
                self._expected.clear()
                self._rows.clear()
                return body.error()
            case "N":
                return body.error()
            case "A":
                body.integer(4)  # the sender's pid
                return f"NOTIFY {body.text()}, {brief(body.text())}"
        return ""


def _one_line(sql: str) -> str:
    return shorten(" ".join(sql.split()), SQL_CHARS_MAX)


def _shown(values: Sequence[bytes | None], types: Sequence[int], formats: Sequence[int]) -> str:
    texts = map(_value, values, chain(types, repeat(0)), cycle(formats or [0]))
    return shorten(", ".join(texts), SQL_CHARS_MAX)


def _value(raw: bytes | None, oid: int, is_binary: int) -> str:
    if raw is None:
        return "NULL"
    value: object = raw
    with suppress(KeyError, ValueError, OverflowError, RecursionError, struct.error):
        value = _FROM_BINARY[oid](raw) if is_binary else pgwire.from_text(raw, oid)
    return brief(value) if isinstance(value, str | bytes) else str(value)
