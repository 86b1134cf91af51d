"""A program that writes during long work without an ``await``."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from shutil import copytree

import pytest

from gossamer import Node
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.disk.journal import OVERDUE_NS, Journal
from gossamer.transport.base import SECOND, Thread
from gossamer.transport.system_env import OFFLOADS_MAX, SystemEnv
from tests.mesh.state.test_journal import Bench, Disk

OPTIONS = {"listen": "127.0.0.1:0", "discovery": False}


class Job:
    """Takes steps that are long by the node's clock, and copies its directory as a kill would leave it."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.data = folder / "job"
        self.killed = folder / "killed"
        self._env: SystemEnv | None = None
        offload = SystemEnv.offload

        def note_env(env: SystemEnv, *arguments, **options) -> None:
            self._env = self._env or env
            offload(env, *arguments, **options)

        monkeypatch.setattr(SystemEnv, "offload", note_env)

    def compute(self) -> None:
        time.sleep(OVERDUE_NS / SECOND)

    def kill(self) -> None:
        assert self._env is not None
        is_idle = threading.Event()
        self._env.offload(is_idle.set, lambda _: None, Thread.DISK)
        assert is_idle.wait(60)
        copytree(self.data, self.killed)


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Job:
    return Job(tmp_path, monkeypatch)


async def test_a_write_commits_the_earlier_ones_of_all_spaces(job: Job, caplog) -> None:
    async with Node(data=job.data, **OPTIONS) as node:
        spaces = [node.space(name) for name in "abcd"]
        for space in spaces:
            space.counter("steps").increment()
            job.compute()
        job.kill()
    async with Node(data=job.killed, **OPTIONS) as node:
        assert [node.space(name).get("steps") for name in "abcd"] == [1, 1, 1, None]
    assert "event loop" not in caplog.text


@pytest.mark.parametrize(("options", "stored"), [({"durable": True}, 0), ({"key": "k", "ack": True}, 0), ({}, 1)])
async def test_a_handler_that_will_run_again_stores_nothing_before_its_end(job: Job, options, stored: int) -> None:
    async with Node(data=job.data, **OPTIONS) as node:
        changes = node.space().watch()

        @node.on_message
        async def book(message) -> None:
            node.counter("booked").increment()
            job.compute()
            node.counter("booked").increment()
            job.kill()

        await node.send(node.id, "book", **options)
        await anext(changes)
    async with Node(data=job.killed, **OPTIONS) as node:
        assert node.counter("booked").value == stored


def write_while_blocked(bench: Bench, keys: list[bytes]) -> None:
    """Write each key, and let the time pass without a turn of the loop."""
    unsigned: list[bytes] = []
    bench.journal.seal_all = lambda: bench.put(unsigned.pop())
    for key in keys:
        bench.journal.before_write()
        unsigned.append(key)
        bench.env.world.mono += OVERDUE_NS


def test_overdue_commits_end_in_order_once_the_loop_runs() -> None:
    bench = Bench()
    write_while_blocked(bench, [b"a", b"b", b"c", b"unsigned"])
    assert not bench.saved
    bench.put(b"d")
    bench.env.run_for(1.0)
    assert bench.disk.commits == [[b"a"], [b"b"], [b"c"], [b"d"]]
    assert bench.saved == [b"a", b"b", b"c", b"d"]
    assert bench.journal.is_idle and bench.journal.backlog == 0


def test_no_overdue_commit_follows_one_that_has_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench()
    commit = Disk.commit

    def refuse_b(disk: Disk, puts, deletes=()) -> None:
        disk.full = puts[0][1] == b"b"
        commit(disk, puts, deletes)

    monkeypatch.setattr(Disk, "commit", refuse_b)
    write_while_blocked(bench, [b"a", b"b", b"c", b"unsigned"])
    bench.env.run_for(60.0)
    bench.put(b"d")
    bench.env.run_for(1.0)
    assert bench.disk.commits == [[b"a"], [b"probe"], [b"d"]]
    assert (bench.saved, bench.lost) == ([b"a", b"d"], [b"b", b"c"])


def test_many_overdue_commits_do_not_fill_the_backlog() -> None:
    bench = Bench()
    bench.journal = Journal(bench.env, bench.disk, StateConfig(backlog_bytes_max=2 << 20))
    write_while_blocked(bench, [b"key"] * 20_000)
    assert bench.journal.has_capacity


async def test_finished_work_does_not_count_against_the_limit_of_offloads() -> None:
    env = SystemEnv(lambda _: Disk())
    try:
        for _ in range(OFFLOADS_MAX // 64 + 1):
            is_idle = threading.Event()
            for work in (*[int] * 63, is_idle.set):
                env.offload(work, lambda _: None, Thread.DISK)
            assert is_idle.wait(60)
    finally:
        await env.close()
