"""Each fix that changes behaviour has two programs, which show that it reaches its fault and no further (README.md)."""

import re
import subprocess
import sys

import pytest

from tests.lan.lan import free_ports
from tests.released.checks import HERE, run
from tests.test_list_of_changes import newest_section, programs

pytestmark = pytest.mark.released

NEAREST = sorted(HERE.glob("nearest/*.py"))
FIXED = sorted(HERE.glob("fixed/*.py"))
LISTED = {nearest for line in newest_section().splitlines() for _, nearest in programs(line)}
# A program with one of these words in its name needs that optional module.
MODULES = {
    "dask": "distributed",
    "django": "django",
    "gevent": "gevent",
    "joblib": "joblib",
    "jupyter": "ipykernel",
    "kafka": "confluent_kafka",
    "uvloop": "uvloop",
}
# A program with the word "lan" in its name moves into a network namespace of its own.
TRY_NAMESPACE = "unshare --net ip link set lo up"


def run_program(python, program, folder):
    for word in MODULES.keys() & program.stem.split("-"):
        if subprocess.run([python, "-c", f"import {MODULES[word]}"], capture_output=True, check=False).returncode:
            pytest.skip(f"{MODULES[word]} is not installed for {python}")
    if "lan" in program.stem.split("-") and subprocess.run(TRY_NAMESPACE, shell=True, check=False).returncode:
        pytest.skip("network namespaces need Linux, root and iproute2")
    # Many programs name these ports, and two may run at once.
    first, second = free_ports(2)
    text = program.read_text(encoding="utf-8").replace(":18001", f":{first}").replace(":18002", f":{second}")
    copy = folder / program.name
    copy.write_text(text, encoding="utf-8")
    run(python, copy, cwd=folder, python=python)


def name_of(program):
    return f"{program.parent.name}-{program.stem}"


@pytest.mark.parametrize("program", [*NEAREST, *FIXED], ids=name_of)
def test_program_passes_on_the_checkout(program, tmp_path):
    run_program(sys.executable, program, tmp_path)


@pytest.mark.previous
@pytest.mark.parametrize("program", [program for program in NEAREST if program.stem in LISTED], ids=name_of)
def test_nearest_correct_program_passes_on_the_previous_release(program, previous_python, tmp_path):
    run_program(previous_python, program, tmp_path)


@pytest.mark.previous
@pytest.mark.parametrize("program", [program for program in NEAREST if program.stem not in LISTED], ids=name_of)
def test_older_programs_pass_on_the_previous_release(program, previous_python, tmp_path):
    """Neither side has changed since that release's own check, so `.ci/full` leaves this out."""
    run_program(previous_python, program, tmp_path)


@pytest.mark.previous
@pytest.mark.parametrize("program", FIXED, ids=name_of)
def test_fixed_program_fails_on_the_previous_release(program, previous_python, tmp_path):
    with pytest.raises(AssertionError) as failure:
        run_program(previous_python, program, tmp_path)
    # It must reach its fault. Its own message may quote a worker's error, so only the end of a traceback counts.
    assert not re.search(r"^\s*[\w.]*(ImportError|ModuleNotFoundError|CannotListen):", str(failure.value), re.MULTILINE)
