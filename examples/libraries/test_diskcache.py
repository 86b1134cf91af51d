"""The Deque of diskcache.

Promise: a Deque is persistent, and "read and write operations performed in a transaction are atomic".
"""

import time

from common import inject_faults
from diskcache import Deque

from gossamer.sim import World, scenario

# Values above 32 KiB are kept in files beside the database.
PAGES = [letter * 40_000 for letter in "abc"]


def rotate(rounds: list) -> None:
    pages = Deque(directory="pages")
    with pages.transact():
        if not rounds and len(pages) == 0:
            pages.extend(PAGES)
    while True:
        with pages.transact():
            is_complete = sorted(pages) == PAGES
            assert is_complete, "an item is lost"
            pages.append(pages.popleft())
        rounds.append(True)
        time.sleep(0.5)


@scenario
def test_diskcache(world: World) -> None:
    """A transaction that moves an item from the front to the back never loses it."""
    rounds = []
    world.host("app", lambda: rotate(rounds), restart=True)
    world.run_until(lambda: len(rounds) > 0, within=30)
    inject_faults(world, classes=["kill", "sigterm"])
    rounds.clear()
    world.run_until(lambda: len(rounds) > 0, within=30)
