"""All messages on a link between two nodes, with their fields and limits.

MessagePack arrays with a tag in front, decoded into bounded types (``mesh.base.wire``). Signed frames
(``transport.frame``) are the other kind of thing on a link; their first byte tells them apart.

A new message is a class here with a tag of its own, and a method of the component that handles it, which the component
names in ``handles`` (``mesh.base.dispatch``).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, ClassVar, Literal, TypeAlias

import msgspec
from msgspec import Meta

from mesh.transport.base import Lane

KEY = Annotated[bytes, Meta(min_length=32, max_length=32)]
ORIGIN = Annotated[bytes, Meta(min_length=40, max_length=40)]
HASH = Annotated[bytes, Meta(min_length=16, max_length=16)]
SEQ = Annotated[int, Meta(ge=0, lt=1 << 42)]
STREAM = Annotated[str, Meta(min_length=1, max_length=128)]
TEXT_CHARS_MAX = 256
TEXT = Annotated[str, Meta(max_length=TEXT_CHARS_MAX)]
NUMBER = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]

ENTRIES_MAX = 4096  # of one list in one message; longer ones are sent in several
RECORDS_MAX = 128  # of members in one message: each costs a signature check, 50 us
STATEMENTS_MAX = 128  # in one message, for the same reason
BODY_BYTES_MAX = 256 << 10  # an application's value
CHUNK_BYTES_MAX = 256 << 10  # of a snapshot
PARTS_AHEAD = 8  # of a snapshot, sent before the receiver pulls: 2 MiB
FRAGMENT_BYTES = 128 << 10  # of a frame that is relayed
PATTERNS_MAX = 256  # of one node; with more it asks for all topics
REPLICAS_MAX = 64  # keepers of one space: each sends its writes to all the others
PROBE_INTERVAL_MS_MAX = 600_000  # that a peer may ask for
ABOUT_BYTES_MAX = 4096  # what travels beside a body: ``mesh.messaging.content.metadata``
ABOUT = Annotated[bytes, Meta(max_length=ABOUT_BYTES_MAX)]


Purpose: TypeAlias = Literal["upkeep", "message", "write"]


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=False):
    """A part of messages that are lists. It has a tag, and never travels alone."""


class LinkMessage(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=False):
    """Root of all messages. Trailing fields of a newer version are ignored."""

    lane: ClassVar[Lane] = Lane.CONTROL  # the lane of a link that it takes, unless its sender chooses another
    relayed: ClassVar[bool] = False  # whether it may travel encrypted over other members; else between neighbours only
    purpose: ClassVar[Purpose] = "upkeep"  # how the simulator's reports show it


class ApplicationMessage(LinkMessage, frozen=True):
    """Root of the messages that programs send each other."""

    lane = Lane.DIRECT
    relayed = True
    purpose: ClassVar[Purpose] = "message"


# -- membership and failure (swim) ---------------------------------------------------------------------------------


class Rumour(LinkMessage, frozen=True, tag=1):
    """``member`` is suspect or down at ``incarnation``, says ``accuser``. Alive and left are signed records instead.

    ``record``: the member's signed record, where the receiver may not know it (a new neighbour is told everything).
    """

    member: KEY
    incarnation: NUMBER
    down: bool
    accuser: KEY
    cause: TEXT = ""
    record: Annotated[bytes, Meta(max_length=4096)] = b""


class Records(LinkMessage, frozen=True, tag=2):
    """Members' signed records (``mesh.protocol.swim``), each as its member made it.

    ``table``: a new neighbour's hash of all members it knows. Who knows the same ones has nothing to tell it.
    """

    records: Annotated[list[Annotated[bytes, Meta(max_length=4096)]], Meta(max_length=RECORDS_MAX)]
    table: Annotated[bytes, Meta(max_length=16)] = b""


class Probe(LinkMessage, frozen=True, tag=3):
    """Are you there? Answered by ``ProbeAck`` with the same number, at once.

    ``is_spare``: I am watched over another link, so this one needs fewer probes. ``interval_min_ms``: leave at least
    this time between the probes of this link while nothing is wrong.
    """

    number: NUMBER
    is_spare: bool = False
    interval_min_ms: Annotated[int, Meta(ge=0, le=PROBE_INTERVAL_MS_MAX)] = 0


class ProbeAck(LinkMessage, frozen=True, tag=4):
    """I am."""

    number: NUMBER


class ProbeFor(LinkMessage, frozen=True, tag=5):
    """Please probe ``target`` for me and tell me by ``ProbeVerdict`` what you saw."""

    number: NUMBER
    target: KEY


class ProbeVerdict(LinkMessage, frozen=True, tag=6):
    """Answer to ``ProbeFor``: the target answered me, my link to it is closed too, or I cannot say (silence)."""

    number: NUMBER
    target: KEY
    verdict: Annotated[str, Meta(max_length=16)]  # "alive", "closed", "silent", "unlinked"


# -- overlay (hyparview) -------------------------------------------------------------------------------------------


class Contact(Entry, frozen=True, tag=10):
    """A member and where it was last reached."""

    node: KEY
    addresses: Annotated[list[Annotated[str, Meta(max_length=280)]], Meta(max_length=32)]


class Shuffle(LinkMessage, frozen=True, tag=11):
    """Some members I know; answered in kind. ``is_needed``: I find no replacement for this link, so keep it."""

    contacts: Annotated[list[Contact], Meta(max_length=64)]
    answer: bool
    is_needed: bool = False


class Disconnect(LinkMessage, frozen=True, tag=12):
    """I am about to close this link: ``cause`` is "evicted", "left", "replaced" or "banned". ``witness``: with
    an eviction, a member whose link I keep. Return if you cannot dial it."""

    cause: Annotated[str, Meta(max_length=16)]
    witness: KEY | None = None


class Neighbour(LinkMessage, frozen=True, tag=13):
    """Make this link on demand one of the overlay. ``answer``: I have done so."""

    answer: bool


class Release(LinkMessage, frozen=True, tag=14):
    """I do not need this link on demand, and send nothing more: close it, or answer ``Retain``."""


class Retain(LinkMessage, frozen=True, tag=15):
    """I still need this link."""


# -- broadcast and repair (plumtree, antientropy) --------------------------------------------------------------------


class Have(Entry, frozen=True, tag=20):
    """Of this stream's log I hold everything up to ``seq``, whose chain head is ``head``."""

    stream: STREAM
    origin: ORIGIN
    seq: SEQ
    head: HASH


class IHave(LinkMessage, frozen=True, tag=21):
    """What I could send you and did not (lazy push, Plumtree): one entry a log, however many frames."""

    entries: Annotated[list[Have], Meta(max_length=ENTRIES_MAX)]


class Graft(LinkMessage, frozen=True, tag=22):
    """Send me this log from after ``after``, and push its origin's frames to me from now on."""

    stream: STREAM
    origin: ORIGIN
    after: SEQ


class Prune(LinkMessage, frozen=True, tag=23):
    """I get this origin's frames faster elsewhere: tell me of them by ``IHave`` only."""

    origin: ORIGIN


class Listen(LinkMessage, frozen=True, tag=33):
    """Tell me by ``IHave`` what you do not push to me (``on``), or no longer. Off when a link comes up.

    ``of``: only what this member writes; empty: what anybody does.
    """

    on: bool
    of: Annotated[bytes, Meta(max_length=32)] = b""


class Digest(LinkMessage, frozen=True, tag=24):
    """Hash of all logs I hold, their sequences and chain heads. Unequal: answered by ``Vector``."""

    hash: HASH
    ask: bool  # whether an answer is wanted when they are equal too


class Vector(LinkMessage, frozen=True, tag=25):
    """Logs I hold. ``whole``: all of them, so what is not named I lack; else only what changed since the last one."""

    entries: Annotated[list[Have], Meta(max_length=ENTRIES_MAX)]
    whole: bool


class Want(LinkMessage, frozen=True, tag=26):
    """Send me exactly the frames of this log after ``after`` that you hold (or a snapshot, where you cut it)."""

    stream: STREAM
    origin: ORIGIN
    after: SEQ


class SnapshotPart(LinkMessage, frozen=True, tag=27):
    """One part of a stream's signed snapshot; ``mesh.state`` says what is in the whole.

    With ``blocks_of``, the whole is the answer to a ``BlocksWant`` for the snapshot with that signature.
    """

    lane = Lane.SYNC
    purpose = "write"

    stream: STREAM
    transfer: NUMBER
    part: Annotated[int, Meta(ge=0, lt=65536)]
    parts: Annotated[int, Meta(ge=1, le=65536)]
    data: Annotated[bytes, Meta(max_length=CHUNK_BYTES_MAX)]
    blocks_of: Annotated[bytes, Meta(max_length=64)] = b""


class BlocksWant(LinkMessage, frozen=True, tag=39):
    """Send me these blocks of the snapshot with ``signature``, which you have just sent: a bit for each block."""

    stream: STREAM
    signature: Annotated[bytes, Meta(min_length=64, max_length=64)]
    wanted: Annotated[bytes, Meta(max_length=CHUNK_BYTES_MAX)]


class SnapshotPull(LinkMessage, frozen=True, tag=34):
    """Of ``transfer`` I have room for the first ``parts`` parts, in all; the first ``PARTS_AHEAD`` come unasked."""

    transfer: NUMBER
    parts: Annotated[int, Meta(ge=1, le=1 << 17)]


class StateHash(LinkMessage, frozen=True, tag=37):
    """With the logs that ``heads`` stands for, my state of this space has this fingerprint. If yours has another with
    the same logs, answer in kind."""

    lane = Lane.SYNC
    relayed = True

    stream: STREAM
    heads: HASH
    size: NUMBER
    hash: Annotated[bytes, Meta(min_length=32, max_length=32)]
    is_answer: bool


class StateAsk(LinkMessage, frozen=True, tag=38):
    """Your state is to replace mine: send it as a snapshot, if your logs still end at ``heads``."""

    lane = Lane.SYNC
    relayed = True

    stream: STREAM
    heads: HASH


ABSENT = Annotated[list[tuple[KEY, bool, NUMBER]], Meta(max_length=ENTRIES_MAX)]  # node, has a disk, seconds away
KEYS = Annotated[list[KEY], Meta(max_length=ENTRIES_MAX)]


class Durable(LinkMessage, frozen=True, tag=28):
    """Logs as far as my disk has them, for confirmation and the stable cut.

    ``number`` answers ``ConfirmAsk`` of that number; 0 answers ``DurableAsk``. These three also travel sealed, through
    others, between members that have no link (``Relayed``). ``absent``: members that are away. First those that count
    for me and that I know from my disk alone, so that I cannot have told of them otherwise: the receiver has to wait
    for them too. Then some that it knows, perhaps not for how long they have been away.
    ``non_voters``: those of them with ``keeper=False``.
    """

    relayed = True

    number: NUMBER
    entries: Annotated[list[Have], Meta(max_length=ENTRIES_MAX)]
    absent: ABSENT = []
    non_voters: KEYS = []


class ConfirmAsk(LinkMessage, frozen=True, tag=29):
    """Tell me by ``Durable`` once your disk has ``origin`` up to ``seq``."""

    relayed = True

    number: NUMBER
    stream: STREAM
    origin: ORIGIN
    seq: SEQ


class DurableAsk(LinkMessage, frozen=True, tag=32):
    """I want to fold these logs, and my disk has them so far. Tell me by ``Durable`` how far yours has them."""

    relayed = True

    entries: Annotated[list[Have], Meta(max_length=ENTRIES_MAX)]
    absent: ABSENT = []
    non_voters: KEYS = []


class Evidence(LinkMessage, frozen=True, tag=30):
    """Proof that ``origin`` equivocated: two authentic frames of its log over one sequence."""

    one: Annotated[bytes, Meta(max_length=1 << 19)]
    other: Annotated[bytes, Meta(max_length=1 << 19)]


class Gone(LinkMessage, frozen=True, tag=31):
    """What you asked for of this log begins, here, after ``seq``: the window of recent frames has moved on.

    Sent on the SYNC lane before the frames that are left. Believed only from whom was asked.
    """

    lane = Lane.SYNC

    stream: STREAM
    origin: ORIGIN
    seq: SEQ


class Had(Entry, frozen=True, tag=35):
    """Of this topic log I held everything up to ``seq`` already ``ago`` milliseconds before I said so."""

    origin: ORIGIN
    seq: SEQ
    ago: NUMBER


class Past(LinkMessage, frozen=True, tag=36):
    """Topic logs as I held them of late, for a neighbour that just joined; of one log the newest comes first.

    ``evicted``: the ends of logs that I no longer serve, for any neighbour.
    """

    entries: Annotated[list[Had], Meta(max_length=ENTRIES_MAX)]
    evicted: Annotated[list[Had], Meta(max_length=ENTRIES_MAX)] = []


# -- direct messages -----------------------------------------------------------------------------------------------


class Send(ApplicationMessage, frozen=True, tag=40):
    """An application's message; handled at most once, not answered. ``body`` is MessagePack, ``about`` what travels
    beside it."""

    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
    about: ABOUT = b""


class NumberedSend(Send, frozen=True, tag=55):
    """The ``seq``-th ``Send`` of a ``series``, from 0. They may take different paths, and are handled in order.
    ``ahead_ms``: how long the messages that are under way before it may take."""

    series: NUMBER = 0
    seq: NUMBER = 0
    ahead_ms: NUMBER = 0


class Request(ApplicationMessage, frozen=True, tag=41):
    """A question to the handler ``name``; "": a message for the message handler, to be acknowledged with None.
    ``budget_ms``: how long the asker still waits when this leaves it. ``items``: not 0, its body is a stream, which the
    asker opens under that number (``StreamOpen`` without a name)."""

    number: NUMBER
    name: TEXT
    budget_ms: NUMBER
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
    about: ABOUT = b""
    items: NUMBER = 0


class Reply(ApplicationMessage, frozen=True, tag=42):
    """Answer to ``Request``: ``error`` is empty, or the error's kind; then ``body`` is its text as MessagePack."""

    number: NUMBER
    error: TEXT
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]


class Abandon(ApplicationMessage, frozen=True, tag=43):
    """I no longer wait for ``number``: cancel its handler."""

    lane = Lane.CONTROL

    number: NUMBER


class StreamOpen(ApplicationMessage, frozen=True, tag=44):
    """A question to the handler ``name`` that has many answers, of which ``credit`` bytes may be sent at first.
    ``items`` as in ``Request``. Without a name: send me the ``items`` that are the body of your question."""

    number: NUMBER
    name: TEXT
    credit: NUMBER
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
    about: ABOUT = b""
    items: NUMBER = 0


class StreamItem(ApplicationMessage, frozen=True, tag=45):
    """One answer to ``StreamOpen``, the ``seq``-th. 0: none, I am still at it."""

    number: NUMBER
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
    seq: NUMBER = 0


class StreamGrant(ApplicationMessage, frozen=True, tag=46):
    """In all, you may begin items while fewer than ``total`` bytes of them were sent. I have the first ``have``."""

    purpose = "upkeep"

    number: NUMBER
    total: NUMBER
    have: NUMBER = 0


class StreamEnd(ApplicationMessage, frozen=True, tag=47):
    """No more answers, there were ``count``; ``error`` and ``body`` as in ``Reply``."""

    number: NUMBER
    error: TEXT
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
    count: NUMBER = 0


class StreamStop(ApplicationMessage, frozen=True, tag=48):
    """I want no more of it: close its generator."""

    number: NUMBER


class Post(ApplicationMessage, frozen=True, tag=49):
    """A durable message: (sender, ``life``, ``number``) names it for ever. Acknowledged by ``Receipt`` once handled.

    ``run`` counts the sender's attempts: after a letter that was refused, others of the same attempt are not taken.
    """

    life: Annotated[bytes, Meta(min_length=8, max_length=8)]
    number: NUMBER
    run: NUMBER
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]
    about: ABOUT = b""


class Receipt(ApplicationMessage, frozen=True, tag=50):
    """Letters of ``life`` up to ``number`` are handled, and my disk knows. Or, with an ``error``: this one was not."""

    life: Annotated[bytes, Meta(min_length=8, max_length=8)]
    number: NUMBER
    run: NUMBER
    error: TEXT
    words: TEXT


class Relayed(LinkMessage, frozen=True, tag=51):
    """A sealed message for ``to``, handed from neighbour to neighbour at most ``hops`` times more.

    ``box``: nonce (24 bytes) and XChaCha20-Poly1305 of the encoded message; (sender, number) tells repeats. The rest is
    for those on the way: before what it goes, behind what, and how long it may wait with each of them (0: for ever).
    ``flood``: it goes to all neighbours, since no path to ``to`` was known, or the known one has failed.
    ``run``: an incarnation of ``to``, which ignores the message if it has restarted since (0: any).
    """

    lane = Lane.DIRECT
    purpose = "message"

    to: KEY
    sender: KEY
    number: NUMBER
    hops: Annotated[int, Meta(ge=1, le=16)]
    box: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX + 1024)]
    urgent: bool = False
    low: bool = False
    ttl_ms: NUMBER = 0
    flood: bool = False
    run: NUMBER = 0


class ArrivalsAsk(ApplicationMessage, frozen=True, tag=53):
    """Which of my ``Relayed`` with these numbers have you received? I wait for your replies to ``awaited``, and work
    on your requests ``served``: end those that you do not know."""

    purpose = "upkeep"

    numbers: Annotated[list[NUMBER], Meta(max_length=ENTRIES_MAX)]
    awaited: Annotated[list[NUMBER], Meta(max_length=ENTRIES_MAX)]
    served: Annotated[list[NUMBER], Meta(max_length=ENTRIES_MAX)]


class Arrivals(ApplicationMessage, frozen=True, tag=54):
    """Answer to ``ArrivalsAsk``. ``missing``: they did not arrive in the last ``memory_ms`` of my ``run``."""

    purpose = "upkeep"

    arrived: Annotated[list[NUMBER], Meta(max_length=ENTRIES_MAX)]
    missing: Annotated[list[NUMBER], Meta(max_length=ENTRIES_MAX)]
    memory_ms: NUMBER
    run: NUMBER


class Note(ApplicationMessage, frozen=True, tag=52):
    """For the extension that listens to ``name``; handled at most once, without a task, and not answered."""

    name: TEXT
    body: Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]


# -- meshes by invitation --------------------------------------------------------------------------------------------


class Statements(LinkMessage, frozen=True, tag=70):
    """Signed statements (``mesh.trust``), none before one that it depends on. ``now_ms``: the sender's clock."""

    statements: Annotated[list[Annotated[bytes, Meta(max_length=BODY_BYTES_MAX)]], Meta(max_length=STATEMENTS_MAX)]
    now_ms: NUMBER


# -- streams that only some members receive --------------------------------------------------------------------------


class Fragment(LinkMessage, frozen=True, tag=80):
    """One of the ``parts`` of a frame or message that would go over a link, if I had one to you."""

    lane = Lane.SYNC
    relayed = True
    purpose = "write"

    number: NUMBER
    part: NUMBER
    parts: Annotated[int, Meta(ge=1, le=16)]
    data: Annotated[bytes, Meta(min_length=1, max_length=FRAGMENT_BYTES)]


class Compare(LinkMessage, frozen=True, tag=81):
    """Tell me by ``Holds`` what you have of this partial space. ``digest``: of my positions. ``is_mutual``: if yours
    differ, ask me too. ``replicas``: if not 0, the space has that many keepers, and you should be one.
    ``is_leaving``: I wait until your disk has what I have."""

    relayed = True

    stream: STREAM
    number: NUMBER
    digest: HASH
    is_mutual: bool
    replicas: Annotated[int, Meta(ge=0, le=REPLICAS_MAX)]
    is_leaving: bool = True  # a sender that does not say must not be kept waiting


class Position(Entry, frozen=True, tag=82):
    """I hold this log up to ``seq``, whose chain head is ``head``. My disk has it up to ``saved``."""

    origin: ORIGIN
    seq: SEQ
    head: HASH
    saved: SEQ


class Holds(LinkMessage, frozen=True, tag=83):
    """Answer to ``Compare``: my positions are the same, or these are some of their ``total``."""

    relayed = True

    stream: STREAM
    number: NUMBER
    is_keeper: bool
    is_complete: bool
    is_same: bool
    total: NUMBER
    positions: Annotated[list[Position], Meta(max_length=ENTRIES_MAX)]


class TopicOffer(LinkMessage, frozen=True, tag=84):
    """My topic log has direct frames up to ``seq``. ``clock``: my monotonic time in ns. Answered by ``TopicFetch``."""

    lane = Lane.BROADCAST
    relayed = True

    origin: ORIGIN
    seq: SEQ
    clock: NUMBER


class TopicFetch(LinkMessage, frozen=True, tag=85):
    """I have your topic log up to ``after``, and subscribe to these patterns since these times of your clock.
    ``offered``: the ``seq`` of your last offer; 0: send me one."""

    relayed = True

    origin: ORIGIN
    after: SEQ
    offered: SEQ
    patterns: Annotated[list[tuple[TEXT, NUMBER]], Meta(max_length=PATTERNS_MAX)]


class TopicResume(LinkMessage, frozen=True, tag=86):
    """Between ``after`` and ``skip`` nothing is for you. From there to ``lost`` I no longer have the messages. If
    ``more_after`` is not 0, fetch again when you have the log up to there."""

    relayed = True

    origin: ORIGIN
    after: SEQ
    skip: SEQ
    lost: SEQ
    more_after: SEQ


# -- what a newer version may say ------------------------------------------------------------------------------------


class UnknownKind(LinkMessage, frozen=True, tag=60):
    """You sent a message of a kind that I do not know. It was not handled; the link goes on."""

    kind: NUMBER


def kinds(root: type[LinkMessage] = LinkMessage) -> Iterator[type[LinkMessage]]:
    """Every class of messages, by its definition above."""
    for each in root.__subclasses__():
        if each.__struct_config__.tag is not None:
            yield each
        yield from kinds(each)
