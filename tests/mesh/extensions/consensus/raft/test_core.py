"""The core passes its scripts and random runs, and these find every mutant."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest

from gossamer.mesh.extensions.consensus.raft.interface import Busy, Diverged, Settings
from gossamer.mesh.extensions.consensus.raft.wire import Append, LogEntry, Message
from tests.mesh.extensions.consensus.raft.chaos import Chaos
from tests.mesh.extensions.consensus.raft.mutants import MUTANTS
from tests.mesh.extensions.consensus.raft.scripts import SCRIPTS, led_by_first


@pytest.mark.parametrize("name", SCRIPTS)
def test_script(name: str) -> None:
    SCRIPTS[name]()


@pytest.mark.parametrize("seeds", [range(8), pytest.param(range(8, 32), marks=pytest.mark.slow)], ids=str)
def test_random_runs_are_safe_make_progress_and_reach_the_rare_paths(seeds: range) -> None:
    total = sum((Chaos(seed).run() for seed in seeds), Counter[str]())
    assert set(total) == {"terms", "commits", "parts", "transfers", "lost_disks"}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if each.script else pytest.mark.slow) for name, each in MUTANTS.items()]
)
def test_a_mutant_is_found(name: str) -> None:
    mutant = MUTANTS[name]
    assert mutant.find(range(0 if mutant.script else 40))


def test_every_message_survives_encoding() -> None:
    sent = []
    for seed in range(2):
        chaos = Chaos(seed)
        chaos.run()
        sent += [message for _, _, message in chaos.cluster.sent]
    assert {type(each) for each in sent} == set(Message.__args__)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(sent), type=list[Message]) == sent


def test_entries_with_a_hole_are_not_decoded() -> None:
    with pytest.raises(msgspec.ValidationError, match="expected log entry 4, got 5"):
        msgspec.convert([5, 1, 1, 3, 1, 0, 0, [[5, 1]]], type=Message)


def test_a_leader_that_contradicts_a_committed_entry_is_reported() -> None:
    cluster, (a, b, _) = led_by_first()
    with pytest.raises(Diverged, match="committed entry 2"):
        cluster.deliver(a, b, Append(9, 1, 1, 1, 0, 0, (LogEntry(2, 9),)))


def test_waiting_reads_are_bounded() -> None:
    cluster, (a, _, _) = led_by_first(reads_max=2)
    reads = [cluster.read(a), cluster.read(a)]
    with pytest.raises(Busy, match="many reads"):
        cluster.read(a)
    cluster.run(5)
    assert {each.outcome for each in reads} == {"answered"}


@pytest.mark.parametrize("wrong", [{"heartbeat_ns": 10**10}, {"takeover_ns": 0}, {"message_bytes_max": 0}])
def test_impossible_settings_are_refused(wrong: dict[str, int]) -> None:
    with pytest.raises(ValueError, match="got Settings"):
        Settings(**wrong)
