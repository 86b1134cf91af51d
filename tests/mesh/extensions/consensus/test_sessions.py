"""A command takes effect once, however often it is sent, and its caller learns the truth about it."""

from __future__ import annotations

import asyncio
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec import msgpack

from gossamer.mesh.extensions.consensus.base.errors import NoQuorum, OutcomeUnknown
from gossamer.mesh.extensions.consensus.group import sessions
from gossamer.mesh.extensions.consensus.group.forwarder import Forwarder
from gossamer.mesh.extensions.consensus.group.sessions import ReplicatedState
from gossamer.mesh.extensions.consensus.group.wire import (
    Advance,
    Batch,
    Commands,
    Opened,
    OpenSession,
    Refused,
    Results,
    Roster,
)
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId
from tests.fake_env import FakeEnv

LEADER = NodeId(bytes(32))


class Ledger:
    """A state machine that lists its commands. The result of each is its position."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, command: bytes) -> bytes:
        self.commands.append(command)
        return self.result_of(len(self.commands) - 1)

    @staticmethod
    def result_of(position: int) -> bytes:
        return b"%04d" % position

    def advance(self, generation: int) -> None:
        self.commands.append(b"generation %d" % generation)

    def snapshot(self) -> bytes:
        return msgpack.encode(self.commands)

    def restore(self, snapshot: bytes) -> None:
        self.commands = msgpack.decode(snapshot)


def restored(state: ReplicatedState, *, with_sessions: bool = True) -> ReplicatedState:
    other = ReplicatedState(Ledger())
    other.restore(state.snapshot(with_sessions=with_sessions))
    return other


@pytest.mark.parametrize(("sessions_max", "results_max"), [(3, 1000), (1000, 7)])
def test_repeated_and_late_commands_apply_once_across_snapshots_until_their_session_expires(
    monkeypatch: pytest.MonkeyPatch, sessions_max: int, results_max: int
) -> None:
    monkeypatch.setattr(sessions, "SESSIONS_MAX", sessions_max)
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX", results_max * (4 + sessions.RESULT_OVERHEAD_BYTES))
    rng, state = Random(1), ReplicatedState(Ledger())
    opened: list[int] = []
    floors: dict[int, int] = {}  # of the live sessions, the least recently used first
    ran: list[tuple[int, int]] = []
    for index in range(1, 500):
        if not opened or rng.random() < 0.1:
            assert state.apply(index, msgpack.encode(OpenSession())) == []
            opened.append(index)
            floors[index] = 0
        else:
            session = rng.choice(opened[-4:])
            floor = max(0, floors.get(session, 0) + rng.randint(-2, 1))
            numbers = sorted(rng.sample(range(floor, floor + 4), 2))
            expected = None
            if session in floors:
                floors[session] = max(floor, floors.pop(session))
                awaited = [(session, number) for number in numbers if number >= floors[session]]
                ran += [call for call in awaited if call not in ran]
                expected = [(call[1], Ledger.result_of(ran.index(call))) for call in awaited]
            entry = Commands(session, floor, [(number, b"%d %d" % (session, number)) for number in numbers])
            assert state.apply(index, msgpack.encode(entry)) == expected
        while len(floors) > sessions_max or sum(number >= floors.get(id, 999) for id, number in ran) > results_max:
            del floors[next(iter(floors))]
        if rng.random() < 0.2:
            state = restored(state)
    assert state.machine.commands == [b"%d %d" % call for call in ran]


def test_a_generation_is_entered_once_and_a_new_group_keeps_it_but_no_session() -> None:
    state = ReplicatedState(Ledger())
    state.apply(1, msgpack.encode(OpenSession()))
    for index, generation in enumerate((5, 5, 3, 5, 6), 2):
        state.apply(index, msgpack.encode(Advance(generation)))
        state = restored(state, with_sessions=False)
    assert state.apply(7, msgpack.encode(Commands(1, 0, [(1, b"late")]))) is None
    state.apply(8, msgpack.encode(Commands(0, 0, [(0, b"own"), (0, b"too")])))
    assert state.machine.commands == [b"generation 5", b"generation 6", b"own", b"too"]


class Member:
    """A forwarder, and voters that lose, delay and refuse its batches."""

    def __init__(self, rng: Random) -> None:
        self.rng, self.env, self.state = rng, FakeEnv(), ReplicatedState(Ledger())
        self.indexes, self.term = count(1), 1
        self.sent: list[Batch] = []
        self.deposed: list[Batch] = []  # the next leader may still commit them
        env = self.env
        context = SimpleNamespace(
            rng=env.rng,
            clock=lambda: env.mono() / SECOND,
            call_later=lambda seconds, call: env.call_at(env.mono() + int(seconds * SECOND), call),
            rights=SimpleNamespace(guard=None),
        )
        self.directory = SimpleNamespace(group="a", groups={"a": 0}, roster=lambda _: Roster(0, (), (), {}), name=str)
        self.forwarder = Forwarder(context, self.directory, self.send)

    def send(self, node: NodeId, note: Any) -> bool:
        self.sent.append(note)
        return True

    def commit(self, batch: Batch) -> Opened | Refused | Results:
        if batch.group != self.directory.group:
            return Refused(batch.attempt, "unavailable")
        index = next(self.indexes)
        entry = OpenSession() if batch.kind == "open" else Commands(batch.session, batch.floor, batch.items)
        results = self.state.apply(index, msgpack.encode(entry))
        if results is None:
            return Refused(batch.attempt, "expired")
        return Opened(batch.group, batch.attempt, index) if batch.kind == "open" else Results(results)

    def answer(self, note: Opened | Refused | Results) -> None:
        forwarder = self.forwarder
        {Opened: forwarder.on_opened, Refused: forwarder.on_refused, Results: forwarder.on_results}[type(note)](note)

    def step(self, fault: str) -> None:
        self.term += fault == "election"
        self.forwarder.on_leader(self.term, LEADER)
        self.env.run_for(0.1)
        if fault in ("expiry", "recovery"):
            self.state = restored(self.state, with_sessions=False)
        if fault == "recovery":
            self.directory.group += "a"
            self.directory.groups = {self.directory.group: 0}
            self.indexes = count(1)
            self.forwarder.on_directory()
        if self.deposed and self.rng.random() < 0.3:
            self.commit(self.deposed.pop())
        if not self.sent:
            return
        batch = self.sent.pop(self.rng.randrange(len(self.sent)))
        if fault in ("unavailable", "deposed"):
            self.deposed += [batch] * (fault == "deposed")
            self.answer(Refused(batch.attempt, fault))
        elif fault == "lost answer":
            self.commit(batch)
        elif fault != "lost batch":
            self.answer(self.commit(batch))


@pytest.mark.parametrize("ends", [(), ("expiry",), ("recovery",)], ids=["one session", "expiry", "recovery"])
async def test_a_write_returns_its_one_result_and_fails_for_certain_only_if_it_has_no_effect(ends: tuple) -> None:
    faults = ["", "", "", "election", "unavailable", "deposed", "lost answer", "lost batch", *ends]
    for seed in range(12):
        rng = Random(seed)
        member, calls = Member(rng), {}
        for number in range(40):
            if rng.random() < 0.5:
                body, timeout = b"%d" % number, rng.choice([0.25, 0.55, 1000.0])
                calls[body, timeout] = asyncio.ensure_future(member.forwarder.call("write", body, "a write", timeout))
            await asyncio.sleep(0)
            member.step(rng.choice(faults))
        for _ in range(200):
            if member.forwarder.calls or member.sent or member.deposed:
                member.step("")
        assert not member.forwarder.calls, seed
        outcomes = await asyncio.gather(*calls.values(), return_exceptions=True)
        applied = member.state.machine.commands
        assert len(set(applied)) == len(applied), seed
        for (body, timeout), outcome in zip(calls, outcomes, strict=True):
            if isinstance(outcome, NoQuorum):
                assert ends or timeout < 1, seed
                assert isinstance(outcome, OutcomeUnknown) or body not in applied, seed
            else:
                assert outcome == Ledger.result_of(applied.index(body)), seed


@pytest.mark.parametrize("fault", ["unavailable", "deposed", "lost batch", "lost answer"])
async def test_the_outcome_of_a_write_that_times_out_is_unknown_unless_no_leader_has_taken_it(fault: str) -> None:
    member = Member(Random(0))
    call = asyncio.ensure_future(member.forwarder.call("write", b"x", "a write", 1.0))
    await asyncio.sleep(0)
    member.step("")  # opens the session
    member.step(fault)
    member.env.run_for(1.0)
    with pytest.raises(NoQuorum) as raised:
        await call
    assert isinstance(raised.value, OutcomeUnknown) == (fault != "unavailable")


async def test_a_member_opens_a_new_session_in_a_new_group_where_its_id_may_be_that_of_another() -> None:
    member = Member(Random(0))
    for fault in ("", "recovery"):
        member.step(fault)
        call = asyncio.ensure_future(member.forwarder.call("write", b"x", "a write", 1.0))
        await asyncio.sleep(0)
        member.step("lost batch" if fault else "")
        member.term += 1
        member.forwarder.on_leader(member.term, LEADER)
        member.env.run_for(0.01)
        assert [batch.kind for batch in member.sent] == ["open" if fault else "write"]
        member.step("")
        member.step("")
        await call
