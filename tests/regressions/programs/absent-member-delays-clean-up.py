"""An absent member is reported as one that clean-up waits for."""

from gossamer.sim import World

with World(1, invited=True) as world:
    shop, laptop = world.spawn(names=["shop", "laptop"])
    laptop.node.register("note").set(1)
    world.run_for(3)
    laptop.crash()
    world.run_for(30)
    assert [row["name"] for row in shop.node.explain() if row["kind"] == "cleanup"] == ["laptop"]
