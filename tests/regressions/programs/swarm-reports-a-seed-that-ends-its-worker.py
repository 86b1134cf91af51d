"""A seed ends its process, as a segmentation fault does. The swarm reports it, and runs the other seeds."""

import os
import threading

from gossamer.sim import scenario, swarm


@scenario
def ends_its_process(world):
    if world.seed.value == 2:
        os._exit(3)


if __name__ == "__main__":
    results = []
    seeds = swarm(f"{__file__}::ends-its-process", range(16), jobs=2)
    running = threading.Thread(target=results.extend, args=[seeds], daemon=True)
    running.start()
    running.join(90)
    assert [result.seed for result in results] == [*range(16)], "the swarm hangs"
    assert [result.seed for result in results if result.broke] == [2]
