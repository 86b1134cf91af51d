"""Waiting for a slow path must not mean waiting for a member that is frozen, or whose disk is stuck."""

from gossamer.sim import World

with World(seed=1) as world:
    world.partition(["office"], ["branch"])
    (hub,) = world.spawn(names=["hub"], discovery=False, keeper=False)
    office, branch = world.spawn(names=["office", "branch"], bootstrap=hub.node.addresses, discovery=False)
    world.run_for(10)
    ref = world.run_in(office, office.node.blobs.put(b"first"))
    with branch.slow_disk(300):
        world.run_in(office, office.node.blobs.put(b"second"), within=45)
        branch.pause()
        began = world.now
        assert world.run_in(office, office.node.blobs.get(ref)) == b"first"
        world.run_until(lambda: any(member.state == "down" for member in office.node.members()))
        assert world.now - began < 4
