"""What ``confirm`` says on a node without a disk, while it joins and after its last server has left."""

import pytest

from gossamer import NotConfirmed


def test_a_timeout_that_ends_while_the_node_is_syncing_confirms_nothing(world):
    world.spawn(1)
    world.run_for(2.0)
    (script,) = world.spawn(1, data=None)
    script.node.counter("runs").increment()
    with pytest.raises(NotConfirmed, match="still learning"):
        world.run_in(script, script.node.space().confirm("all", timeout=0.15))
    assert script.node.join_state == "syncing"
    world.run_in(script, script.node.space().confirm("all"))


@pytest.mark.parametrize("replicas", [None, 1])
@pytest.mark.parametrize("level", ["quorum", "all"])
def test_only_the_writes_that_the_last_server_took_along_are_confirmed(world, level, replicas):
    (server,) = world.spawn(1)
    (script,) = world.spawn(1, data=None)
    space = script.node.space("jobs", replicas=replicas)
    space.counter("runs").increment()
    world.run_for(2.0)
    server.stop()
    world.run_for(2.0)
    world.run_in(script, space.confirm(level, timeout=1))

    space.counter("runs").increment()
    with pytest.raises(NotConfirmed):
        world.run_in(script, space.confirm(level, timeout=1))
    script.kill()
    server.restart()
    assert server.node.space("jobs").counter("runs").value == 1
