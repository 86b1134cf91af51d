"""A sample of CPython's tests passes on simulated hosts. The stage ``cpython`` of ``.ci/full`` runs all of them."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.cpython import suite

SAMPLE = {  # a group, and the cases of it
    "socket": r"BasicTCPTest\.|TestUnixDomain\.|RecvmsgSCMRightsStreamTest\.testFDPassS",
    "selectors": r"\.EpollSelectorTestCase\.test_(register|modify|selector|timeout)",
    "subprocess": r"\.ProcessTestCase\.test_(communicate|stdout_|cwd|env)",
    "multiprocessing": r"WithProcessesTest(Lock|Connection|Event)\.",
}


@pytest.mark.skipif(sys.platform != "linux", reason="the cases are chosen for Linux")
@pytest.mark.parametrize("group", SAMPLE)
def test_a_sample_of_cpythons_cases_passes(group):
    if not suite.is_installed(group):
        pytest.skip("this Python was built without its tests")
    command = [sys.executable, "-m", "tests.sim.cpython", group, "--match", SAMPLE[group], "--without-linux"]
    done = subprocess.run(command, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    passed, counted = re.match(r"\w+: (\d+) of (\d+) pass", done.stdout).groups()
    assert passed == counted and int(passed) >= 5
