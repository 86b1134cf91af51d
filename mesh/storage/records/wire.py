"""The messages to the keepers of a record and their answers, and the format of a record on disk.

Bodies and heads are opaque bytes: a keeper stores them, and a reader decodes them. ``labels`` has the one exception.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta, Struct

PAGE_BYTES_MAX = 168 << 10  # of the lines in one message
LINE_BYTES_MAX = 160 << 10
LINE_OVERHEAD_BYTES = 48  # at most, of an encoded line beside its body
HEAD_BYTES_MAX = 32 << 10
NOTES_BYTES_MAX = 16 << 10  # of all notes of a record
HEIRS_MAX = 8

Number: TypeAlias = Annotated[int, Meta(ge=0)]
Key: TypeAlias = Annotated[str, Meta(pattern=r"^[^/]{1,128}/[0-9a-f]{1,16}\Z")]
"""``ID/BIRTH``. The birth is the time of creation with some random bits, so two records under one id stay apart."""

Member: TypeAlias = Annotated[bytes, Meta(min_length=32, max_length=32)]
Members: TypeAlias = Annotated[tuple[Member, ...], Meta(max_length=8)]
Head: TypeAlias = Annotated[bytes, Meta(max_length=HEAD_BYTES_MAX)]

Term: TypeAlias = tuple[Number, Number, Number]
"""Who wrote a line: ``(ballot, 0, 0)`` for a writer that a majority has promised. A provisional writer has no such
promise. Its lines have ``(ballot, seq, its own ballot)``, where the first two are of the last line that had one."""

CREATED: Term = (0, 0, 0)  # of the lines that a record is created with


class Kind(IntEnum):
    """What the body of a line is."""

    ENTRY = 0  # the user's
    PART = 1  # of a large value; left out when a record is read, unless it is asked for
    CONFIG = 2  # an encoded ``Config``
    EMPTY = 3  # written only to commit the lines before it


class Line(Struct, array_like=True, frozen=True, gc=False):
    """One line of a record. Lines are numbered from 1 without holes."""

    term: Term
    kind: Kind
    body: Annotated[bytes, Meta(max_length=LINE_BYTES_MAX)] = b""


class Config(Struct, array_like=True, frozen=True, gc=False):
    """The keepers of a record from line ``seq`` on. While they change, ``joining`` is the next set, and a write needs a
    majority of both sets."""

    keepers: Annotated[tuple[Member, ...], Meta(min_length=1, max_length=8)]
    joining: Members = ()
    seq: Number = 0

    @property
    def members(self) -> tuple[bytes, ...]:
        """All that are asked."""
        return (*dict.fromkeys((*self.keepers, *self.joining)),) if self.joining else self.keepers


class Place(Struct, array_like=True, frozen=True, gc=False):
    """The key and the keepers of a record that does not exist yet. ``is_repeat``: it was sent to a node before."""

    key: str
    keepers: tuple[bytes, ...]
    is_repeat: bool = False


class Header(Struct, array_like=True, frozen=True, gc=False):
    """One copy of a record, without its lines.

    ``seq`` and ``term``: of its last line. ``promised``: the highest ballot that this keeper has seen. ``committed``:
    lines that are known to be final. ``head``: a summary by the last writer; empty while the record is being created.
    ``former``: the keepers before the last change, should that be undone. ``until_ms``: above 0 when the record is
    *sealed*, so no line counts after these; this keeper forgets it at that time of its own clock.
    ``size``: the bytes of the bodies of its lines, also of those that were replaced.
    """

    key: Key
    config: Config
    seq: Number = 0
    term: Term = CREATED
    promised: Number = 0
    committed: Number = 0
    head: Head = b""
    until_ms: Number = 0
    former: Config | None = None
    notes: dict[str, bytes] = {}
    size: Number = 0

    @property
    def id(self) -> str:
        return self.key.partition("/")[0]

    @property
    def is_sealed(self) -> bool:
        return self.until_ms > 0


class Row(Struct, array_like=True, frozen=True, gc=False):
    """A record on disk. ``lines``: all of them while they are few and small, else none."""

    header: Header
    lines: list[Line]


class Watch(IntEnum):
    """When a keeper sends ``Changed`` to the reader, once."""

    NEVER = 0
    COMMIT = 1  # when more is committed, and at each change while a keeper is absent
    CHANGE = 2


class Create(Struct, array_like=True, frozen=True, tag=1, gc=False):
    """Begin a record. ``is_unique``: refuse it if another record has the same id. ``is_repeat``: a majority may
    have taken it before, so refuse it if it may have been removed since."""

    key: Key
    config: Config
    lines: list[Line]
    head: Head
    is_unique: bool = False
    is_repeat: bool = False


class Claim(Struct, array_like=True, frozen=True, tag=2, gc=False):
    """Promise to refuse all writers with a lower ballot."""

    key: Key
    ballot: Number


class Append(Struct, array_like=True, frozen=True, tag=3, gc=False):
    """Add lines of one term behind the line ``after``, which must have ``after_term``. An empty ``head`` keeps it."""

    key: Key
    after: Number
    after_term: Term
    lines: Annotated[list[Line], Meta(min_length=1)]
    head: Head = b""


class Commit(Struct, array_like=True, frozen=True, tag=4, gc=False):
    """A majority holds the line ``seq`` of ``term``. ``keep_ms`` above 0 seals the record, for that long."""

    key: Key
    seq: Number
    term: Term
    keep_ms: Number = 0


class Read(Struct, array_like=True, frozen=True, tag=5, gc=False):
    """The header, and one page of the lines behind ``after`` up to ``last`` (0: the end); -1: the header alone."""

    key: Key
    after: int = -1
    watch: Watch = Watch.NEVER
    with_parts: bool = False
    last: Number = 0


class Find(Struct, array_like=True, frozen=True, tag=6, gc=False):
    """The headers of the records under an id."""

    id: Annotated[str, Meta(pattern=r"^[^/]{1,128}\Z")]


class Fetch(Struct, array_like=True, frozen=True, tag=7, gc=False):
    """Compare your copy with those of ``members``, and get what it lacks. ``is_new``: you are about to be a keeper."""

    key: Key
    members: Members
    is_new: bool = False


class Offer(Struct, array_like=True, frozen=True, tag=8, gc=False):
    """A sealed record that you should keep for ``keep_ms`` more, with the keepers that ``row`` names."""

    row: Row
    keep_ms: Number


class Note(Struct, array_like=True, frozen=True, tag=9, gc=False):
    """Leave a note in the header, unless it has one of that name."""

    key: Key
    name: Annotated[str, Meta(min_length=1, max_length=128)]
    body: bytes


class Changed(Struct, array_like=True, frozen=True, tag=10, gc=False):
    """From a keeper to a reader that watches. ``row``: the whole record, if it is small and was sealed."""

    key: Key
    row: Row | None = None


class Withdraw(Struct, array_like=True, frozen=True, tag=12, gc=False):
    """From the creator of a record that no majority has taken: remove it."""

    key: Key


class Time(Struct, array_like=True, frozen=True, tag=11, gc=False):
    """What does your wall clock show?"""


class Stays(Struct, array_like=True, frozen=True, tag=13, gc=False):
    """From a keeper that is stopping: ``DONE`` unless you are too. Of two that stop at once, at least one learns it."""


class Lacks(Struct, array_like=True, frozen=True, tag=14, gc=False):
    """Which of these sealed records do you lack? ``names``: sorted, as in ``index``. ``is_refill``: the asker does not
    stop, so those that were evicted do not count."""

    names: Annotated[list[Annotated[str, Meta(pattern=r"^t/", max_length=160)]], Meta(min_length=1, max_length=1024)]
    is_refill: bool = False


Question: TypeAlias = (
    Create | Withdraw | Claim | Append | Commit | Read | Find | Fetch | Offer | Note | Changed | Time | Stays | Lacks
)


class Code(IntEnum):
    """What came of a question."""

    DONE = 0
    MISSING = 1  # this keeper never had the record
    GONE = 2  # it may have had the record, and removed it
    BEHIND = 3  # it lacks earlier lines, and is fetching them
    FENCED = 4  # it has promised a higher ballot, or the record is sealed
    UNVERIFIED = 5  # it has not yet compared its copy with the others, so it does not vote
    REFUSED = 6  # writing to its disk fails, or it is stopping; nothing was stored
    LATER = 7  # see ``batcher.LATER``
    OTHER = 8  # it holds another record under the same id
    DAMAGED = 9  # its disk has damaged the line that was asked for, or without a header that too


class Answer(Struct, array_like=True, frozen=True, gc=False):
    """``term``: of the line before ``lines``. ``ms``: how long a sealed record is still kept; for ``Time`` the time.
    For ``Find``: the headers, whether this node stores records of format 2, and its ``RecordStore.heirs``;
    None if it has none and has never kept a record. For ``Lacks``: the positions of the names."""

    code: Code
    header: Header | None = None
    term: Term | None = None
    lines: list[Line] = []
    ms: int = 0
    found: list[Header] = []
    has_old: bool = False
    heirs: Members | None = None
    lacking: list[Number] = []


encode = msgspec.msgpack.Encoder().encode
decode_questions = msgspec.msgpack.Decoder(list[Question]).decode
decode_answers = msgspec.msgpack.Decoder(list[Answer]).decode
decode_headers = msgspec.msgpack.Decoder(list[Header]).decode
decode_config = msgspec.msgpack.Decoder(Config).decode
decode_row = msgspec.msgpack.Decoder(Row).decode
decode_line = msgspec.msgpack.Decoder(Line).decode
