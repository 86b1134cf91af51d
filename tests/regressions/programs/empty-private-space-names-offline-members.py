"""A new laptop opens a private space while the shop is off. `ready` returns, with a warning that names the shop."""

import io
import logging
import sys
from dataclasses import dataclass

from gossamer.sim import World


@dataclass
class Wage:
    cents: int


def pay(member):
    return member.node.namespace("hr", private=True).space("pay")


with World(seed=1, invited=True) as world:
    (hub,) = world.spawn(names=["hub"])
    (shop,) = world.spawn(names=["shop"], role="admin")
    world.run_for(5)
    world.make_private("hr", at=shop)
    pay(shop).table("wages", Wage)["ann"] = Wage(250_000)
    world.run_for(10)
    shop.crash()
    world.run_for(60)
    (laptop,) = world.spawn(names=["laptop"], role="admin", alone=False)
    world.run_for(10)
    logged = io.StringIO()
    logging.getLogger("gossamer").addHandler(logging.StreamHandler(logged))
    world.run_in(laptop, pay(laptop).ready())
    lines = logged.getvalue().splitlines()
if not any("pay" in line and "shop" in line for line in lines):
    sys.exit("ready returned with an empty private space, and did not warn that the shop is offline")
