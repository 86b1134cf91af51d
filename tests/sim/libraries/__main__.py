"""``python -m tests.sim.libraries NAME SEED…`` runs ``with_NAME.py`` under drawn faults, and prints its traces."""

import io
import json
import sys
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from gossamer.sim import Nemesis, draw_plan, scenario

name, *seeds = sys.argv[1:]
output = io.StringIO()


@scenario(disks=True)
def under_default_faults(world):
    for role in ("server", "client", "spare")[: 3 if name == "pysyncobj" else 2]:
        world.host(role, Path(__file__).with_name(f"with_{name}.py"), args=[role], environ={"no_proxy": "*"})
    nemesis = Nemesis(world, draw_plan(world, 10))
    nemesis.run(10)
    nemesis.end()
    answered = output.getvalue().count("answered")
    world.run_until(lambda: output.getvalue().count("answered") > answered + 3, within=400)


traces = {}
for seed in seeds:
    with redirect_stdout(output), redirect_stderr(io.StringIO()):
        outcome = under_default_faults.run(int(seed))
    output.seek(0)
    output.truncate()
    traces[seed] = outcome.trace_hash if outcome.error is None else outcome.explain()
print(json.dumps(traces, indent=0))
