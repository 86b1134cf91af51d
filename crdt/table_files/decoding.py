"""Finds the encoding of a file. Line ends stay as they are, since a cell may contain them."""

from __future__ import annotations

import json
import re

from crdt.table_files.problems import BadFile, Problem, quoted

SAVE_AS_UTF_8 = 'save it as "CSV UTF-8"'
WORKBOOK_MARKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")  # .xlsx and .ods; .xls

# Accented letters, dashes, quotes and the euro sign in UTF-8. In Windows-1252 these bytes spell no word.
_TYPICAL_UTF_8 = re.compile(rb"\xc3[\x80-\xbf]|\xe2[\x80\x82][\x80-\xbf]")
_FOREIGN_WORD = re.compile(r"[A-Za-z]{0,20}[^\x00-\x7f]\w{0,20}")


def decode(content: bytes, notices: list[str]) -> str:
    """The text, without a byte-order mark. Adds to ``notices`` if it assumes the encoding. Raises ``BadFile``."""
    if content.startswith(WORKBOOK_MARKS):
        raise BadFile([Problem("this is a workbook or an archive, and no text file", SAVE_AS_UTF_8)])
    encoding = json.detect_encoding(content)
    try:
        return content.decode(encoding).lstrip("\ufeff")
    except UnicodeDecodeError as wrong:
        if encoding != "utf-8" or _is_partly_utf_8(content):
            line = wrong.object[: wrong.start].decode(encoding, "replace").count("\n") + 1
            name = encoding.removesuffix("-sig").upper()
            problem = Problem(f"the file is {name}, but this line is not", "correct it, or save the file again", line)
            raise BadFile([problem], unit="line") from None
    return _windows_text(content, notices)


def _is_partly_utf_8(content: bytes) -> bool:
    """Such a file was cut off, or joined from two. Windows-1252 would garble its valid part."""
    valid = content.decode("utf-8", "ignore")
    invalid_bytes = len(content) - len(valid.encode())
    valid_letters = len(valid) - len(valid.encode("ascii", "ignore"))
    return valid_letters > invalid_bytes or _TYPICAL_UTF_8.search(content) is not None


def _windows_text(content: bytes, notices: list[str]) -> str:
    try:
        text = content.decode("cp1252")
    except UnicodeDecodeError as wrong:
        line = content.count(b"\n", 0, wrong.start) + 1
        problem = Problem("the file is neither UTF-8, UTF-16 nor Windows-1252", SAVE_AS_UTF_8, line)
        raise BadFile([problem], unit="line") from None
    # Other code pages have the same bytes for other letters. Only a person can see that, from an example.
    example = _FOREIGN_WORD.search(text)
    assert example is not None
    notices.append(f"it is not UTF-8, and is read as Windows-1252; if {quoted(example[0])} is wrong, {SAVE_AS_UTF_8}")
    return text
