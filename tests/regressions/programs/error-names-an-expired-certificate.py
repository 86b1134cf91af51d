"""The only issuer is off during a holiday, and the certificates expire. The error of `confirm` names that cause."""

import sys

from gossamer import NotConfirmed
from gossamer.sim import World

with World(seed=1, invited=True) as world:
    world.partition(["office"], ["shop"])
    (hub,) = world.spawn(names=["hub"], role="reader", discovery=False)
    via = {"bootstrap": hub.node.addresses, "discovery": False}
    (office,) = world.spawn(names=["office"], role="admin", **via)
    (shop,) = world.spawn(names=["shop"], **via)
    world.run_for(20)
    for machine in (office, shop, hub):
        machine.stop()
    for machine in (hub, shop):
        machine.skew(10 * 86_400)
        machine.restart()
    world.run_for(60)
    shop.node.register("sale").set(1)
    try:
        world.run_in(shop, shop.node.space().confirm("one", timeout=10))
        text = ""
    except NotConfirmed as error:
        text = str(error)
if "certificate" not in text or "secret" in text:
    sys.exit(f"the certificates have expired, but the error ends: {text[-130:]}")
