"""The system's Env: time that is never early, threads that never hurt the loop, tasks that never fail in silence."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from gossamer import Node
from gossamer.mesh.state.disk.memory import open_storage
from gossamer.transport.base import MILLISECOND, Env, StorageFault, Thread
from gossamer.transport.errors import Misuse
from gossamer.transport.system_env import OFFLOADS_MAX, SystemEnv
from tests.transport.sockets import WAIT_S

OTHERS: list[threading.Thread] = []


def storage(data: str | None) -> Any:
    return ("storage", data)


def threads() -> list[threading.Thread]:
    """Ours that run, less those of other tests."""
    return [each for each in threading.enumerate() if each.name.startswith("gossamer-") and each not in OTHERS]


@pytest.fixture
async def env() -> AsyncIterator[SystemEnv]:
    made = SystemEnv(storage)
    yield made
    await made.close()


async def test_it_is_an_env(env: SystemEnv) -> None:
    seam: Env = env
    assert seam.open_storage("d") == ("storage", "d")
    assert abs(seam.now() - time.time_ns()) < 5_000_000_000
    assert len(seam.entropy(16)) == 16
    assert seam.entropy(16) != seam.entropy(16)
    assert [source.name for source in seam.discoveries()] == ["scout", "mdns"]


@pytest.mark.posix
async def test_the_seed_is_kept_in_the_data_directory_and_refused_when_others_can_read_it(
    env: SystemEnv, tmp_path: Path
) -> None:
    data = tmp_path / "node"
    seed = env.load_seed(str(data))
    assert len(seed) == 32
    assert env.load_seed(str(data)) == seed
    assert env.load_seed(None) != env.load_seed(None)
    [key] = data.glob("*.key")
    key.chmod(0o644)
    with pytest.raises(StorageFault, match=str(key)):
        env.load_seed(str(data))


async def test_a_timer_rings_once_in_order_and_never_early(env: SystemEnv) -> None:
    rang: list[tuple[int, int]] = []
    done = asyncio.Event()

    def ring(due: int) -> None:
        rang.append((due, env.mono()))
        if len(rang) == 4:
            done.set()

    while True:
        start = env.mono()
        dues = [start + after * MILLISECOND + 333 for after in (7, 3, 5, 0)]
        timers = [env.call_at(due, lambda due=due: ring(due)) for due in dues]
        if env.mono() - start < MILLISECOND:  # else the process was paused, and overdue timers have no order
            break
        for timer in timers:
            timer.cancel()
    off = env.call_at(start + MILLISECOND, lambda: ring(-1))
    off.cancel()
    off.cancel()
    assert rang == []  # never inside the call
    await asyncio.wait_for(done.wait(), WAIT_S)
    assert [due for due, _ in rang] == sorted(due for due, _ in rang)
    assert all(at >= due > 0 for due, at in rang)


async def test_streams_are_their_own_and_a_seed_repeats_them() -> None:
    one, two, other = SystemEnv(storage, seed=b"s"), SystemEnv(storage, seed=b"s"), SystemEnv(storage)
    one.rng("noise").random()
    draws = [each.rng("a").getrandbits(64) for each in (one, two, other)]
    assert draws[0] == draws[1] != draws[2]
    assert one.rng("a") is one.rng("a")
    for each in (one, two, other):
        await each.close()


async def test_offload_runs_on_a_thread_and_answers_on_the_loop(env: SystemEnv) -> None:
    outcome: asyncio.Future[tuple[int, int]] = asyncio.get_running_loop().create_future()
    env.offload(threading.get_ident, lambda got: outcome.set_result((got, threading.get_ident())))  # type: ignore[arg-type]
    worked_on, answered_on = await asyncio.wait_for(outcome, WAIT_S)
    assert worked_on != answered_on == threading.get_ident()


async def test_what_offloaded_work_raises_is_its_outcome(env: SystemEnv) -> None:
    outcome: asyncio.Future[object] = asyncio.get_running_loop().create_future()
    env.offload(lambda: 1 // 0, outcome.set_result)
    assert isinstance(await asyncio.wait_for(outcome, WAIT_S), ZeroDivisionError)


async def test_more_offloads_than_the_bound_are_refused(env: SystemEnv) -> None:
    gate, all_done, heard = threading.Event(), asyncio.Event(), 0

    def done(_: object) -> None:
        nonlocal heard
        heard += 1
        if heard == OFFLOADS_MAX:
            all_done.set()

    for _ in range(OFFLOADS_MAX):
        env.offload(gate.wait, done)
    with pytest.raises(Misuse, match="more than"):
        env.offload(gate.wait, done)
    gate.set()
    await asyncio.wait_for(all_done.wait(), WAIT_S)
    env.offload(gate.wait, done)  # room again


def test_a_loop_that_closes_under_work_hurts_nobody(capfd: pytest.CaptureFixture[str]) -> None:
    OTHERS[:] = threading.enumerate()
    gate = threading.Event()
    ended = threading.Event()

    def work() -> None:
        gate.wait(WAIT_S)
        ended.set()

    async def main() -> None:
        SystemEnv(storage).offload(work, lambda _: pytest.fail("the loop is gone"))

    asyncio.run(main())
    gate.set()
    assert ended.wait(WAIT_S)
    for thread in threads():
        thread.join(WAIT_S)
    assert not threads()  # they end with the last reference to their env
    assert capfd.readouterr().err == ""


async def test_neither_commits_nor_signatures_wait_for_what_is_long(env: SystemEnv) -> None:
    """Two compactions at once kept every ``flush`` waiting until they were done."""
    gate, done = threading.Event(), asyncio.Event()
    for _ in range(3):
        env.offload(gate.wait, lambda _: None, Thread.LONG)
    env.offload(lambda: None, lambda _: env.offload(lambda: None, lambda _: done.set(), Thread.DISK))
    await asyncio.wait_for(done.wait(), WAIT_S)
    gate.set()


def test_nothing_of_the_programs_waits_for_a_disk_that_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither its thread pool, nor the end of the node, nor that of ``asyncio.run``."""
    monkeypatch.setattr("gossamer.transport.system_env.CLOSE_S", 0.01)
    gate = threading.Event()

    async def main() -> int:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
        env = SystemEnv(storage)
        env.offload(gate.wait, lambda _: None, Thread.DISK)
        await env.close()
        return await asyncio.to_thread(lambda: 7)

    assert asyncio.run(main()) == 7
    assert all(each.daemon for each in threads())
    gate.set()


async def test_close_waits_for_work_under_way_and_refuses_more() -> None:
    env = SystemEnv(storage)
    worked: list[str] = []
    started, gate = threading.Event(), threading.Event()

    def work() -> None:
        started.set()
        gate.wait(WAIT_S)
        worked.append("committed")

    env.offload(work, lambda _: None)
    await asyncio.to_thread(started.wait, WAIT_S)
    closing = asyncio.ensure_future(env.close())
    gate.set()
    await closing
    await env.close()
    assert worked == ["committed"]
    with pytest.raises(Misuse, match="after close"):
        env.offload(work, lambda _: None)


async def test_a_spawned_task_that_raises_is_reported_by_name(env: SystemEnv) -> None:
    reported: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.set_result(context))

    async def bug() -> None:
        raise KeyError("mine")

    env.spawn(bug(), "the gardener")
    context = await asyncio.wait_for(reported, WAIT_S)
    assert "the gardener" in context["message"]
    assert isinstance(context["exception"], KeyError)


async def test_spawned_tasks_end_by_cancel_and_by_close() -> None:
    env = SystemEnv(storage)
    ended: list[str] = []
    running = asyncio.Event()

    async def forever(name: str) -> None:
        try:
            if name == "b":
                running.set()
            await env.sleep(3600)
        finally:
            ended.append(name)

    one = env.spawn(forever("a"), "a")
    env.spawn(forever("b"), "b")
    await asyncio.wait_for(running.wait(), WAIT_S)
    one.cancel()
    one.cancel()
    await env.close()
    assert sorted(ended) == ["a", "b"]
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def test_a_spawned_task_begins_after_the_call_also_where_tasks_are_eager(env: SystemEnv) -> None:
    """A short handler ended inside ``spawn``, and was then recorded as running: after 512 of them all were "busy"."""
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)  # type: ignore[attr-defined, unused-ignore]
    done = asyncio.Event()

    async def short() -> None:
        done.set()

    env.spawn(short(), "short")
    assert not done.is_set()
    await asyncio.wait_for(done.wait(), WAIT_S)


async def test_a_machine_without_any_network_is_told_so() -> None:
    env = SystemEnv(open_storage, interfaces=list)
    with pytest.raises(OSError, match="network interface"):
        await Node("n", secret="s", listen="0.0.0.0:0", discovery=False, env=env).start()
    await env.close()
