"""Each bug of the search benchmark is real: under faults placed by hand it breaks its program, but not the twin."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from bench.search.bugs import BUGS, Bug
from gossamer.sim import Plan, Planned
from gossamer.sim.base.place import is_of_library

SEEDS = range(8)  # they decide the programs' timers, and what a power failure loses


def fault(kind: str, begin_s: float, end_s: float, *parameters: Any) -> Planned:
    return Planned(round(begin_s * 1e9), round((end_s - begin_s) * 1e9), kind, parameters)


def times(first_s: float, last_s: float, step_s: float) -> list[float]:
    return [first_s + step * step_s for step in range(round((last_s - first_s) / step_s) + 1)]


def schedules(name: str) -> Iterator[list[Planned]]:
    """Yield the schedule for a bug, once for each time that is worth a try."""
    match name:
        case "vote_not_persisted":  # n3 votes for n1, restarts, and then gets the request of n2
            yield [
                fault("partition", 0, 2, "halves", ["n1"], ["n2"]),
                fault("kill", 0.1, 0.9, "n3"),
                fault("clog", 0, 0.95, "n1", "n3"),
                fault("kill", 0.96, 0.97, "n3"),
                fault("clog", 0, 0.99, "n2", "n3"),
            ]
        case "stale_vote_counted":  # the votes for n1 in term 1 arrive when the others have a leader for term 2
            yield [
                fault("kill", 0.1, 0.45, "n2"),
                fault("kill", 0.1, 0.45, "n3"),
                fault("clog", 0, 1.9, ["n2", "n3"], ["n1"]),
                fault("one_way", 1, 2, ["n1"], ["n2", "n3"]),
            ]
        case "duplicate_vote_counted":  # the minority elects a leader too
            yield [fault("partition", 0, 2, "halves", ["n1", "n2"], ["n3", "n4", "n5"]), fault("duplicates", 0, 2, 1.0)]
        case "prepare_not_synced":  # p1 loses power while the coordinator waits for p2
            yield [fault("clog", 0, 0.75, "p2", "coordinator"), fault("crash", 0.72, 1, "p1")]
        case "decision_sent_before_logged":  # p1 misses the commit, and the coordinator loses power during its fsync
            yield [
                fault("clog", 0, 0.75, "p2", "coordinator"),
                fault("one_way", 0.72, 1, "coordinator", "p1"),
                fault("slow_disk", 0.72, 0.8, "coordinator", 1.0),
                fault("crash", 0.76, 1, "coordinator"),
            ]
        case "participant_times_out":  # p1 is cut off after its vote
            yield [fault("clog", 0, 0.75, "p2", "coordinator"), fault("one_way", 0.72, 3.5, "coordinator", "p1")]
        case "no_fencing_token":  # w1 pauses between its read and its write
            for at in times(0.6, 1.0, 0.1):
                yield [fault("pause", at, 3.5, "w1")]
        case "lease_table_lost":  # w2 gets the token of the paused w1
            for at in times(0.6, 1.0, 0.1):
                yield [fault("kill", 0.1, 1.2, "w2"), fault("pause", at, 2.3, "w1"), fault("kill", 1.1, 1.2, "locks")]
        case "fence_not_persisted":  # the storage restarts just before w1 resumes
            for at in times(0.6, 1.0, 0.1):
                yield [fault("pause", at, 3.5, "w1"), fault("kill", 3.45, 3.49, "storage")]
        case "deduplication_in_memory" | "effect_and_key_in_two_steps":  # the server ends during the fsync of a sale
            yield [fault("slow_disk", 0.4, 1.05, "server", 5.0), fault("kill", 1.05, 1.2, "server")]
        case "request_counter_restarts":  # the reply to the first request reaches the next process
            yield [fault("clog", 0, 2.2, "server", "c1"), fault("kill", 1.05, 1.1, "c1")]
        case "ack_before_fsync":  # both replicas lose power between two syncs
            yield [fault("crash", 1.9, 2, "r1"), fault("crash", 1.9, 2, "r2")]
        case "log_cleared_before_checkpoint":  # the replica ends during one of the fsyncs of its first checkpoint
            for at in times(3.02, 3.1, 0.02):
                yield [fault("slow_disk", 2.99, at, "r1", 0.03), fault("kill", at, 3.3, "r1")]
        case "stale_backup_promoted":  # r2 misses writes, and returns when r1 is down
            yield [fault("kill", 0.1, 3, "r2"), fault("kill", 3, 6, "r1")]


def plan_of(schedule: list[Planned]) -> Plan:
    """Name the faults, and end the period of faults with the last of them."""
    faults = tuple(replace(planned, name=f"{planned.kind}.{number}") for number, planned in enumerate(schedule))
    return Plan(faults=faults, waits={0: max(planned.begin + planned.length for planned in faults)})


def scenario_of(bug: Bug, suffix: str = "") -> Any:
    return getattr(importlib.import_module(f"bench.search.bugs.{bug.file}"), bug.name + suffix)


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_a_schedule_breaks_the_program_but_not_its_twin(bug: Bug) -> None:
    for seed in SEEDS:
        for plan in map(plan_of, schedules(bug.name)):
            outcome = scenario_of(bug).run(seed, plan=plan)
            if outcome.error is not None:
                assert outcome.broke.where.startswith(f"AssertionError in {bug.file}.py:check:"), outcome.broke
                assert scenario_of(bug, "_fixed").run(seed, plan=plan).error is None
                return
    pytest.fail("no schedule broke the program")


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_the_program_passes_without_faults(bug: Bug) -> None:
    assert scenario_of(bug).run(0, plan=Plan(faults=())).error is None


def test_faults_can_target_the_programs() -> None:
    assert not any(is_of_library(scenario_of(bug).file) for bug in BUGS)
