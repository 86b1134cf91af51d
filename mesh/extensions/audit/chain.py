"""The entries of an audit log, their hash chain, and its verification.

The hash of an entry covers the hash before it and the digest of its content. So digests alone prove that one head
continues another. Signatures name no mesh, so that they stay valid when its secret changes.
"""

import json
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta, Struct

from gossamer.transport.identity import Identity, NodeId, Suite, verify

Fields: TypeAlias = dict[str, str | int]
Number: TypeAlias = Annotated[int, Meta(ge=0, lt=1 << 46)]
Hash: TypeAlias = Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
Signature: TypeAlias = Annotated[str, Meta(pattern=r"^([0-9a-f]{128})?\Z")]

BEGINNING = "0" * 64
# Domain separation: the signature of a batch must not pass for that of the log's head.
BATCH = b"audit-batch"
HEAD = b"audit-head"

_canonical = msgspec.json.Encoder(order="sorted").encode


class AuditEntry(Struct, omit_defaults=True, forbid_unknown_fields=True):
    """Entries are numbered from 1. The last one of each batch has a ``signature``."""

    seq: Number
    at_ms: Number
    event: str
    fields: Fields
    previous: Hash
    hash: Hash = BEGINNING
    signature: Signature = ""

    @property
    def digest(self) -> bytes:
        return sha256(_canonical((self.seq, self.at_ms, self.event, self.fields))).digest()


class Head(Struct, frozen=True, forbid_unknown_fields=True):
    """The signed claim of ``node`` that its log has the entries ``first`` to ``last``, and ends in ``hash``."""

    node: Annotated[str, Meta(pattern=r"^[a-z2-7]{51}[aq]\Z")]
    first: Number
    last: Number
    hash: Hash
    signature: Signature

    @classmethod
    def sign(cls, identity: Identity, first: int, last: int, hash: str) -> Head:
        return cls(str(identity.id), first, last, hash, identity.sign(HEAD, b"", _canonical((first, last, hash))).hex())

    def is_authentic(self, suite: Suite) -> bool:
        return _is_signed(suite, self.node, HEAD, _canonical((self.first, self.last, self.hash)), self.signature)


encode = msgspec.json.Encoder().encode
_decode_entry = msgspec.json.Decoder(AuditEntry).decode


def _require_unique(pairs: list[tuple[str, object]]) -> None:
    if len(dict(pairs)) < len(pairs):
        raise ValueError("malformed audit entry: duplicate JSON key")


def read_entry(line: bytes | str) -> AuditEntry | None:
    """Parse ``line``, or return None if it is not a valid entry."""
    try:
        json.loads(line, object_pairs_hook=_require_unique)  # a reader would see the first value, and this the last
        return _decode_entry(line)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None


def extend(hash: str, digests: Iterable[bytes]) -> str:
    """The hash of a log that ended in ``hash``, after entries with these digests."""
    for digest in digests:
        hash = sha256(bytes.fromhex(hash) + digest).hexdigest()
    return hash


def sign_batch(identity: Identity, head: Head, events: Iterable[tuple[int, str, Fields]]) -> list[AuditEntry]:
    """The entries that follow ``head``. ``events``: the time, the name and the fields of at least one."""
    entries = []
    hash = head.hash
    for seq, event in enumerate(events, head.last + 1):
        entries.append(entry := AuditEntry(seq, *event, hash))
        entry.hash = hash = extend(hash, [entry.digest])
    entries[-1].signature = identity.sign(BATCH, b"", hash.encode()).hex()
    return entries


def problems(
    suite: Suite, head: Head, entries: Iterable[AuditEntry | None], witnessed: Iterable[tuple[str, Head]] = ()
) -> Iterator[str]:
    """What is wrong with a log. ``witnessed``: earlier heads of it, each with the name of the member that holds it."""
    if not head.is_authentic(suite):
        yield "the head of the log has no valid signature"
    held: dict[int, list[tuple[str, str]]] = {}
    for name, each in witnessed:
        if each.node == head.node and each.is_authentic(suite):
            held.setdefault(each.last, []).append((name, each.hash))
            if each.last > head.last:
                yield f"the log was shortened: it ends at entry {head.last}, and {name} has seen entry {each.last}"
    expected = unsigned = head.first
    hash = None  # of the entry before, if that could be read
    for entry in entries:
        if entry is None or entry.hash != extend(entry.previous, [entry.digest]):
            yield f"entry {expected} was altered"
            expected += 1
            hash = None
            continue
        if not expected <= entry.seq <= head.last:
            yield f"entry {entry.seq} is out of place"
            continue
        if entry.seq > expected:
            yield f"the log lacks {_span(expected, entry.seq - 1)}"
        elif hash not in (None, entry.previous):
            yield f"entry {entry.seq} does not continue entry {entry.seq - 1}: one of them was replaced"
        if entry.signature:
            if not _is_signed(suite, head.node, BATCH, entry.hash.encode(), entry.signature):
                yield f"the signature of {_span(unsigned, entry.seq)} is not valid"
            unsigned = entry.seq + 1
        for name, theirs in held.get(entry.seq, ()):
            if theirs != entry.hash:
                yield f"the log was rewritten: {name} has seen another history up to entry {entry.seq}"
        expected = entry.seq + 1
        hash = entry.hash
    if expected <= head.last:
        yield f"the log was shortened: it lacks {_span(expected, head.last)}"
    elif hash not in (None, head.hash):
        yield f"entry {head.last} does not match the head of the log"


def _span(first: int, last: int) -> str:
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def _is_signed(suite: Suite, node: str, purpose: bytes, message: bytes, signature: str) -> bool:
    return verify(suite, NodeId.parse(node), purpose, b"", message, bytes.fromhex(signature))
