"""More state comes from a peer than a node takes, or than its disk keeps up with."""

from gossamer import Dropped, NodeConfig, PeerMisbehaved
from gossamer.mesh.base.state_config import StateConfig
from gossamer.sim import World, converged


def test_a_snapshot_too_large_is_reported_bans_nobody_and_comes_once_the_limit_is_raised():
    with World(seed=1) as world:
        (a,) = world.spawn(1)
        for number in range(12):
            a.node.register(f"key-{number}").set(bytes(200_000))
        world.run_for(10.0)
        (b,) = world.spawn(1, config=NodeConfig(state=StateConfig(snapshot_bytes_max=500_000)))
        events = []
        b.node.observe(events.append)
        world.run_for(10.0)
        assert [each.reason for each in events if isinstance(each, Dropped)] == ["snapshot_too_large"]
        assert not any(isinstance(each, PeerMisbehaved) for each in events) and not b.node.space("main").value
        b.stop()
        b.restart(config=NodeConfig())
        world.run_until(converged, within=10.0)
        assert len(b.node.space("main").value) == 12


def test_what_peers_send_leaves_room_for_local_writes():
    with World(seed=1) as world:
        (a,) = world.spawn(1)
        (b,) = world.spawn(1, config=NodeConfig(state=StateConfig(backlog_bytes_max=2 << 20)))
        world.run_for(1.0)
        with b.slow_disk(0.5):
            for number in range(40):
                a.node.register(f"key-{number}").set(bytes(200_000))
                world.run_for(0.01)
                b.node.counter("small").increment()  # raised BacklogFull
        world.run_until(converged, within=10.0)
        assert a.node.counter("small").value == 40
