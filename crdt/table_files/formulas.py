"""Keeps a text from becoming a formula in a spreadsheet, with a leading apostrophe (OWASP, "CSV Injection").

Law: ``unprotected(protected(text)) == text``. An apostrophe before anything else, as in "'t Hooft", is part of the
text. A blank text gets an apostrophe too, which sets it apart from an empty cell.
"""

from __future__ import annotations

import re

_NEEDS_APOSTROPHE = re.compile(r"'*(?:[\t\r\n]|\s*(?:[-=+@－＝＋＠]|\Z))")


def protected(text: str) -> str:
    return "'" + text if _NEEDS_APOSTROPHE.match(text) else text


def unprotected(cell: str) -> str:
    return cell[1:] if cell.startswith("'") and _NEEDS_APOSTROPHE.match(cell) else cell
