"""A member whose disk is full still learns of each push, but does not count as having stored it."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.folders.cli.runner_files import Assignment, Member
from gossamer.mesh.extensions.folders.cli.runner_node import RunnerPlugin
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.runners import wait_for_outcome
from tests.mesh.extensions.folders.support import pull, push
from tests.sim.scenarios.folders import read_files


@pytest.fixture
def hosts(world):
    spawned = world.spawn(3)
    world.run_for(3)
    return spawned


def known_version(world, host):
    async def read():
        return FoldersExtension.of(host.node).catalog.get("code").version

    return world.run_in(host, read())


def test_a_full_member_pulls_the_latest_version_and_stores_its_head_later(world, hosts, tmp_path):
    world.share(tmp_path)
    desk, _, full = hosts
    push(world, desk, tmp_path / "source", {"a": b"1"})
    pull(world, full, tmp_path / "target")
    with full.failing_disk():
        pushed = push(world, desk, tmp_path / "source", {"a": b"2"})
        pull(world, full, tmp_path / "target")
        assert read_files(tmp_path / "target") == {"a": b"2"}

    world.run_for(60)
    for host in hosts:
        host.kill()
    full.restart()
    assert known_version(world, full) == pushed["version"]


def test_a_push_that_its_own_node_cannot_store_changes_nothing(world, hosts, tmp_path):
    desk = hosts[0]
    first = push(world, desk, tmp_path / "source", {"a": b"1"})
    with desk.failing_disk(), pytest.raises(StorageFault):
        push(world, desk, tmp_path / "source", {"a": b"2"})
    world.run_for(10)
    assert {known_version(world, host) for host in hosts} == {first["version"]}


def test_a_full_runner_reports_its_disk_and_restarts_only_when_it_has_space(world, hosts, tmp_path):
    desk, _, full = hosts
    supervisor = Mock()
    member = Member(name=full.name, mesh="default", data=str(tmp_path), is_paired=False)

    async def start_runner():
        plugin = RunnerPlugin(Path("worker.py"), "code", Assignment(member, None, None), supervisor)
        plugin.prepare_node(full.node)
        plugin.on_ready(full.node, tmp_path)

    world.run_in(full, start_runner())
    supervisor.reset_mock()
    with full.failing_disk():
        pushed = push(world, desk, tmp_path / "source", {"worker.py": b""})
        folders = FoldersExtension.of(desk.node)
        outcome = world.run_in(desk, wait_for_outcome(folders.catalog, full.node.id, pushed["stamp"], 10))
        assert "no space" in outcome["error"]
        assert not supervisor.send.called

    world.run_until(lambda: supervisor.send.called, within=60)


def test_a_full_keeper_warns_once_each_time_its_disk_fills(world, hosts, caplog):
    desk, _, full = hosts

    def put_blobs(prefix):
        world.run_for(60)
        for index in range(6):
            world.run_in(desk, desk.node.blobs.put(bytes([prefix, index]), copies=3))

    with full.failing_disk():
        put_blobs(1)
    put_blobs(2)
    with full.failing_disk():
        put_blobs(3)
    assert caplog.text.count("writing to the store 'mesh.blobs' failed") == 2
