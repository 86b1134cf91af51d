"""Detects rewritten audit logs. A witness is a member that stores the signed head (latest hash) of another's log.

A new head needs a consistency proof that it extends the stored one. Without that rule a log could be truncated, and
then grow beyond its former length. A head that was not extended is kept as evidence.
"""

from typing import Annotated

from msgspec import Meta, Struct

from gossamer.mesh.extensions.audit.chain import Head, Number, extend

DIGESTS_MAX = 1024  # in one proof, which takes a few milliseconds to make
EVIDENCE_MAX = 4  # the earliest are kept, so further rewriting does not remove them


class Proof(Struct, frozen=True, array_like=True):
    """A head, and the digests of the entries between ``after`` and it. ``after`` is 0 if the sender does not know what
    the witness holds."""

    head: Head
    after: Number
    digests: Annotated[list[bytes], Meta(max_length=DIGESTS_MAX)]


class Witnessed(Struct, frozen=True, array_like=True):
    """The latest head of one log, and earlier ones that it contradicts."""

    head: Head
    evidence: Annotated[tuple[Head, ...], Meta(max_length=EVIDENCE_MAX)] = ()


def witness(held: Witnessed | None, proof: Proof) -> tuple[Witnessed, bool]:
    """Return the witness's new state after ``proof``, and whether the proof shows that the log was altered."""
    if held is None:
        return Witnessed(proof.head), False
    old = held.head
    new = proof.head
    if proof.after != old.last:  # it is late, or has to be made again for this head
        return held, False
    is_continued = new.last == old.last + len(proof.digests) and extend(old.hash, proof.digests) == new.hash
    if is_continued:
        return Witnessed(new, held.evidence), False
    # If the entries between were removed for their age, the old head is kept too: that claim may be false.
    is_altered = new.first <= old.last + 1
    return Witnessed(
        new, (*held.evidence, old)[: EVIDENCE_MAX if is_altered else max(1, len(held.evidence))]
    ), is_altered
