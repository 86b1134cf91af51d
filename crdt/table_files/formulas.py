"""Keeps a text from becoming a formula in a spreadsheet, with a leading apostrophe (OWASP, "CSV Injection").

Law: ``unprotected(protected(text)) == text``. An apostrophe before anything else, as in "'t Hooft", is part of the
text. A blank text gets an apostrophe too, which sets it apart from an empty cell. So does one that looks
like a number that a spreadsheet has shortened.
"""

from __future__ import annotations

import re

SHORTENED_NUMBER = re.compile(r"\d(?:[.,]\d+)?E\+\d\d\Z")

_NEEDS_APOSTROPHE = re.compile(rf"'*(?:[\t\r\n]|\s*[-=+@－＝＋＠]|\s*\Z|{SHORTENED_NUMBER.pattern})")


def protected(text: str) -> str:
    return "'" + text if _NEEDS_APOSTROPHE.match(text) else text


def unprotected(cell: str) -> str:
    return cell[1:] if cell.startswith("'") and _NEEDS_APOSTROPHE.match(cell) else cell
