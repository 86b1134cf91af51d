"""One thread books a delivery in an `edit` that takes three seconds, as a call to a printer does.
Meanwhile another thread renames the product: it reads the record, and assigns it. Both changes must count."""

import time
from dataclasses import dataclass, replace

from gossamer import Agent
from gossamer.sim import World


@dataclass
class Product:
    title: str
    stock: int


agent = Agent("till")


@agent.capability("deliver")
def deliver() -> None:
    with agent.node.table("products", Product).edit("tea") as product:
        time.sleep(3)
        product.stock += 5


@agent.capability("rename")
def rename() -> None:
    time.sleep(1)
    products = agent.node.table("products", Product)
    products["tea"] = replace(products["tea"], title="Green tea")


with World(seed=1) as world:
    (till,) = world.spawn(1)
    till.node.add(agent)
    till.node.table("products", Product)["tea"] = Product("Tea", 10)
    for name in ("rename", "deliver"):
        world.start_in(till, till.node.call(name))
    world.run_for(10)
    found = till.node.table("products", Product)["tea"]

assert found == Product("Green tea", 15), found
