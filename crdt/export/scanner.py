"""Reads the JSON of an export one value at a time, through a window on its text.

The ``json`` module parses each value, so the same texts are valid as for ``json.loads``. Only the objects that the
caller walks with ``members`` are parsed here. One call for the whole file would keep all other threads waiting.
"""

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

from gossamer.crdt.core.decoding import BOM, InvalidText, TextDecoder
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import VALUE_BYTES_MAX

WINDOW_BYTES = 64 << 10  # a larger value widens the window
LARGE_BYTES = 1 << 20
STRING_CHARS_MAX = 7 * VALUE_BYTES_MAX  # an escape takes six characters for one byte
KEY_CHARS_MAX = 256  # of a key that an error names
MARGIN = 16  # characters that may decide what a token is: more than -Infinity, or an escaped pair of surrogates

_LAST_KEY = re.compile(r'("(?:[^"\\]|\\u[0-9a-fA-F]{4})*")\s*:\Z')
_NOT_SPACE = re.compile(r"[^ \t\n\r]")


class Duplicate(NamedTuple):
    """Takes the place of an object that has ``key`` twice, so that the error can name its path."""

    key: str


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any] | Duplicate:
    entries = dict(pairs)
    if len(entries) == len(pairs):
        return entries
    ((key, _),) = Counter(key for key, _ in pairs).most_common(1)
    return Duplicate(key)


_raw_decode = json.JSONDecoder(object_pairs_hook=_object).raw_decode


class Scanner:
    """A position in a text, or in the bytes of a file. Its methods raise ``InvalidValue`` with the line of a fault."""

    def __init__(self, source: str | bytes | memoryview) -> None:
        self._source = source
        self._decoder = TextDecoder()
        self.consumed = 0  # how much of the source has been read
        self._window = ""
        self._at = 0  # the position in the window
        # The line and the column at which the window begins.
        self._line = 1
        self._column = 1
        while not self._window and self._advance():
            self._window = self._window.lstrip(BOM)

    @property
    def is_rest_large(self) -> bool:
        """Whether reading the next value whole could take much memory."""
        return len(self._source) - self.consumed > LARGE_BYTES

    def peek(self) -> str:
        """Skip white space, and return the next character, or "" at the end."""
        while (found := _NOT_SPACE.search(self._window, self._at)) is None:
            self._at = len(self._window)
            if not self._advance():
                return ""
        self._at = found.start()
        return found[0]

    def value(self) -> Any:
        """Read the next value whole."""
        self.peek()
        value, self._at = self._parse(0)
        return value

    def members(self) -> Iterator[str]:
        """Walk the next value, which is an object. After each key, the caller reads its value."""
        self._expect("{", "Expecting value")
        is_first = True
        while self.peek() != "}":
            if not is_first:
                self._expect(",", "Expecting ',' delimiter")
            if self.peek() != '"':
                raise self._error("Expecting property name enclosed in double quotes")
            key = self.value()
            self._expect(":", "Expecting ':' delimiter")
            yield key
            is_first = False
        self._at += 1

    def first_key(self) -> str | None:
        """Look ahead: None unless the next value is an object, and "" if it has no keys."""
        if self.peek() != "{":
            return None
        while (found := _NOT_SPACE.search(self._window, self._at + 1)) is None:
            if not self._advance():
                return ""
        if found[0] != '"':
            return ""
        key, _ = self._parse(found.start() - self._at)
        return str(key)

    def end(self) -> None:
        """Require that nothing follows."""
        if self.peek():
            raise self._error("Extra data")

    def _expect(self, character: str, cause: str) -> None:
        if self.peek() != character:
            raise self._error(cause)
        self._at += 1

    def _parse(self, offset: int) -> tuple[Any, int]:
        """The value at ``offset`` from the position, and its end in the window."""
        while True:
            # Near the end of the window neither a result nor an error counts: 1 may be a part of 1.5, and tr of true.
            is_last = self.consumed == len(self._source)
            limit = len(self._window) - MARGIN
            try:
                value, end = _raw_decode(self._window, self._at + offset)
            except json.JSONDecodeError as wrong:
                if is_last or (wrong.pos <= limit and not wrong.msg.startswith("Unterminated")):
                    self._at = wrong.pos
                    raise self._error(wrong.msg) from None
                if len(self._window) - wrong.pos > STRING_CHARS_MAX:
                    self._refuse_unless_text(wrong.pos)
            except ValueError:
                if is_last or self._window[-1] not in "0123456789.eE+-":  # else it may turn out to be a float
                    raise InvalidValue("the export has a number with thousands of digits") from None
            else:
                if is_last or end <= limit:
                    return value, end
            self._advance()

    def _refuse_unless_text(self, start: int) -> None:
        """Refuse the long string at ``start`` before all of it is read. Only a text can be that long."""
        before = self._window[:start].rstrip()
        key = _LAST_KEY.search(before[-KEY_CHARS_MAX:])
        if key is not None and json.loads(key[1]) == "$text":
            return
        self._at = start
        line, column = self._place()
        subject = "a value" if key is None else f"the value of {key[1]:.80}"
        raise InvalidValue(
            f"line {line}, column {column}: {subject} must be at most {VALUE_BYTES_MAX} bytes; "
            "store large data as a blob"
        )

    def _advance(self) -> bool:
        """Move the window to the position, and add text to it. Returns False at the end of the source."""
        if self.consumed == len(self._source):
            return False
        self._line, self._column = self._place()
        self._window = self._window[self._at :]
        self._at = 0
        # It grows by a factor, so that all attempts to parse a large value take linear time.
        piece = self._source[self.consumed : self.consumed + max(WINDOW_BYTES, 4 * len(self._window))]
        self.consumed += len(piece)
        self._window += piece if isinstance(piece, str) else self._decode(bytes(piece))
        return True

    def _decode(self, piece: bytes) -> str:
        try:
            return self._decoder.decode(piece, final=self.consumed == len(self._source))
        except InvalidText as wrong:
            raise InvalidValue(f"line {wrong.line}: the export is neither UTF-8 nor UTF-16; save it as UTF-8") from None

    def _place(self) -> tuple[int, int]:
        """The line and the column of the position."""
        breaks = self._window.count("\n", 0, self._at)
        if not breaks:
            return self._line, self._column + self._at
        return self._line + breaks, self._at - self._window.rindex("\n", 0, self._at)

    def _error(self, cause: str) -> InvalidValue:
        line, column = self._place()
        is_cut = cause.startswith("Unterminated") or self._is_rest_blank()
        fault = "ends too early" if is_cut else f"is not valid JSON ({cause.removesuffix(' at')})"
        return InvalidValue(f"line {line}, column {column}: the export {fault}")

    def _is_rest_blank(self) -> bool:
        while not self._window[self._at :].strip():
            self._at = len(self._window)
            if not self._advance():
                return True
        return False
