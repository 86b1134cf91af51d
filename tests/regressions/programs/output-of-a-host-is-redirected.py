"""A host captures its own output across a wait, and the test captures what the host prints afterwards."""

import io
import time
from contextlib import redirect_stdout

from gossamer.sim import World

of_host, of_test = io.StringIO(), io.StringIO()


def main():
    with redirect_stdout(of_host):
        time.sleep(1)
        print("first")
    time.sleep(2)
    print("second")


with World() as world:
    world.host("app", main)
    world.run_for(2)
    with redirect_stdout(of_test):
        world.run_for(2)
assert (of_host.getvalue(), of_test.getvalue()) == ("first\n", "second\n")
