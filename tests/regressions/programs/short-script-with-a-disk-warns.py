"""A server runs all the time. A cron job with the same secret and with `data=`, written like the README's sales.py,
adds one reading and exits. The same job without `data=` delivers its reading before it exits.

Right: after five runs the server has readings, or the job has warned that it met no member.
"""

import logging
import sys
from dataclasses import dataclass

from gossamer import Node
from gossamer.sim import World

SECRET = "correct horse battery staple"


@dataclass
class Reading:
    celsius: float


async def job():
    async with Node("sensor", secret=SECRET, data="sensor-data") as node:
        node.table("readings", Reading).add(Reading(21.5))


warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = warnings.append
logging.getLogger("gossamer").addHandler(handler)
with World(seed=1) as world:
    (server,) = world.spawn(1, secret=SECRET)
    sensor = world.host("sensor")
    world.run_for(5)
    for _ in range(5):
        world.run_in(sensor, job())
        world.run_for(60)
    arrived = len(server.node.table("readings", Reading))
if arrived < 4 and not warnings:
    sys.exit(f"the running server has {arrived} of 5 readings, and the job never warned")
