"""The text of a table file, which is read in several passes."""

import codecs
from collections.abc import Iterator

from gossamer.crdt.core.decoding import InvalidText, decode_blocks
from gossamer.crdt.table_files.problems import BadFile, Problem
from gossamer.crdt.table_files.source import Source

SAVE_AS_UTF_8 = 'save it as "CSV UTF-8"'
NAME_ENCODING = (
    'save the file as UTF-8 ("CSV UTF-8" in Excel), or name its encoding, '
    "such as --encoding cp1252 for Western Europe or cp1250 for Central Europe"
)
HEAD_CHARS = 1 << 20  # in which the header is searched


class FileText:
    """The text of a file, without a byte-order mark. Raises ``BadFile``, also while it is read."""

    def __init__(self, source: Source, encoding: str | None = None) -> None:
        self._source = source
        self._encoding = encoding
        if encoding and not codecs.lookup(encoding).name.startswith("utf") and _is_unicode(source):
            # A script that names the code page of one sender would garble the files of the next.
            raise BadFile([Problem(f"the file is valid Unicode, and not {encoding}", "leave out --encoding")])
        self.head = ""  # its beginning
        for block in self.blocks():
            self.head += block
            if len(self.head) >= HEAD_CHARS:
                break

    def blocks(self, stage: str = "") -> Iterator[str]:
        """Yield the text in blocks, from the start of the file."""
        try:
            yield from decode_blocks(self._source.blocks(stage), self._encoding)
        except InvalidText as wrong:
            remedy = "check --encoding, or correct the line" if self._encoding else NAME_ENCODING
            problem = Problem(f"this line is not valid {wrong.encoding}", remedy, wrong.line)
            raise BadFile([problem], unit="line") from None


def _is_unicode(source: Source) -> bool:
    """Whether the file is valid in a form of Unicode, and has more than ASCII, which all code pages share."""
    try:
        for _ in decode_blocks(source.blocks()):
            pass
    except InvalidText:
        return False
    return not all(block.isascii() for block in source.blocks())
