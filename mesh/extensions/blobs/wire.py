"""The wire and disk format of blobs. A blob is stored as a record: a header, and a log with its parts as entries.

Bodies stay as the writer encoded them: a keeper hashes and stores them, and only a reader decodes them.

Fields are positional, so those that blobs leave empty keep their places. Wall times are by the sender's clock, which it
sends as ``now_ms``; see ``log.local_until``.
"""

from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta, Struct

COPIES = 3

Epoch = tuple[int, str]  # compared as a pair: a number, and the id of the node that writes in it
UNOWNED: Epoch = (0, "")

Word: TypeAlias = Annotated[str, Meta(min_length=1, max_length=128)]
Number: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 53)]
Body: TypeAlias = Annotated[bytes, Meta(max_length=256 << 10)]
Chain: TypeAlias = Annotated[bytes, Meta(max_length=16)]


class Rest(Struct, array_like=True, frozen=True, gc=False):
    """A summary of the tokens that a keeper has of a blob, but that its header does not list (``token_rows.py``).

    ``live`` groups the live puts by the bit length of their ``keep_ms``, which bounds its size. It has their number
    and the longest ``keep_ms`` that the group has had. ``count`` includes the deleted puts.
    """

    live: dict[Annotated[int, Meta(ge=0, le=53)], tuple[Number, Number]] = {}
    count: Number = 0
    digest: Number = 0


class Header(Struct, array_like=True, gc=False):
    """A record without its entries.

    ``epoch`` identifies the owner, and ``last`` is the epoch of the last entry. ``chain`` is a hash of all entries, so
    equal chains mean equal logs. ``closed_ms`` is the wall time of closing, or 0 while the record is open. ``until_ms``
    is when a closed record expires. ``size`` is the bytes of its entries. ``notes`` is empty.

    The ``epoch`` of a blob is that of its latest put. An open record with ``until_ms`` is a deleted blob's tombstone.
    """

    kind: Word
    id: Word
    copies: Number
    epoch: Epoch = UNOWNED
    last: Epoch = UNOWNED
    seq: Number = 0
    chain: Chain = b""
    head: dict[str, Any] = {}
    closed_ms: Number = 0
    until_ms: Number = 0
    size: Number = 0
    notes: dict[str, tuple[Number, Body]] = {}
    rest: Rest | None = None


class Line(Struct, array_like=True, frozen=True, gc=False):
    """A log entry, and the chain hash up to it."""

    epoch: Epoch
    body: Body
    chain: Chain


class Row(Struct, array_like=True, frozen=True, gc=False):
    """A record on disk. ``lines``: all of its entries if they are small, else none."""

    header: Header
    lines: list[Line]


class Create(Struct, array_like=True, frozen=True, tag=1, gc=False):
    """Begin a record, unless it exists. ``size``: the bytes that a blob will take, which the keeper reserves."""

    kind: Word
    id: Word
    copies: Number
    body: Body
    head: dict[str, Any]
    size: Number = 0


class Append(Struct, array_like=True, frozen=True, tag=3, gc=False):
    """Append entries after ``after``, where the chain was ``chain`` (empty if the writer does not know it).

    ``closed_ms`` above 0 closes the record. ``is_first`` is unused.
    """

    id: Word
    epoch: Epoch
    after: Number
    chain: Chain
    bodies: list[Body]
    head: dict[str, Any]
    closed_ms: Number
    until_ms: Number
    is_first: bool = False


class Read(Struct, array_like=True, frozen=True, tag=5, gc=False):
    """Read the record with its entries after ``after``, or without entries if that is -1.

    ``watch`` is unused. ``is_single`` limits the answer to one entry. The header lists what is known of ``tokens``,
    and with ``tokens_after`` the next page of live puts.
    """

    id: Word
    after: int
    watch: bool = False
    is_single: bool = False
    tokens: Annotated[list[Word], Meta(max_length=1000)] = []
    tokens_after: Annotated[str, Meta(max_length=128)] | None = None


class Extend(Struct, array_like=True, frozen=True, tag=7, gc=False):
    """Part of another member's copy: ``lines`` follow on ``after``, where the chain was ``chain``. ``header`` is that
    of the whole copy."""

    header: Header
    after: Number
    chain: Chain
    lines: list[Line]
    now_ms: Number = 0


class Version(Struct, array_like=True, frozen=True, gc=False):
    """A summary of a copy, by which two keepers compare theirs. ``puts`` is ``log.digest``."""

    id: Word
    closed_ms: Number
    last: Epoch
    seq: Number
    chain: Chain
    epoch: Epoch
    puts: Number
    until_ms: Number
    size: Number = 0


class Offer(Struct, array_like=True, frozen=True, tag=8, gc=False):
    """Copies that the sender has. With ``is_hand_over``, the sender is stopping and these may be the last copies.

    The answer lists indexes into ``versions``. ``wanted`` are the copies to send. ``expected`` are missing but not
    wanted now, because another member is sending them or there is no free space. The latter are also in ``refused``.
    """

    versions: list[Version]
    now_ms: Number = 0
    is_hand_over: bool = False


KeeperRequest: TypeAlias = Create | Append | Read | Extend | Offer

DONE, MISSING, FENCED, BEHIND, CLOSED, DIFFERS, FULL = range(7)  # 7 is ``batcher.LATER``


class Answer(Struct, array_like=True, frozen=True, gc=False):
    """The result of a request, and the chain of the log at the entry that it concerns.

    The record is included if it was requested, or if it differs from what the sender assumed. ``more`` means that
    further entries follow. ``is_damaged`` means that the keeper's copy of a blob cannot be read in full.
    """

    code: int
    chain: Chain = b""
    header: Header | None = None
    lines: list[Line] = []
    more: bool = False
    wanted: list[int] = []
    expected: list[int] = []
    refused: list[int] = []
    is_damaged: bool = False
    now_ms: Number = 0


encode = msgspec.msgpack.Encoder().encode
decode_requests = msgspec.msgpack.Decoder(list[KeeperRequest]).decode
decode_answers = msgspec.msgpack.Decoder(list[Answer]).decode
decode_headers = msgspec.msgpack.Decoder(list[Header]).decode
decode_row = msgspec.msgpack.Decoder(Row).decode
decode_line = msgspec.msgpack.Decoder(Line).decode
