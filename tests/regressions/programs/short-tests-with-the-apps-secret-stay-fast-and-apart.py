"""An app runs with a secret. Its unit tests open 30 nodes with that secret, each on a new folder, write one record,
and stop at once. Then they run again while the app is off.

Right: as on 0.7, such a node takes no 0.2 s, and the stop does not deliver test data to the app.
"""

import asyncio
import sys
from dataclasses import dataclass

from gossamer import Node
from gossamer.sim import World

SECRET = "correct horse battery staple"


@dataclass
class User:
    name: str


async def suite(label):
    began = asyncio.get_running_loop().time()
    for number in range(30):
        async with Node(secret=SECRET, data=f"{label}{number}") as node:
            node.table("users", User)["admin"] = User("test")
    return (asyncio.get_running_loop().time() - began) / 30


with World(seed=1) as world:
    (app,) = world.spawn(1, secret=SECRET)
    laptop = world.host("laptop")
    users = app.node.table("users", User)
    users["admin"] = User("real")
    world.run_for(5)
    beside_s = world.run_in(laptop, suite("a"), within=600)
    world.run_for(5)
    name, members = users["admin"].name, len(app.node.members())
    app.kill()
    alone_s = world.run_in(laptop, suite("b"), within=600)
print(f"each node took {beside_s:.2f} s beside the app and {alone_s:.2f} s alone; admin {name!r}, members {members}")
sys.exit(name != "real" or max(alone_s, beside_s) > 0.1)
