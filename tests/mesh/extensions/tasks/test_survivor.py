"""Of two members with a disk, the survivor of a kill settles keys alone, and still no ``once`` runs twice."""

from random import Random

import pytest

from gossamer.sim import World
from gossamer.sim.convergence import everybody_sees_everybody
from tests.mesh.extensions.tasks.test_settled_keys import Site


def is_paid(site: Site) -> bool:
    return all(f"order {order}" in site.paid for order in range(site.orders))


def settled_site(world: World, size: int = 2, *, alone: bool = True) -> Site:
    site = Site(world, Random(0), size, alone=alone)
    world.run_for(5.0)
    return site


def test_the_survivor_does_not_wait_and_neither_does_the_other_one_later(world: World) -> None:
    site = settled_site(world)
    for survivor, killed in (site.nodes, reversed(site.nodes)):
        killed.kill()
        site.order(survivor, new=4)
        world.run_until(lambda: is_paid(site), within=20.0)
        killed.restart()
        world.run_for(20.0)
    assert set(site.paid.values()) == {1}


def test_a_worker_without_a_disk_asks_the_survivor(world: World) -> None:
    site = settled_site(world)
    (worker,) = world.spawn(program=lambda name, **options: site.program(name, **{**options, "data": None}))
    world.run_for(5.0)
    site.nodes[0].kill()
    site.order(worker, new=12)
    world.run_until(lambda: is_paid(site), within=20.0)


@pytest.mark.parametrize("case", ["power cut", "three members", "never alone", "not compared"])
def test_keys_wait_in_all_other_cases(world: World, case: str) -> None:
    site = settled_site(world, 3 if case == "three members" else 2, alone=case != "never alone")
    survivor, *others = site.nodes
    for other in others:
        other.crash() if case == "power cut" else other.kill()
    if case == "not compared":
        survivor.kill()
        survivor.restart()
    world.run_for(10.0)
    site.order(survivor, new=1)
    world.run_for(60.0)
    assert "order 0" not in site.paid


def check_kills_in_turn(seed: int) -> None:
    rng = Random(seed)

    def pause() -> None:
        world.run_for(rng.choice([0.0, 0.005, 0.02, 0.1, 0.6, 2.5, 9.0]))

    with World(seed=seed) as world:
        site = Site(world, rng, 2, alone=True)
        for _ in range(4):
            first, second = site.shuffled()
            site.order(first)
            pause()
            if rng.random() < 0.3:
                with world.partition([first]):
                    world.run_for(20.0)
                    site.order(first, new=4)
                    pause()
            else:
                second.kill()
                pause()
                site.order(first, new=4)
                world.run_for(rng.choice([0.1, 12.0]))
                second.restart()
            world.run_until(everybody_sees_everybody, within=120.0)
            pause()
            first.kill()
            site.order(second)
            world.run_for(12.0)
            first.restart()
            world.run_until(everybody_sees_everybody, within=120.0)
        site.order(site.nodes[0], new=0)
        world.run_for(60.0)
        assert [what for what, calls in site.paid.items() if calls > 1] == []
        assert len(site.paid) > 0.75 * site.orders  # a kill may interrupt a `once`, which then waits for a person


# In seed 31 a repeated creation reaches the keeper that has returned, just before the other one is killed.
@pytest.mark.parametrize("seed", [0, 1, 2, 31])
def test_no_once_runs_twice_when_both_are_killed_in_turn(seed: int) -> None:
    check_kills_in_turn(seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3, 60))
def test_no_once_runs_twice_in_many_turns(seed: int) -> None:
    check_kills_in_turn(seed)
