"""The messages to the keepers of a record and their answers, and the format of a record on disk.

Bodies and heads are opaque bytes: a keeper stores them, and a reader decodes them. ``labels`` has the one exception.

All structures are encoded as arrays. So the tags and the order of the fields are fixed, and their names are not.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, Struct

PAGE_BYTES_MAX = 168 << 10  # size of the lines in one message
LINE_BYTES_MAX = 160 << 10
LINE_OVERHEAD_BYTES = 48  # at most, of an encoded line beside its body
HEAD_BYTES_MAX = 32 << 10
NOTES_BYTES_MAX = 16 << 10  # total size of a record's notes

Number: TypeAlias = Annotated[int, Meta(ge=0)]
Key: TypeAlias = Annotated[str, Meta(pattern=r"^[^/]{1,128}/[0-9a-f]{1,16}\Z")]
"""``ID/STAMP``. The stamp is ``milliseconds << 16 | random bits`` in hex, so two records under one id stay apart."""

Member: TypeAlias = Annotated[bytes, Meta(min_length=32, max_length=32)]
Members: TypeAlias = Annotated[tuple[Member, ...], Meta(max_length=8)]
Fingerprints: TypeAlias = Annotated[bytes, Meta(max_length=16 << 10)]  # see ``fingerprints``
Head: TypeAlias = Annotated[bytes, Meta(max_length=HEAD_BYTES_MAX)]


def id_of(key: str) -> str:
    return key.partition("/")[0]


class Term(NamedTuple):
    """Identifies the writer of a line.

    A regular writer has only the ``ballot`` that a majority has promised. For a provisional writer, ``ballot`` and
    ``fork_seq`` are those of the last regular line before its own, and ``fork_ballot`` is the ballot that it chose.
    """

    ballot: Number
    fork_seq: Number
    fork_ballot: Number

    @property
    def is_provisional(self) -> bool:
        return self.fork_ballot > 0


def regular_term(ballot: int) -> Term:
    return Term(ballot, fork_seq=0, fork_ballot=0)


CREATED = regular_term(0)  # the term of the lines that a record is created with


class Kind(IntEnum):
    """What the body of a line is."""

    ENTRY = 0  # an entry of the task's journal
    PART = 1  # a part of a large value; left out when a record is read, unless it is asked for
    CONFIG = 2  # an encoded ``Config``
    EMPTY = 3  # written only to commit the lines before it


class Line(Struct, array_like=True, frozen=True, gc=False):
    """One line of a record. Lines are numbered from 1 without holes."""

    term: Term
    kind: Kind
    body: Annotated[bytes, Meta(max_length=LINE_BYTES_MAX)] = b""


class Config(Struct, array_like=True, frozen=True, gc=False):
    """The keepers of a record from line ``seq`` on. While they change, ``joining`` is the next set, and a write needs a
    majority of both sets.

    ``stand_ins`` receive all lines and have no vote. They let a task continue provisionally while no keeper is present.
    """

    keepers: Annotated[tuple[Member, ...], Meta(min_length=1, max_length=8)]
    joining: Members = ()
    seq: Number = 0
    stand_ins: Members = ()

    @property
    def members(self) -> tuple[bytes, ...]:
        """All that should have a copy: the voters, and then the stand-ins."""
        return self.voters + self.stand_ins

    @property
    def voters(self) -> tuple[bytes, ...]:
        """The keepers of both sets, each once."""
        if not self.joining:
            return self.keepers
        return tuple(dict.fromkeys(self.keepers + self.joining))


class Place(Struct, array_like=True, frozen=True, gc=False):
    """The key and the keepers of a record that does not exist yet."""

    key: str
    keepers: tuple[bytes, ...]
    is_repeat: bool = False  # a node was asked to create it before, and may have done so


class Header(Struct, array_like=True, frozen=True, gc=False):
    """One copy of a record, without its lines."""

    key: Key
    config: Config  # the newest in the log, committed or not
    seq: Number = 0  # of the last line
    term: Term = CREATED  # of the last line
    promised: Number = 0  # this keeper refuses regular writers with a lower ballot
    committed: Number = 0  # the lines up to here are known to be final
    head: Head = b""  # a summary by the last writer; empty while the record is being created
    until_ms: Number = 0  # 0 while it is open; once it is sealed, when this keeper forgets it, by its own clock
    former: Config | None = None  # the keepers before the last change, in case its line is replaced
    notes: dict[str, bytes] = {}  # see ``Records.note``
    size: Number = 0  # the bytes of the bodies of its lines, also of those that were replaced
    kept_since_ms: int = 0  # what that clock showed when ``until_ms`` was computed; 0 in format 3
    is_restored: bool = False  # see ``restored``

    @property
    def id(self) -> str:
        return id_of(self.key)

    @property
    def is_sealed(self) -> bool:
        return self.until_ms > 0

    @property
    def is_config_committed(self) -> bool:
        """Whether the last change of keepers is known to be final."""
        return self.committed >= self.config.seq

    @property
    def is_contested(self) -> bool:
        """Whether this keeper has promised a ballot of which it has no line."""
        return self.promised > self.term.ballot


class Row(Struct, array_like=True, frozen=True, gc=False):
    """A record on disk. It has all its ``lines`` while they are few and small, and otherwise none."""

    header: Header
    lines: list[Line]


class Watch(IntEnum):
    """When a keeper sends ``Changed`` to the reader, once."""

    NEVER = 0
    COMMIT = 1  # when more is committed, and at each change while a keeper is absent
    CHANGE = 2


class Create(Struct, array_like=True, frozen=True, tag=1, gc=False):
    """Store the first lines of a new record."""

    key: Key
    config: Config
    lines: list[Line]
    head: Head
    is_unique: bool = False  # refuse it if another record has the same id
    is_repeat: bool = False  # a majority may have stored it before, so refuse it if it may have been removed since
    is_search: bool = False  # no ``Find`` came first, so refuse it unless one would show that the id is unused
    is_seconded: bool = False  # another of its three keepers has stored it, so this copy wins the id


class Claim(Struct, array_like=True, frozen=True, tag=2, gc=False):
    """Promise to refuse all writers with a lower ballot. This is the prepare message of Paxos."""

    key: Key
    ballot: Number


class Append(Struct, array_like=True, frozen=True, tag=3, gc=False):
    """Add lines of one term after the line ``after``, which must have ``after_term``."""

    key: Key
    after: Number
    after_term: Term
    lines: Annotated[list[Line], Meta(min_length=1)]
    head: Head = b""  # if empty, the head stays as it is


class Commit(Struct, array_like=True, frozen=True, tag=4, gc=False):
    """A majority holds the line ``seq`` of ``term``. ``keep_ms`` above 0 seals the record, for that long."""

    key: Key
    seq: Number
    term: Term
    keep_ms: Number = 0


class Read(Struct, array_like=True, frozen=True, tag=5, gc=False):
    """Return the header, and one page of the lines after ``after`` up to ``last``."""

    key: Key
    after: int = -1  # -1 asks for the header alone
    watch: Watch = Watch.NEVER
    with_parts: bool = False
    last: Number = 0  # 0 means the end


class Find(Struct, array_like=True, frozen=True, tag=6, gc=False):
    """Return the headers of the records under an id."""

    id: Annotated[str, Meta(pattern=r"^[^/]{1,128}\Z")]


FIND_NOTHING = Find("-")  # for the fields of the answer that describe the node itself


class Fetch(Struct, array_like=True, frozen=True, tag=7, gc=False):
    """Compare your copy with those of ``members``, and get what it lacks."""

    key: Key
    members: Members
    is_new: bool = False  # the receiver is about to become a keeper


class Offer(Struct, array_like=True, frozen=True, tag=8, gc=False):
    """Keep this sealed record for ``keep_ms`` more, with the keepers that ``row`` names."""

    row: Row
    keep_ms: Number


class Note(Struct, array_like=True, frozen=True, tag=9, gc=False):
    """Leave a note in the header, unless it has one of that name."""

    key: Key
    name: Annotated[str, Meta(min_length=1, max_length=128)]
    body: bytes


class Changed(Struct, array_like=True, frozen=True, tag=10, gc=False):
    """A keeper notifies a reader that watches. ``row`` is the whole record, if it is small and was sealed."""

    key: Key
    row: Row | None = None


class Withdraw(Struct, array_like=True, frozen=True, tag=12, gc=False):
    """Remove this record. Its creator sends this when no majority has stored it."""

    key: Key
    unless_claimed: bool = False  # repair may have given it a majority since, and its task may run


class Time(Struct, array_like=True, frozen=True, tag=11, gc=False):
    """Return the time of your wall clock."""


class Stays(Struct, array_like=True, frozen=True, tag=13, gc=False):
    """Return ``DONE`` unless you are stopping. A keeper asks this before it leaves sealed records to the others."""


class Lacks(Struct, array_like=True, frozen=True, tag=14, gc=False):
    """Return which of these sealed records you lack. The ``names`` are those of ``index``, and are sorted."""

    names: Annotated[list[Annotated[str, Meta(pattern=r"^t/", max_length=160)]], Meta(min_length=1, max_length=1024)]
    is_refill: bool = False  # the asker is not stopping, so records that were evicted do not count


class Survey(Struct, array_like=True, frozen=True, tag=15, gc=False):
    """Return how your copies differ from the fingerprints. A result is a position in ``Answer.tails``, or negative."""

    marks: Fingerprints


class Tail(Struct, array_like=True, frozen=True, gc=False):
    """The difference between a copy and the fingerprinted one. Many records share the same ``Tail``."""

    lines: tuple[Line, ...]
    promised: Number  # 0 unless it is above the ballot of the last line
    uncommitted: Number  # how many of its last lines


class Phase(IntEnum):
    """The request that a ``Many`` stands for."""

    PREPARE = 0  # a ``Fetch`` for a new keeper
    CLAIM = 1
    APPEND = 2
    COMMIT = 3


class Many(Struct, array_like=True, frozen=True, tag=16, gc=False):
    """One step of a keeper change, for each copy that matches a fingerprint. A result is a ``Code``, or negative."""

    phase: Phase
    config: Config  # of the records after this step
    ballot: Number = 0
    marks: Fingerprints = b""

    @property
    def line(self) -> Line:
        """What ``Phase.APPEND`` adds."""
        return Line(regular_term(self.ballot), Kind.CONFIG, encode(self.config))


class Resume(Struct, array_like=True, frozen=True, tag=17, gc=False):
    """Treat your restored copy like any other. A person has decided that its task continues."""

    key: Key


# The results for a copy that does not match its fingerprint.
DIFFERENT = -1  # it is missing, or has other entries
OUT_OF_STEP = -2  # it seems to differ only in changes of keepers

Notice: TypeAlias = Append | Commit | Changed
"""The requests that can be sent without a reply. They may then be lost or overtaken."""

KeeperRequest: TypeAlias = (
    Create
    | Withdraw
    | Claim
    | Append
    | Commit
    | Read
    | Find
    | Fetch
    | Offer
    | Note
    | Changed
    | Time
    | Stays
    | Lacks
    | Survey
    | Many
    | Resume
)


def needs_answers(requests: Sequence[KeeperRequest]) -> bool:
    """Whether a caller may be waiting for the answer to one of these requests."""
    committed: dict[tuple[str, Term], int] = {}
    for request in reversed(requests):
        if isinstance(request, Commit):
            committed.setdefault((request.key, request.term), request.seq)
        elif isinstance(request, Append):
            # A writer commits only after a majority has answered, and ignores the remaining keeper.
            if request.after >= committed.get((request.key, request.lines[0].term), 0):
                return True
        elif not isinstance(request, Changed):
            return True
    return False


class Code(IntEnum):
    """The outcome of a request."""

    DONE = 0
    MISSING = 1  # this keeper never had the record
    GONE = 2  # it may have had the record, and removed it
    BEHIND = 3  # it lacks earlier lines, and is fetching them
    FENCED = 4  # it has promised a higher ballot, or the record is sealed
    UNVERIFIED = 5  # it has not yet compared its copy with the others, so it does not vote
    REFUSED = 6  # writing to its disk fails, or it is stopping; nothing was stored
    LATER = 7  # see ``batcher.LATER``
    OTHER = 8  # it holds another record under the same id
    DAMAGED = 9  # its disk has damaged the line that was asked for, or the header if the answer has none


class Answer(Struct, array_like=True, frozen=True, gc=False):
    """The answer to any request. Each kind of request uses only some of the fields.

    They are tuples, since an empty one costs no allocation.
    """

    code: Code
    header: Header | None = None
    term: Term | None = None  # for ``Read``: that of the line ``after``; None if the copy has no such line
    lines: tuple[Line, ...] = ()
    ms: int = 0  # for ``Read``: how long a sealed record is still kept; for ``Time``: the time
    found: tuple[Header, ...] = ()  # for ``Find``
    has_old: bool = False  # for ``Find``: whether this node stores records of format 2
    successors: Members | None = None  # for ``Find``: see ``Keeper.successors``
    lacking: tuple[Number, ...] = ()  # for ``Lacks``: positions in its names
    results: tuple[int, ...] = ()  # for ``Survey`` and ``Many``: one for each fingerprint
    tails: tuple[Tail, ...] = ()
    shares_all: bool | None = None  # for ``FIND_NOTHING``: this node and the asker are the keepers of all its records
    survives: Member | None = None  # for ``FIND_NOTHING``: the member without which it decides; see ``survivor``


encode = msgspec.msgpack.Encoder().encode
decode_requests = msgspec.msgpack.Decoder(list[KeeperRequest]).decode
decode_notices = msgspec.msgpack.Decoder(list[Notice]).decode
decode_answers = msgspec.msgpack.Decoder(list[Answer]).decode
decode_headers = msgspec.msgpack.Decoder(list[Header]).decode
decode_config = msgspec.msgpack.Decoder(Config).decode
decode_row = msgspec.msgpack.Decoder(Row).decode
decode_line = msgspec.msgpack.Decoder(Line).decode
