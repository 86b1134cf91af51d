"""What seeds search for: thread races, deploys and partitions. And what a power cut spares."""

import contextlib
import json
import logging
import os
import signal
import sqlite3
import sys
import threading
import time
import urllib.parse
from functools import partial
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer.sim import Nemesis, NodeFailed, Plan, Planned, World, draw_plan
from gossamer.sim.chaos.nemesis import SIGTERM_GRACE_S

SECOND = 10**9


@pytest.fixture(autouse=True)
def empty_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


# -- thread races ------------------------------------------------------------------------------------------------------


def plus_one(number):
    return number + 1


def by_own_function(counts):
    counts["n"] = plus_one(counts["n"])


def by_builtin(counts):
    counts["n"] = counts.get("n") + 1


def by_library(counts):
    counts["n"] = json.loads(f"{counts['n'] + 1}")


def counting(increment, lock):
    def work(counts):
        with lock:
            increment(counts)

    for _ in range(5):
        counts = {"n": 0}
        thread = threading.Thread(target=work, args=[counts])
        thread.start()
        work(counts)
        thread.join()
        assert counts["n"] == 2, "lost update"


def run(seed, program, **options):
    with World(seed, **options) as world:
        world.host("app", program)
        world.run_for(1)
    return world


def fails(seed, program, **options):
    try:
        run(seed, program, **options)
    except NodeFailed as error:
        assert "lost update" in str(error)
        return True
    return False


@pytest.mark.parametrize("increment", [by_own_function, by_builtin, by_library])
def test_a_missing_lock_is_found_and_a_lock_cures_it(increment):
    racy = partial(counting, increment, contextlib.nullcontext())
    seed = next(seed for seed in range(100) if fails(seed, racy))
    assert fails(seed, racy)
    assert not fails(seed, racy, plan=Plan(left_out=frozenset({"preemption"})))
    assert not any(fails(other, partial(counting, increment, threading.Lock())) for other in range(seed + 5))
    assert sys.getprofile() is None


class Order:
    def __str__(self):
        return f"order {plus_one(1)}"


def in_threads(work):
    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def test_thread_switches_depend_on_no_cache_and_no_log_level(caplog):
    def work():
        urllib.parse.urlsplit("http://shop/orders")
        logging.getLogger().info("%s", Order())
        print(plus_one(1))

    switches = 0
    for seed in range(12):
        urllib.parse.urlsplit.cache_clear()
        cold = run(seed, partial(in_threads, work))
        with caplog.at_level(logging.INFO):
            warm = run(seed, partial(in_threads, work))
        assert cold.trace_hash == warm.trace_hash
        switches += cold.stats["faults"].get("preemption", 0)
    assert switches


def test_a_computation_takes_almost_no_virtual_time_and_sqlite_may_call_the_app():
    def program():
        db = sqlite3.connect(":memory:", check_same_thread=False)
        db.create_function("plus_one", 1, plus_one)

        def work():
            assert db.execute("SELECT plus_one(1) UNION ALL SELECT plus_one(2)").fetchall() == [(2,), (3,)]
            sum(map(plus_one, range(12_000)))

        began = time.monotonic()
        in_threads(work)
        assert time.monotonic() - began < 0.01

    assert [run(seed, program).nodes[0].exit_code for seed in range(4)] == [0] * 4


# -- drawn faults ------------------------------------------------------------------------------------------------------


def draining(events, seconds):
    def drain(*_):
        events.append("sigterm")
        time.sleep(seconds)
        events.append("drained")
        sys.exit(0)

    signal.signal(signal.SIGTERM, drain)
    events.append("start")
    while True:
        time.sleep(0.1)


@pytest.mark.parametrize(("seconds", "end"), [(SIGTERM_GRACE_S - 1, ["drained"]), (SIGTERM_GRACE_S + 1, [])])
def test_a_deploy_waits_for_the_grace_period_and_always_restarts(seconds, end):
    events = []
    with World() as world:
        world.host("app", partial(draining, events, seconds))
        nemesis = Nemesis(world, [Planned(SECOND, SECOND, "sigterm", ("app",), "sigterm.1")])
        nemesis.run(2)
        nemesis.end()
    assert events == ["start", "sigterm", *end, "start"]


def two_programs_under_faults(seed, plan=None):
    with World(seed, plan=plan) as world:
        first = world.host("app", partial(draining, [], 1))
        programs = [first, first.spawn(partial(draining, [], 20), restart=seed % 2), world.host("other")]
        nemesis = Nemesis(world, draw_plan(world, 10))
        nemesis.run(10)
        nemesis.end()
        world.run_for(11)
        assert all(program.answers for program in programs)
    return world


@pytest.mark.parametrize("seeds", [20, pytest.param(200, marks=pytest.mark.slow)])
def test_all_programs_run_after_any_plan_and_its_record_repeats_it(seeds):
    hit = set()
    for seed in range(seeds):
        world = two_programs_under_faults(seed)
        record = Plan(faults=tuple(world.planned), waits=world.stretched)
        assert two_programs_under_faults(seed, record).trace_hash == world.trace_hash, seed
        hit |= {(fault.kind, fault.text.startswith("app (")) for fault in world.faults if fault.fired}
    assert hit >= {("sigterm", False), ("pause", False), ("pause", True), ("kill", True)}


def test_some_seeds_have_only_deploys_and_some_only_partitions():
    plans = set()
    for seed in range(100):
        with World(seed) as world:
            world.host("a")
            world.host("b")
            plans.add(frozenset(planned.kind for planned in draw_plan(world, 10) if "spare" not in planned.name))
    assert {"sigterm"} in plans
    assert {"partition", "one_way", "loss"} in plans


# -- write-back --------------------------------------------------------------------------------------------------------


@settings(max_examples=25, deadline=None)
@given(
    pauses=st.lists(st.sampled_from([1, 25, 61, 86_400]), min_size=1, max_size=6),
    disk=st.sampled_from(["lost", "drawn"]),
)
@example(pauses=[25, 25, 25, 25, 1], disk="lost")
def test_a_power_cut_spares_every_change_that_is_a_minute_old(pauses, disk):
    def program():
        with Path("log").open("ab", buffering=0) as log:
            for number, pause in enumerate(pauses):
                log.write(b"x")
                Path("new").write_text("whole")
                os.replace("new", f"file{number}")  # noqa: PTH105
                time.sleep(pause)
        time.sleep(10)

    with World(len(pauses)) as world:
        host = world.host("app", program)
        world.run_for(sum(pauses))
        host.crash(disk)
        for number in range(len(pauses)):
            if sum(pauses[number:]) > 60:
                assert host.path(f"file{number}").read_text() == "whole"
                assert len(host.path("log").read_bytes()) > number
            elif disk == "lost":
                assert not host.path(f"file{number}").exists()


def test_the_clock_of_a_host_jumps_by_at_most_a_day():
    with World(1) as world:
        world.host("a")
        plan = draw_plan(world, 1000, ["skew", "strobe"], aimed=False)
    assert max(fault.parameters[1] for fault in plan) == 86400
