"""The rules of a record's log: which copy is the best, which writes a keeper accepts, and when they count.

Source: Raft (Ongaro and Ousterhout 2014, sections 5 and 6), with three differences.

1. Any node may write, not only a keeper. It first gets a promise for its *ballot* from a majority, as in Paxos, and
   then continues the best of their logs. That log holds every committed line, because the majority that committed it
   and the majority that promised have a keeper in common. A line is committed when a majority has accepted it, or a
   later line, from the writer that holds their promise.
2. The first ballot needs no promise, since no line can have been written under a lower one. It must be used by one
   writer only, so the first keeper grants it, once.
3. Without a majority a writer may add *provisional* lines. They only ever extend a log, and they do not raise its
   rank above a log with a later regular line. So they cannot displace a committed line. They become regular when a
   writer with a majority continues behind them.

Keepers change by joint consensus. A change takes effect with its line, and is undone with it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from mesh.storage.records.wire import (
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
)

NONCE_BITS = 16  # the low bits of a ballot and of a birth are random, so that two writers rarely pick the same one
GRANTED = 1 << NONCE_BITS  # the first ballot

LACKING = frozenset({Code.MISSING, Code.GONE, Code.OTHER})

Rank = tuple[bool, int, int, int, int]


def rank(header: Header) -> Rank:
    """Of two copies the one with the greater rank is the better one."""
    ballot, fork_seq, fork_ballot = header.term
    return header.until_ms > 0, ballot, fork_seq if fork_ballot else header.seq, fork_ballot, header.seq


def birth_of(key: str) -> int:
    """When the record under ``key`` was created, by the clock of its creator, with random low bits."""
    return int(key.partition("/")[2], 16)


def next_ballot(headers: Collection[Header], nonce: int) -> int:
    """A ballot above all that these copies have seen, and above the first one."""
    highest = max([GRANTED, *(max(each.promised, each.term[0], each.term[2]) for each in headers)])
    return ((highest >> NONCE_BITS) + 1) << NONCE_BITS | nonce


def provisional_term(header: Header, ballot: int) -> Term:
    """The term of a provisional writer that continues this copy."""
    _, regular_ballot, regular_seq, _, _ = rank(header)
    return regular_ballot, regular_seq, ballot


def is_majority(config: Config, members: Collection[bytes]) -> bool:
    """Whether ``members`` are a majority of the keepers, and during a change also of the next ones."""
    if 2 * len([each for each in config.keepers if each in members]) <= len(config.keepers):
        return False
    return not config.joining or 2 * len([each for each in config.joining if each in members]) > len(config.joining)


def refusal(header: Header, new: Append, *, is_verified: bool) -> Code | None:
    """Why a keeper with this copy refuses ``new``, whatever its earlier lines are."""
    term = new.lines[0].term
    if header.is_sealed:
        return Code.FENCED
    if term[2]:  # provisional: behind the last line only, unless this repeats the last write
        is_repeat = header.term == term
        return None if is_repeat or (header.seq <= new.after and header.term[2] < term[2]) else Code.FENCED
    if term[0] < header.promised:
        return Code.FENCED
    return None if is_verified else Code.UNVERIFIED


def truncated(header: Header, seq: int, term: Term) -> Header:
    """This copy without its lines behind ``seq``. A change of keepers is written only when the one before is
    committed, so at most one is undone."""
    if header.config.seq > seq and header.former is not None:
        header = replace(header, config=header.former, former=None)
    return replace(header, seq=seq, term=term, committed=min(header.committed, seq))


def extended(header: Header, lines: Sequence[Line], head: bytes) -> Header:
    """This copy with ``lines`` behind its last one."""
    config, former, term = header.config, header.former, lines[-1].term
    for seq, line in enumerate(lines, header.seq + 1):
        if line.kind is Kind.CONFIG and seq > config.seq:
            config, former = replace(decode_config(line.body), seq=seq), config
    return replace(
        header,
        config=config,
        former=former,
        seq=header.seq + len(lines),
        term=term,
        promised=max(header.promised, term[0]),
        head=head or header.head,
        size=header.size + sum([len(each.body) for each in lines]),
    )


def copies_in(answers: Mapping[bytes, Answer]) -> dict[bytes, Header]:
    """The copies that these answers to a ``Read`` show, the best one first."""
    found = [(member, each.header) for member, each in answers.items() if each.header is not None]
    return dict(sorted(found, key=lambda each: (rank(each[1]), each[1].committed), reverse=True))


def is_committed(header: Header, copies: Mapping[bytes, Header]) -> bool:
    """Whether the last line of ``header`` is final, judged by the ``copies`` of some keepers. They learn that only
    after the writer, so a majority that has the line from a regular writer counts too."""
    same = {member: each for member, each in copies.items() if rank(each) == rank(header)}
    if header.is_sealed or any(each.committed >= header.seq for each in (header, *same.values())):
        return True
    return not header.term[2] and is_majority(header.config, same)


def is_doubted(config: Config, answers: Mapping[bytes, Answer]) -> bool:
    """Whether an open copy may be left over from a task that has ended or moved: a keeper has removed the record, and
    those that hold it are no majority. Or a keeper cannot read its own copy, which may have been part of a majority
    without them. Such a copy is neither spread nor continued."""
    holders = [member for member, each in answers.items() if each.header is not None]
    lacking = {answers[each].code for each in config.members if each in answers and each not in holders}
    if Code.DAMAGED in lacking and is_majority(Config(config.keepers), {*config.keepers} - {*holders}):
        return True
    return Code.GONE in lacking and not is_majority(Config(config.keepers), holders)


def is_obsolete(header: Header, answers: Mapping[bytes, Answer], retired: Collection[bytes] = ()) -> bool:
    """Whether an open copy is left over for certain: so many keepers lack the record that it can have no majority, and
    one of them has removed it. The same holds for a record that lost a race for its id, and was never continued."""
    keepers = header.config.keepers
    codes = [answers[each].code for each in keepers if each in answers and answers[each].code in LACKING]
    lacking = len(codes) + len([each for each in keepers if each in retired and each not in answers])
    has_lost = header.term[0] == 0 and 2 * codes.count(Code.OTHER) >= len(keepers)
    return has_lost or (Code.GONE in codes and 2 * lacking >= len(keepers))


def pages(lines: Sequence[Line]) -> Iterator[list[Line]]:
    """``lines`` in parts that each fit into a message."""
    page, size = list[Line](), 0
    for line in lines:
        size += len(line.body) + LINE_OVERHEAD_BYTES
        if size > PAGE_BYTES_MAX:
            yield page
            page, size = [], len(line.body) + LINE_OVERHEAD_BYTES
        page.append(line)
    yield page
