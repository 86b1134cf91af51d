"""Runs each file of ``programs/`` in an empty folder. It uses gossamer as a user does, and exits with 0 if all is well.

Words in a program's name say what it needs. With a key of ``MODULES``, it is skipped without that package. With
``lan``, it moves into a network namespace of its own, and is skipped without root.
"""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.lan.lan import free_ports
from tests.released.checks import run

pytestmark = pytest.mark.regression

PROGRAMS = sorted(Path(__file__).with_name("programs").glob("*.py"))
MODULES = {
    "dask": "distributed",
    "django": "django",
    "gevent": "gevent",
    "joblib": "joblib",
    "jupyter": "ipykernel",
    "kafka": "confluent_kafka",
    "uvloop": "uvloop",
}
TRY_NAMESPACE = "unshare --net ip link set lo up"
LIMIT_S = 240  # only what hangs takes that long


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.stem)
def test_program_passes(program, tmp_path):
    words = program.stem.split("-")
    for word in sorted(MODULES.keys() & words):
        if not find_spec(MODULES[word]):
            pytest.skip(f"{MODULES[word]} is not installed")
    if "lan" in words and subprocess.run(TRY_NAMESPACE, shell=True, check=False).returncode:
        pytest.skip("network namespaces need Linux, root and iproute2")
    # Many programs name these ports, and two may run at once.
    first, second = free_ports(2)
    text = program.read_text(encoding="utf-8").replace(":18001", f":{first}").replace(":18002", f":{second}")
    copy = tmp_path / program.name
    copy.write_text(text, encoding="utf-8")
    run(sys.executable, copy, cwd=tmp_path, limit_s=LIMIT_S)
