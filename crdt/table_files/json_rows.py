"""Finds the rows of a JSON array of objects, or of JSON Lines."""

import io
import json
import re
from collections.abc import Iterator
from itertools import accumulate, count
from typing import Any, NoReturn

from gossamer.crdt.table_files.decoding import FileText
from gossamer.crdt.table_files.json_values import DECODER
from gossamer.crdt.table_files.problems import BadCell, BadFile, OversizedRow, Problem, Problems
from gossamer.crdt.table_files.sheet import MISSING, Sheet, SheetRow
from gossamer.crdt.table_files.source import ROW_CHARS_MAX

KEYS_MAX = 1000  # each row gets a cell for each key of the file
LONG_CHARS = 64 << 10  # a longer value is measured before it is parsed again, since its objects take much more memory
TOKEN_CHARS_MAX = 16  # more than -Infinity, or an escaped pair of surrogates
FORM_REMEDY = "write an array of objects, or one object on each line"

_BEGINNING = re.compile(r'\s*(\{\s*["}]|\[\s*[\]{])')
_CONTENT = re.compile(r"\S")
_UNCLOSED_STRING = re.compile(r'"(?:[^"\\]++|\\.)*+\\?\Z', re.DOTALL)
_NO_BRACKET = re.compile(r"[^\[\]{}]+")
# By the character at which the parser stops.
_SYNTAX_REMEDIES = {
    **dict.fromkeys(",]}", "remove a trailing comma, or add what is missing"),
    **dict.fromkeys("/#", "remove the comment, since JSON has none"),
    "`": "remove the code fence around the JSON",
    "'": "use double quotes",
    "": "check that the file is complete",
}
_DEPTHS = {"[": 1, "{": 1, "]": -1, "}": -1}


def is_json_file(text: FileText) -> bool:
    """Whether ``text`` begins like JSON. The title of a CSV file, such as "[Sales]", does not."""
    return _BEGINNING.match(text.head) is not None


def read_json(text: FileText) -> Sheet:
    """Return a row for each object, and a column for each key. Raises ``BadFile``."""
    is_array = _Scanner(text, "").peek() == "["

    def values(stage: str) -> Iterator[tuple[int, Any, int]]:
        scanner = _Scanner(text, stage)
        return scanner.items() if is_array else scanner.lines()

    problems = Problems("item" if is_array else "line")
    first_rows: dict[str, int] = {}
    number = 0
    for number, value, _ in values("parsing"):
        if type(value) is not dict:
            problems.add(Problem("expected a JSON object", FORM_REMEDY, number))
        elif not value.keys() <= first_rows.keys():
            first_rows |= {key: number for key in value if key not in first_rows}
            if len(first_rows) > KEYS_MAX:
                problems.add(Problem(f"the objects have more than {KEYS_MAX} different keys", FORM_REMEDY))
                break
    if number and not first_rows:
        problems.add(Problem("the objects have no keys", FORM_REMEDY))
    problems.check()

    def rows(stage: str) -> Iterator[SheetRow | Problem]:
        for number, value, size in values(stage):
            if type(value) is dict and value.keys() <= first_rows.keys():
                yield SheetRow(number, [value.get(key, MISSING) for key in first_rows], size)
            else:
                yield Problem("the file has changed while it was read", "import it again", number)

    return Sheet([*first_rows], [*first_rows.values()], rows, problems.unit, is_json=True)


class _Scanner:
    """One pass through the values of a file. It holds little more than the current one. Raises ``BadFile``."""

    def __init__(self, text: FileText, stage: str) -> None:
        self._blocks = text.blocks(stage)
        # For the numbers of lines. JSON has no line ends in its strings.
        self._newlines = io.IncrementalNewlineDecoder(None, translate=True)
        self._buffer = ""
        self._at = 0  # the next character in the buffer
        self._line = 1  # the line number of that character
        self._dropped = 0  # how many characters the first line of the buffer had before it

    def lines(self) -> Iterator[tuple[int, Any, int]]:
        """Each value at the top, with the line on which it begins, and its size."""
        while self.peek():
            yield self._line, *self._value()

    def items(self) -> Iterator[tuple[int, Any, int]]:
        """Each item of the array that the file consists of, with its number and its size."""
        self._take("[")
        for number in count(1) if self.peek() != "]" else ():
            self.peek()
            yield number, *self._value()
            if not self._take(","):
                break
        if not self._take("]"):
            self._refuse_syntax("Expecting ',' delimiter", self._at)
        if self.peek():
            raise BadFile([Problem("the file continues after its array", FORM_REMEDY, self._line)], unit="line")

    def peek(self) -> str:
        """Skip white space, and return the next character, if any."""
        while not (content := _CONTENT.search(self._buffer, self._at)):
            self._advance(len(self._buffer))
            if not self._read_more():
                return ""
        self._advance(content.start())
        return content[0]

    def _take(self, character: str) -> bool:
        is_next = self.peek() == character
        self._at += is_next
        return is_next

    def _value(self) -> tuple[Any, int]:
        is_whole = False
        while True:
            try:
                value, end = DECODER.raw_decode(self._buffer, self._at)
            except json.JSONDecodeError as wrong:
                # The end of the buffer may have truncated a valid value.
                offset = wrong.pos - self._at
                is_at_end = wrong.pos + TOKEN_CHARS_MAX >= len(self._buffer)
                if is_whole or not (is_at_end or _UNCLOSED_STRING.match(self._buffer, wrong.pos)):
                    self._refuse_syntax(wrong.msg, wrong.pos)
                if len(self._buffer) - self._at > min(LONG_CHARS, ROW_CHARS_MAX):
                    self._read_whole_value()
                    is_whole = True
                elif not self._read_more():
                    self._refuse_syntax(wrong.msg, self._at + offset)
                continue
            except BadCell as wrong:
                problem = Problem(wrong.text, wrong.remedy, self._line)
            except ValueError, RecursionError:
                problem = Problem("a number is too long, or a value is nested too deeply", "correct it", self._line)
            else:
                size = end - self._at
                # A truncated number still parses, even if the buffer ends after its "e-".
                if len(self._buffer) - end <= len("e-") and size <= ROW_CHARS_MAX and self._read_more():
                    continue
                self._advance(self._at + size)
                return value, size
            raise BadFile([problem], unit="line")

    def _advance(self, end: int) -> None:
        self._line += self._buffer.count("\n", self._at, end)
        self._at = end

    def _read_more(self) -> bool:
        """Drop what is done, and at least double the rest, so that a long value is parsed only a few times."""
        self._dropped = self._column(self._at)
        parts = [self._buffer[self._at :]]
        added = 0
        for block in self._blocks:
            parts.append(self._newlines.decode(block))
            added += len(parts[-1])
            if added > len(parts[0]):
                break
        self._buffer = "".join(parts)
        self._at = 0
        return added > 0

    def _read_whole_value(self) -> None:
        """Read up to the end of the value that begins at the position, unless that is too far."""
        self._dropped = self._column(self._at)
        parts = [self._buffer[self._at :]]
        size = 0
        nesting = _Nesting()
        while not nesting.ends_in(parts[-1]):
            size += len(parts[-1])
            if size > ROW_CHARS_MAX:
                text = f"the value is too long: a row has at most {ROW_CHARS_MAX:,} characters"
                raise OversizedRow([Problem(text, f"shorten it, or {FORM_REMEDY}", self._line)], unit="line")
            if (block := next(self._blocks, None)) is None:
                break
            parts.append(self._newlines.decode(block))
        self._buffer = "".join(parts)
        self._at = 0

    def _column(self, position: int) -> int:
        """How many characters its line has before ``position``."""
        line_end = self._buffer.rfind("\n", 0, position)
        return self._dropped + position if line_end < 0 else position - line_end - 1

    def _refuse_syntax(self, reason: str, position: int) -> NoReturn:
        self._advance(position)
        text = f"invalid JSON ({reason}: character {self._column(position) + 1})"
        remedy = _SYNTAX_REMEDIES.get(self._buffer[position : position + 1], "correct it")
        raise BadFile([Problem(text, remedy, self._line)], unit="line")


class _Nesting:
    """Follows the quotes and brackets of one JSON value, without building it."""

    def __init__(self) -> None:
        self._depth = 0
        self._is_in_string = False
        self._escape = ""  # a backslash at the end of the previous part

    def ends_in(self, part: str) -> bool:
        """Whether the value ends in this next part of its text."""
        text = (self._escape + part).replace("\\\\", "").replace('\\"', "")
        self._escape = "\\" if text.endswith("\\") else ""
        pieces = text.split('"')
        outside = pieces[self._is_in_string :: 2]
        self._is_in_string ^= len(pieces) % 2 == 0
        brackets = _NO_BRACKET.sub("", "".join(outside))
        depths = [*accumulate(map(_DEPTHS.__getitem__, brackets), initial=self._depth)]
        self._depth = depths[-1]
        return 0 in depths[1:] or (self._depth == 0 and not self._is_in_string)
