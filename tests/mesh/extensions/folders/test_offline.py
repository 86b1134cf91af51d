"""A pull succeeds only if it has the latest version, or if its user accepts an older one."""

from __future__ import annotations

import pytest

from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.sim import World
from tests.mesh.extensions.folders.support import pull, push
from tests.sim.scenarios.folders import read_files

OLD = {"prices": b"tea,220"}
NEW = {"prices": b"tea,240"}


@pytest.fixture
def world(tmp_path):
    with World(seed=1, share=[tmp_path]) as world:
        yield world


@pytest.mark.parametrize("event", ["crash", "freeze", "left", "left earlier", "paired member"])
def test_a_pull_that_may_have_missed_a_push_fails_unless_it_is_offline(world, tmp_path, event):
    desk, attic = world.spawn(2)
    machine = [attic, *(world.spawn(1, keeper=False) if event == "paired member" else ())]
    world.run_for(10)
    push(world, desk, tmp_path / "source", OLD)
    if event == "left earlier":
        desk.stop()
        world.run_for(10)
    for host in machine:
        host.crash()
    if event == "left earlier":
        desk.restart()
    world.run_for(30)
    push(world, desk, tmp_path / "source", NEW)
    {"freeze": desk.pause, "left": desk.stop}.get(event, desk.crash)()
    world.run_for(30)
    for host in machine:
        host.restart()
    world.run_for(1)

    with pytest.raises(FolderError, match="--offline"):
        pull(world, attic, tmp_path / "copy")
    assert not (tmp_path / "copy").exists()
    pull(world, attic, tmp_path / "copy", offline=True)
    assert read_files(tmp_path / "copy") == OLD


def test_a_keeper_that_is_listed_as_alive_has_to_answer(world, tmp_path):
    desk, attic = world.spawn(2)
    world.run_for(3)
    push(world, desk, tmp_path / "source", OLD)
    desk.pause()
    with pytest.raises(FolderError, match="--offline"):
        pull(world, attic, tmp_path / "copy")


@pytest.mark.parametrize(
    "event", ["one of two crashes", "the other leaves", "the other is retired", "a laptop crashes"]
)
def test_a_pull_needs_no_member_that_cannot_have_a_later_push(world, tmp_path, event):
    (attic,) = world.spawn(1)
    other, *_ = world.spawn(2 if "two" in event else 1, keeper="laptop" not in event)
    world.run_for(10)
    push(world, attic, tmp_path / "source", NEW)
    id = other.node.id
    other.stop() if "leaves" in event else other.crash()
    world.run_for(60)
    if "retired" in event:
        attic.node.retire(id)
    pull(world, attic, tmp_path / "copy")
    assert read_files(tmp_path / "copy") == NEW
