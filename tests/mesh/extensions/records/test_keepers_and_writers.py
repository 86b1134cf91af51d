"""Real keepers, writers and readers of one record. Nothing repairs their copies, so each rule has to hold by itself."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from itertools import combinations
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from gossamer.mesh.base.errors import AccessDenied, MeshError, StorageFault
from gossamer.mesh.extensions.records import log
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.errors import NotWritten
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.watches import Watches
from gossamer.mesh.extensions.records.wire import (
    CREATED,
    Answer,
    Append,
    Claim,
    Code,
    Commit,
    Config,
    Create,
    Find,
    Header,
    KeeperRequest,
    Kind,
    Line,
    Note,
    Read,
    Term,
    Withdraw,
    encode,
    regular_term,
)
from gossamer.mesh.extensions.records.writer import RecordWriter
from gossamer.sim import World

A, B, C, D, E = MEMBERS = [bytes([letter]) * 32 for letter in b"abcde"]
KEY = "order/10000"
CONFIG = Config((A, B, C))
FIRST = Line(CREATED, Kind.ENTRY, b"first")
CREATE = Create(KEY, CONFIG, [FIRST], b"head")
ONE, TWO = regular_term(1), regular_term(2)


class Keepers:
    """Keepers with stores of their own on one simulated machine. Only those in ``reach`` get requests."""

    def __init__(self, world: World) -> None:
        self.world = world
        (self.node,) = world.spawn(1)
        self.keepers: dict[bytes, Keeper] = {}
        self.reach: Callable[[bytes, KeeperRequest], bool] = lambda member, request: True
        self.wait_s = 0.0  # for the absent keepers, before a minority may write
        self.rng = Random(1)

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        return self.world.run_in(self.node, work)

    def client(self, me: bytes) -> Client:
        members = Mock(me=me, is_stopping=lambda _: False, minority_wait_s=lambda _: self.wait_s, present=list)
        members.peer = lambda member: SimpleNamespace(id=member, is_present=True)
        members.place = lambda _: ()
        return Client(SimpleNamespace(send=self.send, lag_s=lambda _: 0.0), members)

    async def keeper(self, member: bytes = A) -> Keeper:
        if member not in self.keepers:
            context, client = RecordsExtension.of(self.node.node).context, self.client(member)
            store = context.store(f"mesh.keeper-{member[0]}")
            keeper = self.keepers[member] = Keeper(
                context, store, client, Watches(client), has_old=bool, on_change=len, on_status=len
            )
            context.spawn(keeper.store.buffer.run(), "disk")
            await keeper.load(SimpleNamespace(compare=lambda *_: None))
        return self.keepers[member]

    async def answer(self, member: bytes, request: KeeperRequest) -> Answer:
        return (await (await self.keeper(member)).ask([request], A))[0]

    def ask(self, request: KeeperRequest, member: bytes = A) -> Answer:
        return self.run(self.answer(member, request))

    def send(self, member: bytes, request: Any, raw: bytes, on_answer: Callable = repr, **_: bool) -> None:
        async def deliver() -> None:
            on_answer(await self.answer(member, request) if is_reached else MeshError("no answer"))

        is_reached = self.reach(member, request)
        self.delivery = asyncio.ensure_future(deliver())

    def only(self, *members: bytes) -> None:
        self.reach = lambda member, _: member in members

    def cut_power(self, *, verifies: bool = True) -> None:
        self.node.crash("lost")
        self.node.restart()
        self.keepers.clear()
        if verifies:
            self.run(self.keeper()).unverified.clear()

    def writer(self, key: str = KEY) -> RecordWriter:
        client = self.client(b"no keeper")
        writer = RecordWriter(client, None, Watches(client), Header(key, CONFIG), self.rng)
        self.run(writer.poll())
        return writer

    def owner(self, key: str = KEY) -> RecordWriter:
        """The first writer of a new record, which all members have."""
        self.only(*MEMBERS)
        for member in MEMBERS:
            self.ask(Create(key, CONFIG, [FIRST], b"head"), member)
        writer = self.writer(key)
        self.run(writer.claim())
        writer.assume_current()
        return writer

    def read(self, reader: RecordWriter) -> list[bytes]:
        bodies = []
        while reader.is_behind:
            bodies += [line.body for line in self.run(reader.page())]
        return bodies


@pytest.fixture
def keepers() -> Iterator[Keepers]:
    with World(seed=1) as world:
        yield Keepers(world)


def append(after: int, after_term: Term, term: Term, count: int = 1) -> Append:
    lines = [Line(term, Kind.ENTRY, b"%d %d" % (term.ballot, after + each)) for each in range(count)]
    return Append(KEY, after, after_term, lines)


# One keeper


@pytest.mark.parametrize("seed", range(2))
def test_a_keeper_holds_to_its_promises_and_lines_through_late_requests_and_power_cuts(
    keepers: Keepers, seed: int
) -> None:
    rng, lines, promised = Random(seed), [FIRST], 0
    written = {1: [FIRST]}  # the log of each writer, by ballot
    sent: list[Append] = []
    keepers.ask(CREATE)
    for _ in range(120):
        ballot = rng.choice([*written][-2:])
        match rng.choice(["append"] * 6 + ["late"] * 3 + ["claim", "claim", "writer", "writer", "create", "cut"]):
            case "writer":
                written[max(written) + 1] = lines[: max(1, len(lines) - rng.randrange(4))]
            case "claim":
                assert keepers.ask(Claim(KEY, ballot)).code is (Code.DONE if ballot > promised else Code.FENCED)
                promised = max(promised, ballot)
            case "create":
                assert keepers.ask(CREATE).code is Code.DONE
            case "cut":
                keepers.cut_power()
            case kind:
                own = written[ballot]
                if kind == "append" or not sent:
                    sent.append(append(len(own), own[-1].term, regular_term(ballot), rng.randint(1, 3)))
                    own += sent[-1].lines
                new = rng.choice(sent[-4:]) if kind == "late" else sent[-1]
                ballot = new.lines[0].term.ballot
                wanted = written[ballot][: new.after + len(new.lines)]
                expected = Code.DONE
                if ballot < promised:
                    expected = Code.FENCED
                elif lines[: new.after] != wanted[: new.after]:
                    expected = Code.BEHIND
                elif lines[: len(wanted)] != wanted:
                    lines, promised = wanted, ballot
                assert keepers.ask(new).code is expected
        answer = keepers.ask(Read(KEY, 0))
        assert ([*answer.lines], answer.header.term, answer.header.promised) == (lines, lines[-1].term, promised)


def test_a_copy_does_not_vote_after_a_restart_until_it_is_verified(keepers: Keepers) -> None:
    keepers.ask(CREATE)
    keepers.cut_power(verifies=False)
    requests = (Claim(KEY, 1), append(1, CREATED, ONE), append(1, CREATED, Term(0, 1, 5)), Read(KEY))
    assert [keepers.ask(request).code for request in requests] == [Code.UNVERIFIED] * 4
    assert keepers.ask(Read(KEY)).header.seq == 1


def test_a_commit_counts_only_for_the_line_of_its_writer_and_a_seal_ends_all_writes(keepers: Keepers) -> None:
    keepers.ask(CREATE)
    keepers.ask(append(1, CREATED, ONE, 2))
    for commit, code, committed in (
        (Commit(KEY, 2, TWO), Code.BEHIND, 0),
        (Commit(KEY, 4, ONE, 1000), Code.BEHIND, 0),
        (Commit(KEY, 2, ONE), Code.DONE, 2),
        (Commit(KEY, 1, CREATED), Code.DONE, 2),
        (Commit(KEY, 3, ONE, 60_000), Code.DONE, 3),
        (Commit(KEY, 3, ONE), Code.DONE, 3),
    ):
        assert (keepers.ask(commit).code, keepers.ask(Read(KEY)).header.committed) == (code, committed)
    keepers.cut_power()
    requests = (Claim(KEY, 9), append(3, ONE, TWO), append(3, ONE, Term(1, 3, 5)))
    assert [keepers.ask(request).code for request in requests] == [Code.FENCED] * 3
    keepers.ask(CREATE)
    assert [(each.seq, each.is_sealed) for each in keepers.ask(Find("order")).found] == [(3, True)]


def test_a_keeper_takes_one_record_under_an_id_also_at_the_moment_of_its_end(keepers: Keepers) -> None:
    rival = Create("order/20000", CONFIG, [FIRST], b"head", is_unique=True)
    keepers.ask(CREATE)
    assert keepers.ask(rival).code is Code.OTHER
    answers = keepers.run(keepers.keepers[A].ask([Commit(KEY, 1, CREATED, 60_000), rival, Read(rival.key)], A))
    assert [each.code for each in answers] == [Code.DONE, Code.OTHER, Code.OTHER]


def test_a_late_creation_does_not_revive_a_removed_record(keepers: Keepers) -> None:
    keepers.ask(CREATE)
    keepers.ask(Claim(KEY, 1))
    assert keepers.ask(Withdraw(KEY, unless_claimed=True)).code is Code.FENCED
    assert keepers.ask(Withdraw(KEY)).code is Code.DONE
    keepers.cut_power()
    requests = (Create(KEY, CONFIG, [FIRST], b"head", is_repeat=True), Read(KEY), Claim(KEY, 2))
    assert [keepers.ask(request).code for request in requests] == [Code.GONE] * 3


def test_the_first_note_of_a_name_stays(keepers: Keepers) -> None:
    keepers.ask(CREATE)
    keepers.ask(Note(KEY, "name", b"first"))
    keepers.cut_power()
    assert keepers.ask(Note(KEY, "name", b"second")).header.notes == {"name": b"first"}


def test_the_first_ballot_is_at_the_first_keeper_until_a_claim_or_a_restart(keepers: Keepers) -> None:
    for member in (A, B):
        keepers.ask(CREATE, member)
    keepers.ask(Create("contested/1", CONFIG, [FIRST], b"head", is_unique=True))
    keepers.ask(Create("repeated/1", Config((A, B)), [FIRST], b"head", is_repeat=True))
    keepers.ask(Create("claimed/1", CONFIG, [FIRST], b"head"))
    keepers.ask(Claim("claimed/1", 1))
    assert [keepers.keepers[member].grantable for member in (A, B)] == [{KEY}, set()]
    assert keepers.ask(Claim("repeated/1", 1)).code is Code.UNVERIFIED
    keepers.cut_power()
    keepers.ask(CREATE)
    assert not keepers.keepers[A].grantable


def test_what_the_disk_refuses_is_neither_acknowledged_nor_shown(keepers: Keepers) -> None:
    keepers.ask(CREATE)
    with keepers.node.failing_disk():
        with pytest.raises(StorageFault):
            keepers.ask(append(1, CREATED, ONE))
        assert keepers.ask(append(1, CREATED, ONE)).code is Code.REFUSED
    assert keepers.ask(Read(KEY, 0)).lines == (FIRST,)
    assert not keepers.keepers[A].grantable


def test_provisional_lines_only_extend_a_log_and_yield_to_a_later_fork(keepers: Keepers) -> None:
    early, fork, late = Term(1, 2, 4), Term(1, 2, 5), Term(1, 2, 6)
    keepers.ask(CREATE)
    for request, code in (
        (append(1, CREATED, ONE), Code.DONE),
        (append(1, CREATED, Term(0, 1, 9)), Code.FENCED),
        (append(2, ONE, fork), Code.DONE),
        (append(3, fork, fork), Code.DONE),
        (append(4, fork, early), Code.FENCED),
        (append(3, fork, late), Code.FENCED),
        (append(4, fork, late), Code.DONE),
        (append(2, ONE, ONE), Code.DONE),
    ):
        assert keepers.ask(request).code is code
    assert [line.term for line in keepers.ask(Read(KEY, 0)).lines] == [CREATED, ONE, ONE]


# Writers and readers


def test_a_claim_and_a_line_need_a_majority_and_a_failed_line_ends_the_term(keepers: Keepers) -> None:
    groups = [group for size in range(3) for group in combinations((A, B, C), size)]
    for number, group in enumerate(groups):
        owner = keepers.owner(f"order {number}/1")
        rival = keepers.writer(owner.header.key)
        keepers.only(*group, D, E)
        for writer, work in ((owner, owner.append([(Kind.ENTRY, b"line")])), (rival, rival.claim())):
            if len(group) == 2:
                keepers.run(work)
            else:
                with pytest.raises(NotWritten):
                    keepers.run(work)
            assert (writer.own_term is not None) == (len(group) == 2)


@pytest.mark.parametrize("reached", [(A, C), (B, C)], ids=["first", "second"])
def test_a_claim_finds_what_was_committed_since_its_poll_and_fences_the_former_writer(
    keepers: Keepers, reached: tuple
) -> None:
    owner = keepers.owner()
    rival = keepers.writer()
    keepers.only(B, C if A in reached else A)
    keepers.run(owner.append([(Kind.ENTRY, b"second")]))
    keepers.only(*reached)
    keepers.run(rival.claim())
    assert keepers.read(rival) == [b"first", b"second"]
    keepers.only(*MEMBERS)
    with pytest.raises(NotWritten):
        keepers.run(owner.append([(Kind.ENTRY, b"third")]))


def test_keepers_that_have_promised_a_later_ballot_do_not_count_for_a_claim(keepers: Keepers) -> None:
    keepers.owner()
    rival = keepers.writer()
    for member in (B, C):
        keepers.ask(Claim(KEY, 1 << 40), member)
    with pytest.raises(NotWritten):
        keepers.run(rival.claim())


def test_a_change_of_keepers_needs_a_majority_of_the_old_and_of_the_new_ones(keepers: Keepers) -> None:
    for number, reached in enumerate([(A, B, C), (C, D, E)]):
        owner = keepers.owner(f"order {number}/1")
        keepers.only(*reached)
        with pytest.raises(NotWritten):
            keepers.run(owner.change_keepers((C, D, E)))
    owner = keepers.owner()
    rival = keepers.writer()
    keepers.only(B, C, D)
    keepers.run(owner.change_keepers((C, D, E)))
    keepers.only(A, B, C)
    with pytest.raises(NotWritten):
        keepers.run(rival.claim())


def test_a_minority_writes_after_its_wait_and_a_reader_starts_again_when_that_is_replaced(keepers: Keepers) -> None:
    owner = keepers.owner()
    keepers.only(C)
    alone = keepers.writer()
    keepers.wait_s = 1.0
    with pytest.raises(NotWritten):
        alone.fork()
    keepers.wait_s = 0.0
    alone.fork()
    keepers.read(alone)
    assert keepers.run(alone.append([(Kind.ENTRY, b"alone")] * 2)) == 1
    keepers.only(A, B)
    keepers.run(owner.append([(Kind.ENTRY, b"committed")] * 3))
    keepers.only(B, C)
    keepers.run(alone.poll())
    assert keepers.run(alone.page()) is None
    assert keepers.read(alone) == [b"first", *[b"committed"] * 3]


def test_a_member_with_the_role_reader_changes_no_record() -> None:
    with World(seed=1, invited=True) as world:
        (keeper,), (reader,) = world.spawn(1), world.spawn(1, role="reader")
        world.run_until(lambda: len(keeper.node.members()) == 2, within=10.0)

        async def ask(sender: Any, *requests: KeeperRequest) -> None:
            records = RecordsExtension.of(keeper.node).records
            await records.answer(SimpleNamespace(sender=sender.node.id, body=encode(requests)))

        async def length_after_a_notice(sender: Any) -> int:
            records = RecordsExtension.of(keeper.node).records
            records.on_notices(sender.node.id, encode([append(1, CREATED, regular_term(1 << 40))]))
            await asyncio.sleep(0.1)
            return (await records.keeper.read(Read(KEY))).header.seq

        world.run_in(keeper, ask(keeper, Create(KEY, Config((bytes(keeper.node.id), B, C)), [FIRST], b"")))
        world.run_in(keeper, ask(reader, Read(KEY), Find("order")))
        for write in (CREATE, Claim(KEY, 1), Commit(KEY, 1, CREATED), Note(KEY, "name", b""), Withdraw(KEY)):
            with pytest.raises(AccessDenied):
                world.run_in(keeper, ask(reader, Read(KEY), write))
        assert [world.run_in(keeper, length_after_a_notice(sender)) for sender in (reader, keeper)] == [1, 2]


# Judging copies


def test_a_new_ballot_is_above_every_one_that_may_be_in_use() -> None:
    high = 7 << log.NONCE_BITS | 99
    assert log.next_ballot([Header(KEY, CONFIG)], 0) > log.FIRST_TERM.ballot
    for fields in ({"promised": high}, {"term": regular_term(high)}, {"term": Term(0, 1, high)}):
        assert log.next_ballot([Header(KEY, CONFIG, **fields), Header(KEY, CONFIG)], 0) > high


def test_a_last_line_is_final_on_a_majority_unless_it_is_provisional() -> None:
    def is_committed(term: Term, *lengths: int, committed: int = 2) -> bool:
        copies = [Header(KEY, CONFIG, seq, term, committed=committed) for seq in lengths]
        return log.is_committed(copies[0], dict(zip(MEMBERS, copies, strict=False)))

    assert is_committed(ONE, 3, 3) and is_committed(ONE, 3, committed=3)
    assert not is_committed(ONE, 3, 2, 2) and not is_committed(Term(1, 2, 5), 3, 3, 3)


def test_a_copy_may_be_obsolete_beside_a_damaged_majority_or_outside_its_keepers() -> None:
    held, damaged = Answer(Code.DONE, Header(KEY, CONFIG)), Answer(Code.DAMAGED)
    assert log.may_be_obsolete(CONFIG, {D: held}) and log.may_be_obsolete(CONFIG, {A: held, B: damaged})
    assert not log.may_be_obsolete(CONFIG, {A: held, B: damaged, C: held})
    running = Header(KEY, CONFIG, 2, ONE)
    assert not log.is_obsolete(running, {B: Answer(Code.OTHER), C: Answer(Code.OTHER)})
