"""A bug that needs two web workers. uvicorn starts them itself, as child processes.

In this folder, with uvicorn installed:

    gossamer sim swarm scenarios.py::one_worker --seeds 10      # passes
    gossamer sim swarm scenarios.py::two_workers --seeds 10     # fails
    gossamer sim swarm scenarios.py::without_cache --seeds 10   # passes
"""

import time
from contextlib import closing
from http.client import HTTPConnection

from gossamer.sim import World, scenario


def request(method: str, path: str) -> str:
    with closing(HTTPConnection("web", 8000, timeout=5)) as connection:
        connection.request(method, path)
        return connection.getresponse().read().decode()


def shopkeeper() -> None:
    time.sleep(1)  # until the server listens
    for price in map(str, range(10)):
        request("PUT", f"/tea/{price}")
        shown = request("GET", "/tea")
        assert shown == price, f"the price is {price}, but the shop shows {shown}"


def change_prices(world: World, workers: int, cache: str = "on") -> None:
    arguments = ["prices:app", "--host=0.0.0.0", f"--workers={workers}", "--log-level=warning"]
    world.host("web", "uvicorn", args=arguments, environ={"CACHE": cache})
    client = world.host("shopkeeper", shopkeeper)
    world.run_until(lambda: client.exit_code == 0, within=10)


@scenario
def one_worker(world: World) -> None:
    """A new price is shown at once."""
    change_prices(world, workers=1)


@scenario
def two_workers(world: World) -> None:
    """A new price is shown at once, whichever worker answers."""
    change_prices(world, workers=2)


@scenario
def without_cache(world: World) -> None:
    """The same, with the bug fixed."""
    change_prices(world, workers=2, cache="off")
