"""Without isolation, a host has the test's pid and log levels, and the test itself may run other programs."""

import logging
import os
import subprocess
import sys

from gossamer.sim import World

pids = []


def main():
    pids.append(os.getpid())
    logging.getLogger("shop").setLevel(logging.INFO)


with World() as world:
    world.host("app", main)
    world.run_for(1)
    subprocess.run([sys.executable, "-c", ""], check=True)
assert pids == [os.getpid()]
assert logging.getLogger("shop").level == logging.INFO
