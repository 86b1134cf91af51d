"""The rules of a record's log, under any order of claims, appends, late messages and changes of keepers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest
from hypothesis import settings
from msgspec.structs import replace

from gossamer.mesh.extensions.records import log
from gossamer.mesh.extensions.records.wire import (
    CREATED,
    Answer,
    Append,
    Code,
    Config,
    Header,
    Kind,
    Line,
    Term,
    decode_config,
    encode,
    regular_term,
)

pytestmark = pytest.mark.pure

A, B, C, D, E = MEMBERS = [bytes([letter]) * 32 for letter in b"abcde"]
KEY = "id/1"
FIRST = Config((A, B, C))

GROUPS = [(A, B), (B, C), (A, C), (A,), (C,), (C, D, E), (A, B, D), (B, C, D), (A, B, D, E), (D, E)]


@dataclass(eq=False)
class Copy:
    """A keeper's log, or that of a writer with its ``term``."""

    header: Header
    lines: list[Line]
    term: Term | None = None
    has_committed: bool = False

    def extend(self, after: int, after_term: Term, lines: list[Line]) -> bool:
        """As ``Keeper.extend``."""
        if after > len(self.lines) or self.lines[after - 1].term != after_term:
            return False
        while lines and after < len(self.lines) and self.lines[after].term == lines[0].term:
            after = after + 1
            after_term = lines[0].term
            lines = lines[1:]
        if lines:
            self.header = log.extended(log.truncated(self.header, after, after_term), lines, b"")
            self.lines = [*self.lines[:after], *lines]
        return True

    def names_the_keepers_of_its_lines(self) -> bool:
        configs = [FIRST, *(decode_config(line.body) for line in self.lines if line.kind is Kind.CONFIG)]
        return replace(self.header.config, seq=0) == configs[-1]

    def take(self, new: Append) -> bool:
        is_refused = log.refusal(self.header, new, is_verified=True) is not None
        return not is_refused and self.extend(new.after, new.after_term, new.lines)


class Record:
    """Law: every writer that a majority has promised, and every later commit, continues the committed lines."""

    def __init__(self) -> None:
        self.committed = [Line(CREATED, Kind.ENTRY)]
        header = log.extended(Header(KEY, FIRST), self.committed, b"")
        self.copies = {member: Copy(header, self.committed) for member in MEMBERS}
        self.writers = [Copy(header, self.committed, log.FIRST_TERM)]
        self.late: list[tuple[bytes, Append]] = []
        self.numbers = count(1)

    def continues(self, writer: Copy) -> bool:
        return writer.lines[: len(self.committed)] == self.committed

    def claim(self, reached: tuple[bytes, ...]) -> None:
        ballot = log.next_ballot([self.copies[reached[0]].header], next(self.numbers))
        promised = {}
        for member in reached:
            copy = self.copies[member]
            if ballot > copy.header.promised:
                copy.header = replace(copy.header, promised=ballot)
                promised[member] = Answer(Code.DONE, copy.header)
        member, best = next(iter(log.copies_in(promised).items()))
        if log.is_majority(best.config, promised):
            self.writers.insert(0, Copy(best, self.copies[member].lines, regular_term(ballot)))
            assert self.continues(self.writers[0])

    def fork(self, member: bytes) -> None:
        copy = self.copies[member]
        term = log.provisional_term(copy.header, log.next_ballot([copy.header], next(self.numbers)))
        self.writers.insert(0, Copy(copy.header, copy.lines, term))
        self.append(self.writers[0], (member,), None)

    def append(self, writer: Copy, reached: Sequence[bytes], keepers: tuple[bytes, ...] | None) -> None:
        line = Line(writer.term, Kind.ENTRY, encode(next(self.numbers)))
        config = writer.header.config
        if keepers and writer.has_committed:
            change = Config(config.joining) if config.joining else Config(config.keepers, keepers)
            line = Line(writer.term, Kind.CONFIG, encode(change))
        new = Append(KEY, writer.header.seq, writer.header.term, [line])
        writer.extend(new.after, new.after_term, new.lines)
        done = [member for member in reached if self.copies[member].take(new)]
        self.late += [(member, new) for member in writer.header.config.members]
        if not writer.term.is_provisional and log.is_majority(writer.header.config, done):
            assert self.continues(writer)
            self.committed = writer.lines
            writer.has_committed = True
        elif not (writer.term.is_provisional and done):
            self.writers.remove(writer)

    def fetch(self, member: bytes, source: bytes) -> None:
        mine = self.copies[member]
        theirs = self.copies[source]
        if log.rank(theirs.header) > log.rank(mine.header):
            mine.extend(1, CREATED, theirs.lines[1:])

    def step(self, rng: Random) -> None:
        match rng.choice(["claim", "append", "append", "append", "fork", "late", "fetch", "fetch"]):
            case "claim":
                self.claim(rng.choice(GROUPS))
            case "append" if self.writers:
                keepers = rng.choice(GROUPS) if rng.random() < 0.5 else None
                self.append(rng.choice(self.writers), rng.choice([MEMBERS, rng.choice(GROUPS)]), keepers)
            case "fork":
                self.fork(rng.choice(MEMBERS))
            case "late" if self.late:
                member, new = rng.choice(self.late[-15:])
                self.copies[member].take(new)
            case "fetch":
                self.fetch(*rng.sample(MEMBERS, 2))


def test_committed_lines_stay() -> None:
    """Random walks, since a broken rule shows only after many steps, and Hypothesis makes few in the same time."""
    for seed in range(settings().max_examples * 10):
        record = Record()
        rng = Random(seed)
        for _ in range(40):
            record.step(rng)
            assert record.continues(max(record.copies.values(), key=lambda copy: log.rank(copy.header))), seed
            assert all(copy.names_the_keepers_of_its_lines() for copy in record.copies.values()), seed


@pytest.mark.parametrize(
    ("keepers", "answers", "retired", "verdict"),
    [
        ((A, B, C), {}, (), "valid"),
        ((A, B, C), {B: Code.MISSING, C: Code.MISSING}, (), "valid"),
        ((A, B, C), {B: Code.GONE, C: Code.DONE}, (), "valid"),
        ((A, B, C), {B: Code.GONE}, (), "maybe obsolete"),
        ((A, B, C), {B: Code.GONE, C: Code.REFUSED}, (), "maybe obsolete"),
        ((A, B, C), {B: Code.GONE, C: Code.MISSING}, (), "obsolete"),
        ((A, B, C), {B: Code.GONE}, (C,), "obsolete"),
        ((A, B, C), {B: Code.OTHER}, (), "valid"),
        ((A, B, C), {B: Code.OTHER, C: Code.OTHER}, (), "obsolete"),
        ((A, B), {B: Code.GONE}, (), "obsolete"),
        ((A, B, C), {D: Code.GONE, E: Code.GONE}, (), "valid"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_answers_of_other_keepers_make_a_copy_valid_maybe_obsolete_or_obsolete(
    keepers, answers: dict, retired, verdict: str
) -> None:
    header = Header(KEY, Config(keepers))
    found = {
        member: Answer(code, header if code is Code.DONE else None)
        for member, code in {A: Code.DONE, **answers}.items()
    }
    is_obsolete = log.is_obsolete(header, found, retired)
    may_be_obsolete = log.may_be_obsolete(header.config, found)
    assert ("obsolete" if is_obsolete else "maybe obsolete" if may_be_obsolete else "valid") == verdict
