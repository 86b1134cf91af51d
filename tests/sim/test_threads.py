"""Threads run one at a time, in an order that the seed chooses, and block in virtual time."""

import asyncio
import queue
import selectors
import socket
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import AnotherThread
from gossamer.sim import NodeFailed, World
from gossamer.sim.loop import step_timeout

MACHINES = {"host": lambda world: world.host("a"), "spawned": lambda world: world.spawn(1)[0]}
on_both = pytest.mark.parametrize("machine", MACHINES.values(), ids=MACHINES)


def run_threads(seed, functions):
    def main():
        for function in functions:
            threading.Thread(target=function).start()

    with World(seed) as world:
        host = world.host("a", main)
        world.run_until(lambda: not host.alive, within=100)
        return world.now


@settings(max_examples=30)
@given(
    seed=st.integers(0, 1000),
    kind=st.sampled_from([threading.Lock, threading.RLock, threading.Condition, threading.Semaphore]),
    holds=st.lists(st.integers(0, 3), min_size=1, max_size=5),
)
def test_a_lock_that_is_older_than_the_world_admits_one_thread_at_a_time(seed, kind, holds):
    lock, inside = kind(), []

    def hold(seconds):
        with lock:
            inside.append(seconds)
            time.sleep(seconds)
            assert [inside.pop(), *inside] == [seconds]

    took = run_threads(seed, [lambda seconds=seconds: hold(seconds) for seconds in holds])
    assert took == pytest.approx(sum(holds), abs=0.1)


@settings(max_examples=20)
@given(seed=st.integers(0, 1000), kind=st.sampled_from([queue.SimpleQueue, queue.Queue, lambda: queue.Queue(1)]))
def test_a_queue_hands_over_each_item_once_and_times_out(seed, kind):
    items, taken = kind(), []

    def produce():
        for number in range(5):
            items.put(number)

    def consume():
        with pytest.raises(queue.Empty):
            while True:
                taken.append(items.get(timeout=7))

    assert run_threads(seed, [consume, consume, produce, produce]) == pytest.approx(7, abs=0.1)
    assert sorted(taken) == sorted([*range(5)] * 2)


def test_a_condition_is_taken_again_after_its_holder_has_slept():
    changed, seen = threading.Condition(), []

    def wait():
        with changed:
            assert changed.wait_for(lambda: seen, 10)
            seen.append("woken")

    def notify():
        time.sleep(1)
        with changed:
            changed.notify()
            time.sleep(1)
            seen.append("notified")

    run_threads(0, [wait, notify])
    assert seen == ["notified", "woken"]


def test_the_seed_decides_a_race_between_two_critical_sections():
    def total(seed):
        lock, count = threading.Lock(), [0]

        def add():
            with lock:
                seen = count[0]
            with lock:
                count[0] = seen + 1

        run_threads(seed, [add, add])
        return count[0]

    totals = [total(seed) for seed in range(12)]
    assert set(totals) == {1, 2}
    assert totals == [total(seed) for seed in range(12)]


@on_both
def test_a_blocking_call_in_a_coroutine_stops_its_own_loop_only(machine):
    ticks = {"own": [], "other": []}

    async def tick(name):
        while True:
            await asyncio.sleep(1)
            ticks[name].append(round(world.now - began))

    async def block():
        await asyncio.sleep(0.1)
        time.sleep(2)  # noqa: ASYNC251
        with ThreadPoolExecutor() as pool:
            futures = [pool.submit(time.sleep, 1) for _ in range(3)]
            assert len([*as_completed(futures)]) == 3

    with World() as world:
        own, other = machine(world), world.host("b")
        world.start_in(own, tick("own"))
        world.start_in(other, tick("other"))
        began = world.now
        world.start_in(own, block())
        for _ in range(9):
            world.run_for(0.5)
    assert ticks == {"own": [3, 4], "other": [1, 2, 3, 4]}


@on_both
def test_threads_freeze_and_die_with_their_process_and_leave_its_locks_and_pools_usable(machine):
    lock, pool, seen = threading.Lock(), ThreadPoolExecutor(1), []

    def work():
        with lock:
            try:
                time.sleep(1)
            finally:
                seen.append(round(world.now))

    async def submit():
        await asyncio.get_running_loop().run_in_executor(pool, work)

    with World() as world:
        shop = machine(world)
        world.start_in(shop, submit())
        world.run_for(0.1)
        with shop.pause():
            world.run_for(5)
        world.start_in(shop, submit())
        world.run_for(0.1)
        with shop.crash():
            world.run_for(4)
        world.run_in(shop, submit())
        assert seen == [5, 10]


def test_the_thread_checks_of_drivers_and_nodes_hold_as_on_a_real_machine():
    async def use(database):
        database.execute("select 1")
        with pytest.raises(sqlite3.ProgrammingError):
            await asyncio.to_thread(database.execute, "select 1")
        database.close()

    def main():
        asyncio.run(use(sqlite3.connect(":memory:")))

    def in_a_thread():
        thread = threading.Thread(target=main)
        thread.start()
        thread.join()  # pools refuse work once the main thread has ended

    with World() as world:
        threaded = world.host("b", in_a_thread)
        host, (spawned,) = world.host("a", main), world.spawn(1)
        with pytest.raises(AnotherThread):
            world.run_in(spawned, asyncio.to_thread(spawned.node.counter("hits").increment))
        world.run_until(lambda: host.exit_code == threaded.exit_code == 0)


def test_the_test_wakes_a_thread_between_two_runs():
    go = threading.Event()
    with World() as world:
        host = world.host("a", go.wait)
        world.run_for(5)
        assert host.alive
        go.set()
        world.run_until(lambda: host.exit_code == 0)


def test_a_thread_that_never_blocks_fails_the_run(monkeypatch):
    monkeypatch.setattr(step_timeout, "STEP_CPU_S", 0.2)

    def spin():
        while True:
            pass

    with pytest.raises(NodeFailed, match=r"a/1 .*thread.*is blocking"):
        run_threads(0, [spin])


@pytest.mark.parametrize("kind", [queue.Queue, queue.SimpleQueue, asyncio.Queue])
def test_a_crashed_reader_takes_no_item_of_a_queue_of_the_test(kind):
    items = kind()
    with World() as world:
        host = world.host("a", items.get)
        host.crash().remove()
        items.put_nowait("tea")
        world.run_until(lambda: host.exit_code == 0)


def test_threads_that_wait_for_each_others_locks_fail_the_run():
    a, b = threading.Lock(), threading.RLock()

    def take(first, second):
        with first:
            time.sleep(1)
            with second:
                pass

    run_threads(0, [lambda: take(a, b)] * 3)
    with pytest.raises(NodeFailed, match=r"2 threads.*locks"):
        run_threads(0, [lambda: take(a, b), lambda: take(b, a)])


@pytest.mark.parametrize("selector", [selectors.SelectSelector, selectors.DefaultSelector])
@pytest.mark.parametrize("seed", range(3))
def test_a_loop_on_a_writable_socket_does_not_starve_other_threads(selector, seed):
    """waitress spins like this while a worker thread holds the lock of a reply."""
    finished = []

    def main():
        one, other = socket.socketpair()
        with one, other, selector() as poller:
            poller.register(one, selectors.EVENT_WRITE)
            go = threading.Event()
            threading.Thread(target=lambda: finished.append(go.wait())).start()
            go.set()
            while not finished:
                assert poller.select(1)

    with World(seed) as world:
        host = world.host("a", main)
        world.run_until(lambda: not host.alive, within=1)
    assert finished == [True]
