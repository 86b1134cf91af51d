"""The rules of a record's log, under any order of claims, appends, late messages and changes of keepers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest
from hypothesis import settings
from msgspec.structs import replace

from mesh.storage.records import log
from mesh.storage.records.wire import (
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
)

pytestmark = pytest.mark.pure

A, B, C, D, E = MEMBERS = [bytes([each]) * 32 for each in b"abcde"]
KEY, FIRST = "id/1", Config((A, B, C))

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
            after, after_term, lines = after + 1, lines[0].term, lines[1:]
        if lines:
            self.header = log.extended(log.truncated(self.header, after, after_term), lines, b"")
            self.lines = [*self.lines[:after], *lines]
        return True

    def names_the_keepers_of_its_lines(self) -> bool:
        configs = [FIRST, *(decode_config(each.body) for each in self.lines if each.kind is Kind.CONFIG)]
        return replace(self.header.config, seq=0) == configs[-1]

    def take(self, new: Append) -> bool:
        is_refused = log.refusal(self.header, new, is_verified=True) is not None
        return not is_refused and self.extend(new.after, new.after_term, new.lines)


class Record:
    """Law: every writer that a majority has promised, and every later commit, continues the committed lines."""

    def __init__(self) -> None:
        self.committed = [Line(CREATED, Kind.ENTRY)]
        header = log.extended(Header(KEY, FIRST), self.committed, b"")
        self.copies = {each: Copy(header, self.committed) for each in MEMBERS}
        self.writers = [Copy(header, self.committed, (log.GRANTED, 0, 0))]
        self.late: list[tuple[bytes, Append]] = []
        self.numbers = count(1)

    def continues(self, writer: Copy) -> bool:
        return writer.lines[: len(self.committed)] == self.committed

    def claim(self, reached: tuple[bytes, ...]) -> None:
        ballot = log.next_ballot([self.copies[reached[0]].header], next(self.numbers))
        promised = {}
        for member in reached:
            if ballot > (copy := self.copies[member]).header.promised:
                copy.header = replace(copy.header, promised=ballot)
                promised[member] = Answer(Code.DONE, copy.header)
        member, best = next(iter(log.copies_in(promised).items()))
        if log.is_majority(best.config, promised):
            self.writers.insert(0, Copy(best, self.copies[member].lines, (ballot, 0, 0)))
            assert self.continues(self.writers[0])

    def fork(self, member: bytes) -> None:
        copy = self.copies[member]
        term = log.provisional_term(copy.header, log.next_ballot([copy.header], next(self.numbers)))
        self.writers.insert(0, Copy(copy.header, copy.lines, term))
        self.append(self.writers[0], (member,), None)

    def append(self, writer: Copy, reached: Sequence[bytes], keepers: tuple[bytes, ...] | None) -> None:
        line, config = Line(writer.term, Kind.ENTRY, encode(next(self.numbers))), writer.header.config
        if keepers and writer.has_committed:
            change = Config(config.joining) if config.joining else Config(config.keepers, keepers)
            line = Line(writer.term, Kind.CONFIG, encode(change))
        new = Append(KEY, writer.header.seq, writer.header.term, [line])
        writer.extend(new.after, new.after_term, new.lines)
        done = [each for each in reached if self.copies[each].take(new)]
        self.late += [(each, new) for each in writer.header.config.members]
        if not writer.term[2] and log.is_majority(writer.header.config, done):
            assert self.continues(writer)
            self.committed, writer.has_committed = writer.lines, True
        elif not (writer.term[2] and done):
            self.writers.remove(writer)

    def fetch(self, member: bytes, source: bytes) -> None:
        mine, theirs = self.copies[member], self.copies[source]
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
        record, rng = Record(), Random(seed)
        for _ in range(40):
            record.step(rng)
            assert record.continues(max(record.copies.values(), key=lambda each: log.rank(each.header))), seed
            assert all(each.names_the_keepers_of_its_lines() for each in record.copies.values()), seed


@pytest.mark.parametrize(
    ("keepers", "answers", "retired", "verdict"),
    [
        ((A, B, C), {}, (), "valid"),
        ((A, B, C), {B: Code.MISSING, C: Code.MISSING}, (), "valid"),
        ((A, B, C), {B: Code.GONE, C: Code.DONE}, (), "valid"),
        ((A, B, C), {B: Code.GONE}, (), "doubted"),
        ((A, B, C), {B: Code.GONE, C: Code.REFUSED}, (), "doubted"),
        ((A, B, C), {B: Code.GONE, C: Code.MISSING}, (), "obsolete"),
        ((A, B, C), {B: Code.GONE}, (C,), "obsolete"),
        ((A, B, C), {B: Code.OTHER}, (), "valid"),
        ((A, B, C), {B: Code.OTHER, C: Code.OTHER}, (), "obsolete"),
        ((A, B), {B: Code.GONE}, (), "obsolete"),
        ((A, B, C), {D: Code.GONE, E: Code.GONE}, (), "valid"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_what_the_other_keepers_make_of_a_copy(keepers, answers: dict, retired, verdict: str) -> None:
    header = Header(KEY, Config(keepers))
    found = {
        each: Answer(code, header if code is Code.DONE else None) for each, code in {A: Code.DONE, **answers}.items()
    }
    is_obsolete, is_doubted = log.is_obsolete(header, found, retired), log.is_doubted(header.config, found)
    assert ("obsolete" if is_obsolete else "doubted" if is_doubted else "valid") == verdict
