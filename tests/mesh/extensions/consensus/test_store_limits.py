"""Repeated transactions and leases in a store that is at its limits, and is restored from snapshots."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.mesh.extensions.consensus.base.backend import Delete, Put, Transaction
from gossamer.mesh.extensions.consensus.base.errors import Compacted
from gossamer.mesh.extensions.consensus.embedded.wire import Checkpoint, Expire, Grant, Renew, Transact, encode
from gossamer.mesh.extensions.consensus.group.machine import GENERATION_STEP
from tests.mesh.extensions.consensus.test_store import KEYS, Voter

LIMITS = {"keys_bytes_max": 1000, "results_bytes_max": 1000, "history_bytes_max": 4000, "leases_max": 2}


def test_a_voter_that_restores_snapshots_reaches_each_limit_when_the_others_do() -> None:
    rng, voter, twin = Random(1), Voter(**LIMITS), Voter(**LIMITS)
    for _ in range(300):
        key, lease = rng.choice(KEYS), rng.randint(1, 3)
        write = rng.choice([Put(key, bytes(rng.randrange(200))), Put(key, b"", lease), Delete(key)])
        after = max(0, voter.read().revision - rng.randrange(8))
        transact = Transact(Transaction((), (write,), (), b"%d" % rng.randrange(8), after))
        command = encode(rng.choice([transact] * 5 + [Grant(lease, 5.0), Renew(lease), Expire(lease, 1)]))
        assert voter.machine.apply(command) == twin.machine.apply(command)
        snapshot = twin.machine.snapshot()
        assert voter.machine.snapshot() == snapshot
        twin = Voter(**LIMITS)
        twin.machine.restore(snapshot)


@pytest.mark.parametrize("write", [Put(b"a", b""), Delete(b"absent")], ids=["put", "no change"])
def test_a_repeat_gets_the_first_outcome_or_is_refused_however_much_came_between(write: Put | Delete) -> None:
    voter, sent = Voter(**LIMITS), []
    for number in range(12):
        if number == 10:
            voter.machine.advance(GENERATION_STEP)
        id, after = b"%d" % number, voter.read().revision
        sent.append((id, after, voter.write(write, id=id, after=after)))
        voter.machine.restore(voter.machine.snapshot())
        revision = voter.read().revision
        for id, after, outcome in sent:
            try:
                assert voter.write(write, id=id, after=after) == outcome
            except Compacted:
                assert id != sent[-1][0]
        assert voter.read().revision == revision


@pytest.mark.parametrize("late", [Checkpoint(7, 0, 0.5), Expire(7, 0), Grant(7, 1.0), None])
def test_neither_a_late_command_nor_a_new_leader_shortens_a_renewed_lease(late: Checkpoint | Expire | Grant) -> None:
    voter = Voter()
    voter.do(Grant(7, 10.0))
    voter.write(Put(b"a", b"", 7))
    voter.tick(6.0)
    voter.do(Renew(7))
    if late is None:
        voter.machine.lead(6.0)
    else:
        voter.do(late)
    voter.tick(15.9)
    assert voter.read().entries
    voter.tick(16.0)
    assert not voter.read().entries


def test_a_recovery_gives_a_lease_the_time_of_a_renewal_that_it_may_have_missed() -> None:
    voter = Voter()
    voter.do(Grant(7, 10.0))
    voter.write(Put(b"a", b"", 7))
    voter.tick(6.0)
    voter.machine.advance(GENERATION_STEP)
    voter.tick(15.9)
    assert voter.read().entries
