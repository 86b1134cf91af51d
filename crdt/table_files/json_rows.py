"""Finds the rows of a JSON array of objects, or of JSON Lines."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

from crdt.table_files.json_values import DECODER
from crdt.table_files.problems import BadCell, BadFile, Problem, Problems
from crdt.table_files.sheet import MISSING, Sheet, SheetRow

KEYS_MAX = 1000  # each row gets a cell for each key of the file
CELLS_MAX = 1 << 27  # as many as the largest CSV file can fill; their rows take 1 GB
FORM_REMEDY = "write an array of objects, or one object on each line"

_BEGINNING = re.compile(r'\s*(\{\s*["}]|\[\s*[\]{])')
_CONTENT = re.compile(r"\S")


def is_json_file(text: str) -> bool:
    """Whether ``text`` begins like JSON. The title of a CSV file, such as "[Sales]", does not."""
    return _BEGINNING.match(text) is not None


def read_json(text: str) -> Sheet:
    """Return a row for each object, and a column for each key. Raises ``BadFile``."""
    text = text.replace("\r\n", "\n").replace("\r", "\n")  # for the numbers of lines; JSON has none in its strings
    objects = list(_values(text))
    problems = Problems("line")
    match objects:
        case [(_, list(items))]:  # the whole file is one array
            objects = list(enumerate(items, 1))
            problems = Problems("item")
    first_rows: dict[str, int] = {}
    for number, value in objects:
        if type(value) is not dict:
            problems.add(Problem("this is not an object", FORM_REMEDY, number))
            continue
        for key in value:
            first_rows.setdefault(key, number)
    if len(first_rows) > KEYS_MAX or (objects and not first_rows):
        problems.add(Problem(f"the objects have {len(first_rows)} different keys", FORM_REMEDY))
    elif len(objects) * len(first_rows) > CELLS_MAX:
        problems.add(
            Problem(f"{len(objects):,} objects with {len(first_rows)} different keys are too many", "split it")
        )
    problems.check()
    rows = [SheetRow(number, [value.get(key, MISSING) for key in first_rows]) for number, value in objects]
    return Sheet([*first_rows], [*first_rows.values()], rows, problems)


def _values(text: str) -> Iterator[tuple[int, Any]]:
    """Each value at the top, with the line on which it begins."""
    line = 1
    start = 0
    end = 0
    while content := _CONTENT.search(text, end):
        line += text.count("\n", start, content.start())
        start = content.start()
        try:
            value, end = DECODER.raw_decode(text, start)
        except json.JSONDecodeError as wrong:
            problem = Problem(f"this is not JSON ({wrong.msg}: character {wrong.colno})", "correct it", wrong.lineno)
        except BadCell as wrong:
            problem = Problem(wrong.text, wrong.remedy, 0 if text[start] == "[" else line)
        except (ValueError, RecursionError):
            problem = Problem("a number is too long, or a value is nested too deeply", "correct it", line)
        else:
            yield line, value
            continue
        raise BadFile([problem], unit="line")
