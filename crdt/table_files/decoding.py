"""Finds the encoding of a file. Line ends stay as they are, since a cell may contain them."""

from __future__ import annotations

import json
import re
from itertools import islice

from crdt.table_files.problems import BadFile, Problem, quoted

SAVE_AS_UTF_8 = 'save it as "CSV UTF-8"'
OTHER_CODE_PAGE = f"{SAVE_AS_UTF_8}, or name its code page, as in --encoding cp1250"
WORDS_SHOWN = 5
WORKBOOK_MARKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")  # .xlsx and .ods; .xls

# Accented letters, dashes, quotes and the euro sign in UTF-8. In Windows-1252 these bytes spell no word.
_TYPICAL_UTF_8 = re.compile(rb"\xc3[\x80-\xbf]|\xe2[\x80\x82][\x80-\xbf]")
_ASCII = frozenset(map(chr, range(128)))
_FOREIGN_WORD = re.compile(r"[A-Za-z]{0,20}[^\x00-\x7f](?:\w|[^\x00-\x7f]){0,20}")
# The letters of other code pages are signs in Windows-1252, or accented letters. No word of its languages has such a
# sign inside, or five such letters in a row.
_GARBLED = re.compile(r"[A-Za-zÀ-ÿ][¡£¥¦¨ª¬¯³¶¸¹¼-¿†‡ˆ‰˜ƒ][A-Za-zß-ÿ]|[£¥¯][a-zß-ÿ]{3}|[a-z]{3}[³¹¿]|[À-ÖØ-öø-ÿ]{5}")


def decode(content: bytes, notices: list[str], encoding: str | None = None) -> str:
    """The text, without a byte-order mark. Adds to ``notices`` if it assumes the encoding. Raises ``BadFile``."""
    if content.startswith(WORKBOOK_MARKS):
        raise BadFile([Problem("this is a workbook or an archive, and no text file", SAVE_AS_UTF_8)])
    is_given = encoding is not None
    encoding = encoding or json.detect_encoding(content)
    try:
        return content.decode(encoding).lstrip("\ufeff")
    except UnicodeDecodeError as wrong:
        if is_given or encoding != "utf-8" or _is_partly_utf_8(content):
            line = wrong.object[: wrong.start].decode(encoding, "replace").count("\n") + 1
            name = encoding.removesuffix("-sig").upper()
            problem = Problem(f"the file is {name}, but this line is not", "correct it, or save the file again", line)
            raise BadFile([problem], unit="line") from None
    return _windows_text(content, notices)


def _is_partly_utf_8(content: bytes) -> bool:
    """Whether the file is damaged UTF-8, as after a cut. Reading it as Windows-1252 would garble its valid part."""
    valid = content.decode("utf-8", "ignore")
    invalid_bytes = len(content) - len(valid.encode())
    valid_letters = len(valid) - len(valid.encode("ascii", "ignore"))
    return valid_letters > invalid_bytes or _TYPICAL_UTF_8.search(content) is not None


def _windows_text(content: bytes, notices: list[str]) -> str:
    try:
        text = content.decode("cp1252")
    except UnicodeDecodeError as wrong:
        line = content.count(b"\n", 0, wrong.start) + 1
        problem = Problem("the file is neither UTF-8, UTF-16 nor Windows-1252", OTHER_CODE_PAGE, line)
        raise BadFile([problem], unit="line") from None
    if garbled := _GARBLED.search(text):
        line = text.count("\n", 0, garbled.start()) + 1
        problem = Problem(f"it is not UTF-8, and in Windows-1252 it has {quoted(garbled[0])}", OTHER_CODE_PAGE, line)
        raise BadFile([problem], unit="line")
    # Other code pages also have the same bytes for other letters. Only a person can see that, from examples.
    words = {"".join(sorted(set(word) - _ASCII)): word for word in _FOREIGN_WORD.findall(text)}
    examples = ", ".join(map(quoted, islice(words.values(), WORDS_SHOWN)))
    notices.append(f"it is not UTF-8, and is read as Windows-1252; if {examples} is wrong, {OTHER_CODE_PAGE}")
    return text
