"""The replicated keys and leases, beside a model that keeps every revision."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.mesh.extensions.consensus.base.backend import (
    TRANSACTION_BYTES_MAX,
    Changes,
    Compare,
    Delete,
    Get,
    Outcome,
    Page,
    Put,
    Range,
    StoredKey,
    Transaction,
)
from gossamer.mesh.extensions.consensus.base.errors import Compacted, ConsensusFull, ConsensusRefused, LeaseLost
from gossamer.mesh.extensions.consensus.embedded.machine import KeyValueMachine
from gossamer.mesh.extensions.consensus.embedded.store import Limits
from gossamer.mesh.extensions.consensus.embedded.wire import (
    Command,
    Grant,
    Read,
    Renew,
    Revoke,
    Transact,
    Watch,
    decode_result,
    encode,
)
from gossamer.mesh.extensions.consensus.group.machine import GENERATION_STEP, VALUE_BYTES_MAX

ALL = Range(b"a", b"z")
KEYS = [b"a", b"b", b"ba", b"c", b"d"]


class Voter:
    def __init__(self, **limits: int) -> None:
        self.now = 0.0
        self.machine = KeyValueMachine(lambda: self.now, Limits(**limits))

    def do(self, command: Command) -> bool:
        return decode_result(self.machine.apply(encode(command)), bool)

    def write(self, *then: Put | Delete | Get, id: bytes = b"", after: int = 0) -> Outcome:
        return decode_result(self.machine.apply(encode(Transact(Transaction((), then, (), id, after)))), Outcome)

    def read(self, keys: Range = ALL, limit: int = 1000, revision: int = 0) -> Page:
        raw = self.machine.read(encode(Read(keys, limit, revision)), self.now)
        assert len(raw) <= VALUE_BYTES_MAX
        return decode_result(raw, Page)

    def watch(self, after: int, keys: Range = ALL) -> Changes | None:
        raw = self.machine.peek(encode(Watch(keys, after)))
        assert len(raw or b"") <= VALUE_BYTES_MAX
        return None if raw is None else decode_result(raw, Changes)

    def tick(self, now: float) -> None:
        self.now = now
        for each in self.machine.due(now):
            self.machine.apply(each)


@pytest.mark.parametrize("seed", range(8))
def test_it_agrees_with_a_model_and_with_a_voter_that_restores_snapshots(seed: int) -> None:
    rng, voter, twin = Random(seed), Voter(history_bytes_max=12_000), Voter(history_bytes_max=12_000)
    states: dict[int, dict[bytes, StoredKey]] = {1: {}}
    for step in range(120):
        now, lease = max(states), rng.choice([1, 2])
        state = dict(states[now])
        commands: list[Command] = [Grant(lease, 5.0)]
        if rng.random() < 0.15:
            commands.append(Revoke(lease))
            state = {key: each for key, each in state.items() if each.lease != lease}
        else:
            compare = Compare(rng.choice(KEYS), rng.choice(["created", "modified"]), rng.choice([0, now]))
            then, otherwise = (
                tuple(rng.choice([Put(key, b"%d" % step), Put(key, b"", lease), Delete(key)]) for key in keys)
                for keys in (rng.sample(KEYS, 2), rng.sample(KEYS, 1))
            )
            commands.append(Transact(Transaction((compare,), then, otherwise)))
            actual = getattr(state[compare.key], compare.field) if compare.key in state else 0
            for each in then if actual == compare.revision else otherwise:
                old = state.pop(each.key, None)
                if isinstance(each, Put):
                    state[each.key] = StoredKey(
                        each.key, each.value, old.created if old else now + 1, now + 1, each.lease
                    )
        if state != states[now]:
            states[now + 1] = state
        for command in commands:
            assert voter.machine.apply(encode(command)) == twin.machine.apply(encode(command))
        if step % 7 == 0:
            twin.machine.restore(twin.machine.snapshot())
        assert voter.machine.snapshot() == twin.machine.snapshot()
        assert voter.read().revision == max(states)

        then_at = max(1, max(states) - rng.randrange(20))
        if then_at < voter.machine.store.history.oldest:
            with pytest.raises(Compacted):
                twin.read(revision=then_at)
            with pytest.raises(Compacted):
                twin.watch(then_at)
            continue
        wanted = [each for key, each in sorted(states[then_at].items()) if key >= b"b"]
        assert twin.read(Range(b"b", b"z"), 2, then_at) == Page((*wanted[:2],), then_at, len(wanted) > 2)
        values = {key: each.value for key, each in states[then_at].items()}
        for event in (twin.watch(then_at) or Changes((), 0)).events:
            values |= {event.key: event.value}
        assert {key: it for key, it in values.items() if it is not None} == {k: it.value for k, it in state.items()}
    assert voter.machine.store.history.oldest


def test_a_full_store_refuses_a_whole_transaction_and_still_deletes_and_locks() -> None:
    voter = Voter(keys_bytes_max=1000, leases_max=1)
    voter.write(Put(b"a", bytes(700)))
    before = voter.machine.snapshot()
    with pytest.raises(ConsensusFull, match="1000 bytes"):
        voter.write(Put(b"a", bytes(600)), Put(b"b", b""))
    with pytest.raises(LeaseLost):
        voter.write(Delete(b"a"), Put(b"b", b"", 7))
    with pytest.raises(ConsensusRefused):
        decode_result(voter.machine.apply(b"\xc1"), bool)
    assert voter.machine.snapshot() == before
    voter.do(Grant(7, 1.0))
    with pytest.raises(ConsensusFull, match="leases"):
        voter.do(Grant(8, 1.0))
    voter.write(Put(b"c", bytes(100), 7))
    assert voter.write(Delete(b"a"), Put(b"b", bytes(700))).deleted == 1


def test_large_values_come_in_results_that_fit_into_a_message() -> None:
    voter = Voter()
    for key in KEYS:
        voter.write(Put(key, bytes(TRANSACTION_BYTES_MAX - 2)))
    assert (len(voter.read().entries), voter.read().has_more) == (1, True)
    assert [(changes := voter.watch(after)) and changes.revision for after in (1, 2, 6)] == [2, 3, None]
    with pytest.raises(ValueError, match=r"read at most"):
        voter.write(Delete(b"c"), Get(b"a"), Get(b"b"))


def test_a_repeated_transaction_has_its_effect_once_or_is_refused() -> None:
    voter = Voter(results_bytes_max=1000)
    first = voter.write(Put(b"a", b"first"), id=b"1", after=1)
    voter.write(Put(b"a", b"second"))
    voter.machine.restore(voter.machine.snapshot())
    assert voter.write(Put(b"a", b"first"), id=b"1", after=1) == first
    for id in b"2345":
        voter.write(Delete(b"absent"), id=bytes([id]), after=voter.read().revision)
    with pytest.raises(Compacted) as refusal:
        voter.write(Put(b"a", b"first"), id=b"1", after=1)
    assert voter.read().entries[0].value == b"second"
    assert voter.write(Put(b"b", b""), id=b"6", after=refusal.value.oldest).succeeded


def test_a_quiet_watch_stays_within_the_history() -> None:
    voter, after = Voter(history_bytes_max=20_000), 1
    for _ in range(200):
        voter.write(Put(b"a", b""))
        voter.machine.restore(voter.machine.snapshot())  # as if each poll went to another voter
        if changes := voter.watch(after, Range.of_key(b"b")):
            after = changes.revision
    assert after >= voter.machine.store.history.oldest > 100


def test_a_lease_ends_after_its_last_renewal_and_an_overtaken_expiry_does_nothing() -> None:
    voter = Voter()
    voter.do(Grant(7, 3.0))
    voter.write(Put(b"a", b"", 7))
    voter.tick(2.9)
    voter.now = 3.0
    (expiry,) = voter.machine.due(3.0)
    voter.do(Renew(7))
    voter.machine.apply(expiry)
    voter.tick(5.9)
    assert voter.read().entries
    voter.tick(6.0)
    assert not voter.read().entries
    with pytest.raises(LeaseLost):
        voter.do(Renew(7))


def test_a_new_leader_leaves_time_for_a_renewal_but_not_a_whole_time_to_live() -> None:
    voter = Voter()
    voter.do(Grant(7, 30.0))
    voter.machine.lead(40.0)
    voter.tick(40.9)
    assert voter.machine.store.leases
    voter.tick(41.0)
    assert not voter.machine.store.leases


@pytest.mark.parametrize("seed", range(10))
def test_restarts_neither_shorten_a_lease_nor_keep_it_for_ever(seed: int) -> None:
    """Checkpoints are applied late, also after a further renewal. A restart replays the log or restores a snapshot."""
    voter, rng, log, late, renewed = Voter(), Random(seed), [encode(Grant(7, 60.0))], [], 0
    voter.machine.apply(log[0])
    for now in range(1, 400):
        voter.now = now
        if now < 200 and now - renewed >= rng.randrange(25, 55):
            renewed, late = now, [encode(Renew(7)), *late]
        for each in late:
            log.append(each)
            voter.machine.apply(each)
        late = [*voter.machine.due(now)]
        if now % 35 == 0:
            snapshot, voter.machine = voter.machine.snapshot(), KeyValueMachine(lambda: voter.now)
            if rng.random() < 0.5:
                voter.machine.restore(snapshot)
            else:
                for each in log:
                    voter.machine.apply(each)
        assert voter.machine.store.leases or now >= renewed + 60
    assert not voter.machine.store.leases


def test_after_a_recovery_versions_are_greater_and_old_leases_run_out() -> None:
    voter = Voter()
    voter.do(Grant(7, 3.0))
    voter.write(Put(b"a", b"", 7))
    voter.machine.advance(GENERATION_STEP)
    assert voter.write(Put(b"b", b"")).revision > 1 << 40
    with pytest.raises(Compacted):
        voter.watch(2)
    with pytest.raises(LeaseLost):
        voter.do(Renew(7))
    voter.tick(3.0)
    assert [each.key for each in voter.read().entries] == [b"b"]
