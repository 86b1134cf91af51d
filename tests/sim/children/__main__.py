"""``python -m tests.sim.children PROGRAM…`` prints the trace of each program in ``programs/``."""

import sys

from tests.sim.children.running import simulate

for name in sys.argv[1:]:
    print(simulate(name, seed=1)[1])
