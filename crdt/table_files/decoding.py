"""Finds the encoding of a file. Line ends stay as they are, since a cell may contain them."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from itertools import chain, islice

from gossamer.crdt.table_files.problems import BadFile, Problem, quoted
from gossamer.crdt.table_files.source import Source

SAVE_AS_UTF_8 = 'save it as "CSV UTF-8"'
OTHER_CODE_PAGE = f"{SAVE_AS_UTF_8}, or name its code page, as in --encoding cp1250"
WORDS_SHOWN = 5
HEAD_CHARS = 1 << 20  # in which the header is searched
OVERLAP = 8  # adjacent blocks overlap, so that a pattern is also found across their border

# Accented letters, dashes, quotes and the euro sign in UTF-8. In Windows-1252 these bytes spell no word.
_TYPICAL_UTF_8 = re.compile(rb"\xc3[\x80-\xbf]|\xe2[\x80\x82][\x80-\xbf]")
_ASCII = frozenset(map(chr, range(128)))
_FOREIGN_WORD = re.compile(r"[A-Za-z]{0,20}[^\x00-\x7f](?:\w|[^\x00-\x7f]){0,20}")
# The letters of other code pages are signs in Windows-1252, or accented letters. No word of its languages has such a
# sign inside, or five such letters in a row.
_GARBLED = re.compile(r"[A-Za-zÀ-ÿ][¡£¥¦¨ª¬¯³¶¸¹¼-¿†‡ˆ‰˜ƒ][A-Za-zß-ÿ]|[£¥¯][a-zß-ÿ]{3}|[a-z]{3}[³¹¿]|[À-ÖØ-öø-ÿ]{5}")


class FileText:
    """The text of a file, without a byte-order mark. Raises ``BadFile``, also while it is read.

    Adds to ``notices`` if it assumes the encoding.
    """

    def __init__(self, source: Source, notices: list[str], encoding: str | None = None) -> None:
        self._source = source
        self._encoding = _with_byte_order(encoding, source) if encoding else _find_encoding(source, notices)
        self.head = ""  # its beginning
        for block in self.blocks():
            self.head += block
            if len(self.head) >= HEAD_CHARS:
                break

    def blocks(self, stage: str = "") -> Iterator[str]:
        """Yield the text in blocks, from the start of the file."""
        name = self._encoding.removesuffix("-sig").upper()
        problem = Problem(f"this line is not valid {name}, the file's encoding", "correct it, or save the file again")
        blocks = _decoded(self._source, self._encoding, problem, stage)
        for block in blocks:
            if first := block.lstrip("\ufeff"):
                yield first
                break
        yield from blocks


def _decoded(source: Source, encoding: str, problem: Problem, stage: str = "") -> Iterator[str]:
    """Yield the text in blocks. For invalid bytes, raise ``BadFile`` with ``problem`` and their line."""
    decoder = codecs.getincrementaldecoder(encoding)()
    line = 1
    for block in chain(source.blocks(stage), [b""]):
        state = decoder.getstate()
        try:
            text = decoder.decode(block, final=not block)
        except UnicodeDecodeError as wrong:
            decoder.setstate(state)
            rest = len(wrong.object) - wrong.start
            line += decoder.decode(block[:-rest]).count("\n")
            raise BadFile([problem._replace(row=line)], unit="line") from None
        line += text.count("\n")
        yield text


def _with_byte_order(encoding: str, source: Source) -> str:
    """Python's decoders for a stream refuse UTF-16 and UTF-32 without a byte-order mark. Windows writes those."""
    name = codecs.lookup(encoding).name
    has_mark = source.head(4).startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE))
    return f"{name}-le" if name in ("utf-16", "utf-32") and not has_mark else encoding


def _find_encoding(source: Source, notices: list[str]) -> str:
    encoding = json.detect_encoding(source.head(4))
    if encoding != "utf-8" or _is_utf_8(source):
        return encoding
    _check_windows_text(source, notices)
    return "cp1252"


def _is_utf_8(source: Source) -> bool:
    """Whether the file is UTF-8, even if damaged or truncated. As Windows-1252, its valid part would be garbled."""
    decoder = codecs.getincrementaldecoder("utf-8")("ignore")
    invalid_bytes = 0
    valid_letters = 0
    is_typical = False
    before = b""
    for block in source.blocks():
        valid = decoder.decode(block)
        invalid_bytes += len(block) - len(valid.encode())
        valid_letters += len(valid) - len(valid.encode("ascii", "ignore"))
        is_typical = is_typical or (not block.isascii() and _TYPICAL_UTF_8.search(before + block) is not None)
        before = block[-OVERLAP:]
    return not invalid_bytes or valid_letters > invalid_bytes or is_typical


def _check_windows_text(source: Source, notices: list[str]) -> None:
    problem = Problem("the file is neither UTF-8, UTF-16 nor Windows-1252", OTHER_CODE_PAGE)
    words: dict[str, str] = {}  # by their letters beyond ASCII
    line = 1
    before = ""
    for block in _decoded(source, "cp1252", problem, "decoding"):
        text = before + block
        if garbled := _GARBLED.search(text):
            line += text.count("\n", len(before), garbled.start())
            found = f"the file is not UTF-8, and as Windows-1252 it contains {quoted(garbled[0])}"
            raise BadFile([Problem(found, OTHER_CODE_PAGE, line)], unit="line")
        if len(words) < WORDS_SHOWN and not block.isascii():
            words |= {"".join(sorted(set(word) - _ASCII)): word for word in _FOREIGN_WORD.findall(block)}
        line += block.count("\n")
        before = text[-OVERLAP:]
    # Other code pages also have the same bytes for other letters. Only a person can see that, from examples.
    examples = ", ".join(map(quoted, islice(words.values(), WORDS_SHOWN)))
    notices.append(f"the file is not UTF-8, and is read as Windows-1252; if {examples} is wrong, {OTHER_CODE_PAGE}")
