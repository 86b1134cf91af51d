"""Ordinary programs, unchanged, through a cut, a crash and a restart. As a script, this prints their traces."""

import json
import sys
from pathlib import Path

import aiohttp

from gossamer.sim import converged, everybody_sees_everybody, scenario

HERE = Path(__file__).parent


async def fetch(url, **form):
    async with (
        aiohttp.ClientSession() as session,
        session.request("POST" if form else "GET", url, data=form or None) as response,
    ):
        return await response.json() if response.ok else response.status


@scenario
def visits(world):
    a, b, c = (world.host(name, "visits.py") for name in "abc")
    world.run_until(lambda: all(host.node.counter("visits").value == 3 for host in (a, b, c)))
    with world.partition([a], [b, c]):
        c.crash()
        c.restart()
        world.run_for(5)
        assert (a.node.counter("visits").value, c.node.counter("visits").value) == (3, 4)
    world.run_until(converged, within=30)
    assert a.node.counter("visits").value == 4
    a.stop()


@scenario
def web(world):
    a, b = (world.host(name, HERE.parents[2] / "examples/web.py") for name in "ab")
    world.run_until(everybody_sees_everybody)
    with world.partition([a], [b]):
        for host in (a, b):
            assert world.run_in(host, fetch("http://localhost:8001/guests", name=host.name))["guests"] == [host.name]
        world.run_for(5)
    world.run_until(converged, within=30)
    b.crash()
    b.restart()
    world.run_until(converged, within=30)
    assert world.run_in(b, fetch("http://localhost:8001/guests", name="c"))["guests"] == ["a", "b", "c"]
    b.stop()
    assert b.exit_code == 0


@scenario
def https(world):
    front = world.host("front", HERE / "front.py", environ={"PEM": "back.pem"})
    back = world.host("back", HERE / "front.py", environ={"PEM": "back.pem", "TLS": "1"})
    user = world.host("user")

    def price():
        return world.run_in(user, fetch("http://front/price"))

    assert [price(), price()] == [1, 2]
    with world.partition([front, user], [back]):
        assert price() == 502
    back.crash()
    assert price() == 502
    back.restart()
    assert price() == 1
    front.stop()
    front.restart()
    assert price() == 2


if __name__ == "__main__":
    name, *seeds = sys.argv[1:]
    outcomes = [globals()[name].run(int(seed)) for seed in seeds]
    for outcome in outcomes:
        if outcome.error is not None:
            raise outcome.error
    print(json.dumps({outcome.seed: outcome.trace_hash for outcome in outcomes}))
