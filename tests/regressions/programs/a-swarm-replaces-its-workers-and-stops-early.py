"""Workers that are replaced fail no seed, and a swarm that is closed early leaves no process."""

import multiprocessing

from gossamer.sim import scenario, swarm


@scenario
def fails_with_one_seed(world):
    assert world.seed.value != 47


if __name__ == "__main__":
    name = f"{__file__}::fails-with-one-seed"
    results = list(swarm(name, range(50), jobs=2))
    assert [result.seed for result in results] == [*range(50)]
    assert [result.seed for result in results if result.broke] == [47]

    unfinished = swarm(name, range(10_000), jobs=2)
    assert next(unfinished).seed == 0
    unfinished.close()
    assert not multiprocessing.active_children()
