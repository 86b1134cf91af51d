import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.vm.machine import Machine


@pytest.fixture(scope="module")
def new_machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    """Each file of tests has a new machine. This one has not booted yet."""
    if "GOSSAMER_VM" not in os.environ:
        pytest.skip("`make test-vm` runs it")
    machine = Machine(Path(os.environ["GOSSAMER_VM"]).resolve(), tmp_path_factory.mktemp("machine"))
    yield machine
    machine.kill()


@pytest.fixture(scope="module")
def machine(new_machine: Machine) -> Machine:
    new_machine.boot()
    return new_machine
