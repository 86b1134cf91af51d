"""The nightly example: paused in the morning, resumed on another machine."""

from __future__ import annotations

from examples import nightly
from gossamer.sim import World


def test_it_is_paused_and_goes_on_elsewhere(world: World) -> None:
    one, other, third = world.spawn(3)
    for each in (one, other):
        each.node.add(nightly.agent)
    world.run_for(1.0)
    task = world.run(third.node.submit("index", {"count": 200}))
    world.run_until(lambda: task.progress > 0.3, within=10.0)
    world.run(task.pause("ann"))
    world.run_until(lambda: task.state == "paused", within=2.0)
    at = task.status.saved[0][0]
    owner = next(each for each in (one, other) if str(each.node.id) == task.status.epoch[1])
    owner.kill()
    world.run_for(5.0)
    assert task.state == "paused" and task.status.saved[0][0] == at
    world.run(task.resume())
    assert world.run(task.result()) == sum(100 + number % 7 for number in range(200))
