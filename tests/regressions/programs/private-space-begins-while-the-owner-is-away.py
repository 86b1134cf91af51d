"""A shop begins a private space while the only other authorized member is off. It is ready at once, and confirms."""

from gossamer.sim import World

with World(seed=1, invited=True) as world:
    world.spawn(names=["hub"])
    (shop,) = world.spawn(names=["shop"], role="admin", alone=False)
    (laptop,) = world.spawn(names=["laptop"], role="admin", keeper=False)
    world.run_for(5)
    world.make_private("hr", at=shop)
    world.run_for(5)
    laptop.crash()
    world.run_for(120)
    pay = shop.node.namespace("hr", private=True).space("pay-march")
    world.run_in(shop, pay.ready(timeout=2, disks=1))
    pay.map("wages")["ann"] = 250_000
    world.run_in(shop, pay.confirm(timeout=2))
print("ok")
