"""The rules of a record's log: which copy is the best, which writes a keeper accepts, and when they count.

Source: Raft (Ongaro and Ousterhout 2014, sections 5 and 6), with three differences.

1. Any node may write, not only a keeper. It first gets a promise for its ballot from a majority, as in Paxos, and
   then continues the best of their logs. That log holds every committed line, because the majority that committed it
   and the majority that promised have a keeper in common. A line is committed when a majority has accepted it, or a
   later line, from the writer that holds their promise.
2. The first ballot needs no promise, since no line can have been written under a lower one. It must be used by one
   writer only, so the first keeper grants it, once.
3. Without a majority a writer may add provisional lines. They only ever extend a log, and they do not raise its
   rank above a log with a later regular line. So they cannot displace a committed line. They become regular when a
   writer with a majority continues after them.

Keepers change by joint consensus. A change takes effect with its line, and is undone with it. ``repair`` has the
cases in which keepers change without a majority.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from gossamer.mesh.extensions.records.wire import (
    CREATED,
    LINE_OVERHEAD_BYTES,
    PAGE_BYTES_MAX,
    Answer,
    Append,
    Code,
    Config,
    Header,
    Kind,
    Line,
    Term,
    decode_config,
    regular_term,
)

NONCE_BITS = 16  # the low bits of a ballot and of a creation stamp are random, so two nodes rarely pick the same one
FIRST_TERM = regular_term(1 << NONCE_BITS)  # of the writer to which the first keeper has granted the first ballot

LACKING = frozenset({Code.MISSING, Code.GONE, Code.OTHER})  # the answers of a keeper that has no copy

Answers: TypeAlias = dict[bytes, Answer]  # by member


class Rank(Struct, frozen=True, order=True, gc=False):
    """Orders the copies of a record, field by field. The greater one is the better one."""

    # A record is sealed only after its end is committed, so no open copy has a line that counts beyond it.
    is_sealed: bool
    # The last regular line decides, as in Raft (section 5.4.1). If provisional lines counted here, a minority could
    # outrank a committed line merely by writing more.
    regular_ballot: int
    regular_seq: int
    # Provisional lines only break ties. Every node must prefer the same branch, or the copies would not converge.
    fork_ballot: int
    seq: int


def rank(header: Header) -> Rank:
    ballot, fork_seq, fork_ballot = header.term
    regular_seq = fork_seq if fork_ballot else header.seq
    return Rank(header.is_sealed, ballot, regular_seq, fork_ballot, header.seq)


def progress(header: Header) -> tuple[Rank, int]:
    """Return a sort key that orders copies by rank, and equal logs by how much is known to be committed."""
    return rank(header), header.committed


def stamp_of(key: str) -> int:
    """Return the creation stamp in ``key``: milliseconds by the creator's clock, followed by ``NONCE_BITS``."""
    return int(key.partition("/")[2], 16)


def next_ballot(headers: Collection[Header], nonce: int) -> int:
    """Return a ballot above all that these copies have seen."""
    # The first ballot is granted without a write, so it may be in use although no copy shows it.
    highest = FIRST_TERM.ballot
    for header in headers:
        highest = max(highest, header.promised, header.term.ballot, header.term.fork_ballot)
    counter = (highest >> NONCE_BITS) + 1
    return counter << NONCE_BITS | nonce


def provisional_term(header: Header, ballot: int) -> Term:
    """Return the term of a provisional writer that continues this copy."""
    base = rank(header)
    return Term(base.regular_ballot, fork_seq=base.regular_seq, fork_ballot=ballot)


def is_majority(config: Config, members: Collection[bytes]) -> bool:
    """Whether ``members`` can decide for a record with this configuration."""
    # During a change other writers may count by the old set alone, or by the new one. A majority of both shares a
    # keeper with either.
    if config.joining and not is_majority_of(config.joining, members):
        return False
    return is_majority_of(config.keepers, members)


def is_majority_of(keepers: Collection[bytes], members: Collection[bytes]) -> bool:
    """Whether more than half of ``keepers`` are among ``members``."""
    votes = 0
    for keeper in keepers:
        if keeper in members:
            votes += 1
    return 2 * votes > len(keepers)


# -- changing a copy ---------------------------------------------------------------------------------------------------


def refusal(header: Header, new: Append, *, is_verified: bool) -> Code | None:
    """Return why a keeper with this copy refuses ``new``, if it does. ``Keeper.extend`` checks that the logs match."""
    term = new.lines[0].term
    if header.is_sealed:
        return Code.FENCED
    if term.is_provisional:
        # Accepting such lines is not a vote, so promises do not matter. A writer never contradicts its own lines.
        if header.term == term:
            return None
        # It has not read the logs of a majority, so a line that it would replace may be committed.
        only_extends = header.seq <= new.after
        # Otherwise the new lines could lower the rank of this copy, and shorter copies would count as better.
        is_later_fork = header.term.fork_ballot < term.fork_ballot
        return None if only_extends and is_later_fork else Code.FENCED
    # The writer with the higher ballot has read this copy. It would not know of a line that was committed now.
    if term.ballot < header.promised:
        return Code.FENCED
    # An unverified copy may have forgotten just such a promise.
    if not is_verified:
        return Code.UNVERIFIED
    return None


def truncated(header: Header, seq: int, term: Term) -> Header:
    """Return this copy without its lines after ``seq``, which has ``term``."""
    # A change of keepers is written only when the one before is committed, so at most one has to be undone.
    if header.config.seq > seq and header.former is not None:
        header = replace(header, config=header.former, former=None)
    return replace(header, seq=seq, term=term, committed=min(header.committed, seq))


def extended(header: Header, lines: Sequence[Line], head: bytes) -> Header:
    """Return this copy with ``lines`` after its last one."""
    config = header.config
    former = header.former
    size = header.size
    for seq, line in enumerate(lines, header.seq + 1):
        size += len(line.body)
        # A copy that is being fetched begins with the newest keepers. Its earlier lines must not bring back old ones.
        if line.kind is Kind.CONFIG and seq > config.seq:
            former = config
            config = replace(decode_config(line.body), seq=seq)
    term = lines[-1].term
    return replace(
        header,
        config=config,
        former=former,
        seq=header.seq + len(lines),
        term=term,
        # This keeper may have missed the claim. Without the promise, an earlier writer could replace these lines.
        promised=max(header.promised, term.ballot),
        head=head or header.head,
        size=size,
    )


def pages(lines: Sequence[Line]) -> Iterator[list[Line]]:
    """Split ``lines`` into parts that each fit into a message."""
    page: list[Line] = []
    page_bytes = 0
    for line in lines:
        line_bytes = len(line.body) + LINE_OVERHEAD_BYTES
        if page_bytes + line_bytes > PAGE_BYTES_MAX:
            yield page
            page = []
            page_bytes = 0
        page.append(line)
        page_bytes += line_bytes
    yield page


# -- judging the answers of keepers ------------------------------------------------------------------------------------


def code_of(member: bytes, answers: Answers) -> Code:
    """Return the code in the answer of ``member``. No answer counts as ``REFUSED``: neither shows what it holds."""
    answer = answers.get(member)
    return Code.REFUSED if answer is None else answer.code


def members_with(code: Code, answers: Answers) -> list[bytes]:
    return [member for member, answer in answers.items() if answer.code is code]


def copies_in(answers: Answers) -> dict[bytes, Header]:
    """Return the copies that these answers show, by member, the best one first."""
    copies = {member: answer.header for member, answer in answers.items() if answer.header is not None}
    best_first = sorted(copies, key=lambda member: progress(copies[member]), reverse=True)
    return {member: copies[member] for member in best_first}


def best_of(copies: Mapping[bytes, Header]) -> Header | None:
    """Return the best copy in a result of ``copies_in``, unless that is empty."""
    return next(iter(copies.values()), None)


def same_log(header: Header, copies: Mapping[bytes, Header]) -> dict[bytes, Header]:
    """Return those of ``copies`` that have the rank of ``header``, and so the same lines."""
    wanted = rank(header)
    return {member: copy for member, copy in copies.items() if rank(copy) == wanted}


def is_committed(header: Header, copies: Mapping[bytes, Header]) -> bool:
    """Whether a list shows the last line of ``header`` as final, judged by the ``copies`` of some keepers."""
    if header.is_sealed:
        return True
    same = same_log(header, copies)
    if any(copy.committed >= header.seq for copy in (header, *same.values())):
        return True
    # Keepers learn of a commit only after the writer, so a regular line on a majority counts too. This is too weak for
    # a decision: a keeper may have fetched the line after it promised a later ballot (compare Raft, section 5.4.2).
    return not header.term.is_provisional and is_majority(header.config, same)


def may_be_obsolete(config: Config, answers: Answers) -> bool:
    """Whether the record may have continued or ended without the open copies in ``answers``.

    Such a copy is neither spread nor continued, since its task could repeat steps that have run.
    """
    holders = {member for member, answer in answers.items() if answer.header is not None}
    # Writers send nothing to a kept copy, so it shows only how far the task was when its node stopped.
    if holders.isdisjoint(config.members):
        return True
    others = [member for member in config.voters if member not in holders]
    codes = {code_of(member, answers) for member in others}
    # The damaged copy may have been part of a majority that went further. If its keeper fetched an older copy, that
    # one would have a majority too.
    if Code.DAMAGED in codes and is_majority_of(config.keepers, others):
        return True
    # A keeper removes a record that has ended or moved. But ``GONE`` may be a false positive, so a majority that still
    # holds the record overrules it.
    return Code.GONE in codes and not is_majority_of(config.keepers, holders)


def is_obsolete(header: Header, answers: Answers, retired: Collection[bytes] = ()) -> bool:
    """Whether an open copy is left over for certain, and may be removed."""
    keepers = header.config.keepers
    codes = [code_of(keeper, answers) for keeper in keepers]
    # It has lost a race for its id: with half of the keepers taken, it cannot get a majority. A record that a regular
    # writer has continued is a task that runs, and stays even as a duplicate.
    if header.term.ballot == CREATED.ballot and 2 * codes.count(Code.OTHER) >= len(keepers):
        return True
    # Keepers that never had the record prove nothing, since its creation may be under way.
    if Code.GONE not in codes:
        return False
    # A record that is still in use is on a majority. A silent keeper may be part of that, unless it was retired.
    lacking = sum(code in LACKING for code in codes)
    lost = sum(keeper in retired and keeper not in answers for keeper in keepers)
    return 2 * (lacking + lost) >= len(keepers)
