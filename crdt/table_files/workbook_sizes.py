"""Refuses a workbook that would take too much memory, before openpyxl loads any of it."""

import re
from collections.abc import Iterator
from zipfile import ZipFile, ZipInfo

from gossamer.crdt.table_files.decoding import SAVE_AS_UTF_8
from gossamer.crdt.table_files.problems import BadFile, Problem
from gossamer.crdt.table_files.source import BLOCK_BYTES, ROW_CHARS_MAX

RATIO_MAX = 100  # unpacked size divided by file size; ordinary workbooks have about 10
SMALL_BYTES = 32 << 20  # unpacked; below this, any ratio is accepted
LOADED_BYTES_MAX = 256 << 20  # unpacked, of the parts that openpyxl keeps in memory
TAG_BYTES_MAX = 1024  # far more than the tag of a cell has

# An XML parser would be slower, and would build the very text that has to be refused.
_CELL_TAG = re.compile(rb"<(/?)(?:\w+:)?(?:c|si)(\s[^<>]*|/?)>")  # "si" is a shared string
_REFERENCE = re.compile(rb'\br="([A-Z]+\d+)"')


def check_sizes(archive: ZipFile, file_bytes: int) -> None:
    """Refuse an oversized cell or a zip bomb. ``zipfile`` returns no more than the sizes that the archive states."""
    parts = archive.infolist()
    unpacked = sum(part.file_size for part in parts)
    unpacked_max = max(SMALL_BYTES, RATIO_MAX * file_bytes)
    loaded = sum(part.file_size for part in parts if not part.filename.startswith(("xl/worksheets/", "xl/media/")))
    # One huge cell also makes a workbook too large, and is the more useful message.
    _CellSizes(archive, unpacked_max).check()
    if unpacked > unpacked_max or loaded > LOADED_BYTES_MAX:
        raise BadFile([Problem(f"the workbook is too large: unpacked, it has {unpacked >> 20:,} MiB", SAVE_AS_UTF_8)])


class _CellSizes:
    """Searches the XML for an oversized cell. It unpacks at most ``budget_bytes``, so a zip bomb cannot delay it."""

    def __init__(self, archive: ZipFile, budget_bytes: int) -> None:
        self._archive = archive
        self._budget_bytes = budget_bytes
        self._sheets = [part for part in archive.infolist() if part.filename.startswith("xl/worksheets/")]
        self._strings = [part for part in archive.infolist() if part.filename.lower().endswith("sharedstrings.xml")]

    def check(self) -> None:
        for part in (*self._strings, *self._sheets):
            if part.file_size > ROW_CHARS_MAX and (found := self._oversized(part)):
                index, attributes = found
                reference = _REFERENCE.search(self._user_of(index) if part in self._strings else attributes)
                cell = f"the cell {reference[1].decode()}" if reference else "a cell"
                raise BadFile([Problem(f"{cell} exceeds {ROW_CHARS_MAX:,} bytes", "shorten it")])

    def _oversized(self, part: ZipInfo) -> tuple[int, bytes] | None:
        """The index and the attributes of the first cell or shared string that is too large."""
        count = 0
        unclosed: bytes | None = None  # the attributes of the element that continues in the next block
        size = 0
        for block in self._blocks(part):
            if tags := _CELL_TAG.findall(block):
                count += sum(not slash for slash, _ in tags)
                slash, attributes = tags[-1]
                unclosed = None if slash or attributes.endswith(b"/") else attributes
                size = 0
            elif unclosed is not None:
                size += len(block)
                if size > ROW_CHARS_MAX:
                    return count - 1, unclosed
        return None

    def _user_of(self, index: int) -> bytes:
        """The attributes of the first cell that shows the shared string ``index``."""
        user = re.compile(rb'<(?:\w+:)?c( [^<>]*t="s"[^<>]*)>\s*<(?:\w+:)?v>%d<' % index)
        for part in self._sheets:
            before = b""
            for block in self._blocks(part):
                if found := user.search(before + block):
                    return found[1]
                before = block[-TAG_BYTES_MAX:]
        return b""

    def _blocks(self, part: ZipInfo) -> Iterator[bytes]:
        """Unpack ``part`` in blocks that do not end inside a tag."""
        rest = b""
        with self._archive.open(part) as file:
            while self._budget_bytes > 0 and (block := file.read(BLOCK_BYTES)):
                self._budget_bytes -= len(block)
                block = rest + block
                last_tag = block.rfind(b"<", -TAG_BYTES_MAX)
                end = len(block) if last_tag < 0 or b">" in block[last_tag:] else last_tag
                rest = block[end:]
                yield block[:end]
