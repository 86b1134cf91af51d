"""A simulator test of 0.4, without `disks=True`: the app keeps a counter in a real JSON file, under drawn crashes.

0.4 did not simulate files, and all seeds passed. Without the option they must still pass, and leave no real file empty.
"""

import logging
import sys
from pathlib import Path

from gossamer.sim import Nemesis, NodeFailed, World, draw_plan

logging.disable(logging.CRITICAL)
Path("app.py").write_text("""
import asyncio, json, pathlib

async def main():
    count = json.loads(pathlib.Path("count.json").read_text())
    while True:
        count += 1
        with open("count.json", "w") as file:
            json.dump(count, file)
        await asyncio.sleep(0.5)

asyncio.run(main())
""")
failed = emptied = 0
for seed in range(10):
    Path("count.json").write_text("0")
    try:
        with World(seed=seed) as world:
            world.host("app", "app.py")
            nemesis = Nemesis(world, draw_plan(world, 10, ["crash", "kill"]))
            nemesis.run(10)
            nemesis.end()
            world.run_for(1)
    except NodeFailed:
        failed += 1
    emptied += not Path("count.json").read_text()

if failed or emptied:
    sys.exit(f"{failed} of 10 seeds fail, and {emptied} leave the project's real file empty")
