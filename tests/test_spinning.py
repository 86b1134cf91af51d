"""The check for a mesh that keeps sending requests finds a planted spin, and leaves deliberate load alone."""

import pytest

from gossamer.mesh.extensions.records.reader import RecordReader
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import Shop, start, waiting_order


@pytest.fixture
def task(world: World):
    nodes = start(world, 2, Shop())
    world.latency(0.005)
    return waiting_order(world, nodes[0])


def test_a_wait_that_polls_without_pause_is_found(world: World, task, spins, monkeypatch) -> None:
    async def wait() -> None:
        await task.result()

    monkeypatch.setattr(RecordReader, "wait", lambda reader, watch: reader.poll())
    world.start(wait())
    world.run_for(12)
    assert spins.found == {"mesh/records/3"}
    spins.found.clear()


def test_a_test_may_poll_from_outside(world: World, task) -> None:
    while world.now < 9:
        world.run(task.refresh())


def test_a_test_may_poll_in_a_coroutine(world: World, task) -> None:
    async def poll() -> None:
        while world.now < 9:
            await task.refresh()

    world.run(poll())
