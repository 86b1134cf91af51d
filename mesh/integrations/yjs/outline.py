"""Reads which clocks a Yjs update (encoding 1) inserts, deletes and splits. pycrdt does not report them.

Yjs counts UTF-16 units, so an edit can split a surrogate pair, such as an emoji. Yjs then replaces both halves with
U+FFFD. pycrdt shifts the text behind them instead, so it must never get to split one.
"""

import re
from bisect import bisect_right
from collections.abc import Iterable, Sequence
from enum import IntEnum
from itertools import groupby

from pycrdt import write_message, write_var_uint

from gossamer.mesh.integrations.yjs.wire import Decoder, InvalidMessage

Id = tuple[int, int]  # a client and a clock
Span = tuple[Id, Id]  # without its end

PAIR = re.compile(rb"[\xf0-\xf4][\x80-\xbf]{3}")  # in UTF-8
HALVES = "\ufffd\ufffd".encode()

# The first byte of a struct
HAS_LEFT = 0x80
HAS_RIGHT = 0x40
HAS_KEY = 0x20
CONTENT = 0x1F
Content = IntEnum("Content", "GC DELETED JSON BINARY STRING EMBED FORMAT TYPE ANY DOC SKIP", start=0)

XML_ELEMENT = 3
XML_HOOK = 5

Tag = IntEnum("Tag", "BYTES ARRAY OBJECT STRING TRUE FALSE BIGINT FLOAT64 FLOAT32 INTEGER NULL UNDEFINED", start=116)
WIDTHS: dict[int, int] = {Tag.BIGINT: 8, Tag.FLOAT64: 8, Tag.FLOAT32: 4}
DEPTH_MAX = 256  # nesting depth of a plain value; pycrdt recurses without a limit


class Outline(Decoder):
    """The id ranges of one update. Raises ``InvalidMessage``, also for content that pycrdt would corrupt."""

    def __init__(self, update: bytes) -> None:
        super().__init__(update)
        self.inserted: list[Span] = []
        self.deleted: list[Span] = []
        self.splits: set[Id] = set()  # where an item has to begin
        self.pairs: dict[Id, tuple[int, int]] = {}  # by second half: the offset of the string, and the offset in it
        for _ in range(self.number()):
            count = self.number()
            client, clock = self._id()
            for _ in range(count):
                clock += self._struct(client, clock)
        for _ in range(self.number()):
            client = self.number()
            for _ in range(self.number()):
                clock = self.number()
                self.deleted.append(((client, clock), (client, clock + self.number())))
        self.splits.update(*self.inserted, *self.deleted)

    def with_halves(self, splits: set[Id]) -> bytes:
        """Return the update with U+FFFD for both halves of each pair at ``splits``."""
        update = bytearray(self._data)
        places = sorted((self.pairs[id] for id in splits & self.pairs.keys()), reverse=True)
        for start, in_string in groupby(places, key=lambda place: place[0]):
            self._offset = start
            string = bytearray(self.buffer())
            for _, offset in in_string:
                string[offset : offset + 4] = HALVES
            update[start : self._offset] = write_message(bytes(string))
        return bytes(update)

    def _byte(self) -> int:
        if self._offset >= len(self._data):
            raise InvalidMessage("malformed Yjs update: the data is truncated")
        self._offset += 1
        return self._data[self._offset - 1]

    def _id(self) -> Id:
        return self.number(), self.number()

    def _struct(self, client: int, clock: int) -> int:
        """Return the number of clocks that it takes."""
        info = self._byte()
        content = info & CONTENT
        if content == Content.SKIP:
            return self.number()
        if content != Content.GC:
            self._position(info)
        length = self._string(client, clock) if content == Content.STRING else self._content(content)
        self.inserted.append(((client, clock), (client, clock + length)))
        return length

    def _position(self, info: int) -> None:
        if info & HAS_LEFT:
            client, clock = self._id()
            self.splits.add((client, clock + 1))
        if info & HAS_RIGHT:
            self.splits.add(self._id())
        if not info & (HAS_LEFT | HAS_RIGHT):
            has_root_parent = self.number()
            if has_root_parent:
                self.buffer()
            else:
                self._id()
            if info & HAS_KEY:
                self.buffer()

    def _string(self, client: int, clock: int) -> int:
        start = self._offset
        string = self.buffer()
        length = 0
        offset = 0
        try:
            for pair in PAIR.finditer(string):
                length += len(string[offset : pair.end()].decode()) + 1
                offset = pair.end()
                self.pairs[client, clock + length - 1] = (start, pair.start())
            return length + len(string[offset:].decode())
        except UnicodeDecodeError:
            raise InvalidMessage("malformed Yjs update: a string is not UTF-8") from None

    def _content(self, content: int) -> int:
        match content:
            case Content.GC | Content.DELETED:
                return self.number()
            case Content.ANY:
                count = self.number()
                for _ in range(count):
                    self._value()
                return count
            case Content.BINARY | Content.EMBED:
                self.buffer()
            case Content.FORMAT:
                self.buffer()
                self.buffer()
            case Content.DOC:
                self.buffer()
                self._value()
            case Content.TYPE:
                kind = self.number()
                if kind == XML_HOOK:
                    raise InvalidMessage("the edit was not saved: rooms cannot store Y.XmlHook, so use Y.XmlElement")
                if kind == XML_ELEMENT:
                    self.buffer()
            case _:
                raise InvalidMessage(f"the edit was not saved: rooms cannot store content of kind {content}")
        return 1

    def _value(self, depth: int = 0) -> None:
        if depth > DEPTH_MAX:
            raise InvalidMessage(f"the edit was not saved: a value can have at most {DEPTH_MAX} levels")
        match tag := self._byte():
            case Tag.BYTES | Tag.STRING:
                self.buffer()
            case Tag.ARRAY | Tag.OBJECT:
                for _ in range(self.number()):
                    if tag == Tag.OBJECT:
                        self.buffer()
                    self._value(depth + 1)
            case Tag.INTEGER:
                while self._byte() & 0x80:
                    pass
            case _:
                self._offset += WIDTHS.get(tag, 0)


def safe_to_split(updates: Sequence[bytes], splits: Iterable[Id] = ()) -> Sequence[bytes]:
    """Return ``updates`` without the pairs that one of them splits, or that lie at ``splits``."""
    if not any(map(PAIR.search, updates)):
        return updates
    outlines = [Outline(update) for update in updates]
    all_splits = set(splits).union(*(outline.splits for outline in outlines))
    return [outline.with_halves(all_splits) for outline in outlines]


def deletion_of(pair: Id) -> bytes:
    """Return an update that deletes both halves: no insertions, and one client with one range."""
    client, clock = pair
    return b"".join(map(write_var_uint, (0, 1, client, 1, clock - 1, 2)))


def contain(wholes: Sequence[Outline], part: Outline) -> bool:
    """Whether ``wholes`` together insert and delete all that ``part`` does."""
    inserted = (span for whole in wholes for span in whole.inserted)
    deleted = (span for whole in wholes for span in whole.deleted)
    return _cover(inserted, part.inserted) and _cover(deleted, part.deleted)


def _cover(spans: Iterable[Span], parts: Iterable[Span]) -> bool:
    starts: list[Id] = [(-1, 0)]
    ends: list[Id] = [(-1, 0)]
    for start, end in sorted(spans):
        if start <= ends[-1]:
            ends[-1] = max(ends[-1], end)
        else:
            starts.append(start)
            ends.append(end)
    return all(end <= ends[bisect_right(starts, start) - 1] for start, end in parts if start < end)
