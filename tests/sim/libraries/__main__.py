"""``python -m tests.sim.libraries NAME SEED…`` runs a program under drawn faults, and prints its traces.

All seeds run in this process, so that state which leaks from one to the next shows. ``VERBOSE=1`` adds their output.
"""

import io
import os
import shutil
import sys
import traceback
from contextlib import ExitStack, chdir, redirect_stderr, redirect_stdout
from pathlib import Path

from gossamer.sim import Nemesis, draw_plan, scenario
from tests.sim.libraries.stacks import STACKS

PROGRAMS = Path(__file__).with_name("programs")

name, *seeds = sys.argv[1:]
output = io.StringIO()


@scenario
def under_default_faults(world):
    STACKS[name].add_hosts(world)
    nemesis = Nemesis(world, draw_plan(world, 10))
    nemesis.run(10)
    nemesis.end()
    answered = output.getvalue().count("answered\n")
    # After a power cut of Redis, rq waits on its dead connection for 415 s, which is its socket timeout.
    world.run_until(lambda: output.getvalue().count("answered\n") > answered + 3, within=500)


def run(seed):
    output.seek(0)
    output.truncate()
    with redirect_stdout(output), redirect_stderr(output):
        outcome = under_default_faults.run(seed, keep_trace="VERBOSE" in os.environ)
    if "VERBOSE" in os.environ:
        print(*outcome.lines, output.getvalue(), *outcome.configuration(), sep="\n")
        print(*traceback.format_exception(outcome.error))
    return outcome.trace_hash if outcome.error is None else outcome.explain()


def fill_project(certificates):
    shutil.copy(PROGRAMS / f"with_{STACKS[name].program or name}.py", "app.py")
    shutil.copy(PROGRAMS / "browser.py", ".")
    for certificate in certificates:
        shutil.copy(certificate, ".")


os.environ.update(no_proxy="*", AWS_EC2_METADATA_DISABLED="true")
certificates = [*Path.cwd().glob("*.pem")]  # their lengths are part of a trace, so runs that are compared share them
project = Path.cwd() / f"project-{name}"  # so is this path, since rq sends compressed tracebacks
project.mkdir()
with ExitStack() as cleanup, chdir(project):
    cleanup.callback(shutil.rmtree, project)
    fill_project(certificates)
    sys.path.insert(0, str(project))
    files = set(Path().iterdir())
    for seed in seeds:
        print(seed, run(int(seed)), flush=True)
    assert set(Path().iterdir()) == files
