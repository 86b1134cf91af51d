"""Escapes exported text with an apostrophe, so that spreadsheets do not run it as a formula (OWASP, "CSV Injection").

Law: ``unprotected(protected(text)) == text``. An apostrophe before anything else, as in "'t Hooft", is part of the
text. A blank text gets an apostrophe too, which sets it apart from an empty cell. So does one that looks
like a number that a spreadsheet has shortened.

A spreadsheet that splits at semicolons ignores our quotes. So a formula also gets an apostrophe after a semicolon, a
tab or a line end. There, a sign counts only if a call or a reference follows, so a list with dashes stays as it is.
"""

import re
from collections.abc import Sequence

SHORTENED_NUMBER = re.compile(r"\d(?:[.,]\d+)?E\+\d\d\Z")

_NEEDS_APOSTROPHE = re.compile(rf"'*(?:[\t\r\n]|\s*[-=+@－＝＋＠]|\s*\Z|{SHORTENED_NUMBER.pattern})")
_INNER_FORMULA = r"""(?='*[ "]*(?:[=@]|[-+][^;\t\r\n]*[(|!]))"""
_INNER_PLACE = re.compile(r"(?<=[;\t\r\n])" + _INNER_FORMULA)
_INNER_APOSTROPHE = re.compile(r"(?<=[;\t\r\n])'" + _INNER_FORMULA)
_SUSPECT = re.compile(r"\0\W|[;\t\r\n]|E\+")  # in texts that each follow a NUL


def protected(text: str) -> str:
    text = _INNER_PLACE.sub("'", text)
    return "'" + text if _NEEDS_APOSTROPHE.match(text) else text


def all_protected(texts: Sequence[str]) -> Sequence[str]:
    """Like ``protected`` for each. One search shows for most columns that no text needs an apostrophe."""
    if _SUSPECT.search("\0" + "\0".join(texts) + "\0") is None:
        return texts
    return [*map(protected, texts)]


def unprotected(cell: str) -> str:
    if "'" not in cell:
        return cell
    text = cell[1:] if cell.startswith("'") and _NEEDS_APOSTROPHE.match(cell) else cell
    return _INNER_APOSTROPHE.sub("", text)
