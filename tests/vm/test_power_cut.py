"""The machine is killed during flushed writes. The ledger of what was confirmed is in this process, outside it."""

import itertools
import os
import random

import pytest

from tests.vm.guide import program
from tests.vm.machine import Machine

WRITES = "/opt/gossamer/bin/python writes.py"
CUTS = int(os.environ.get("GOSSAMER_VM_CUTS", "2"))


@pytest.fixture(autouse=True, scope="module")
def writer(machine: Machine) -> None:
    machine.write("writes.py", program("writes.py"))
    machine.run("sync")


def write_until_cut(machine: Machine, command: str, count: int) -> set[str]:
    with machine.start(command) as process:
        lines = list(itertools.islice(process.stdout, count))
        assert len(lines) == count, "the writer ended before the power cut"
        machine.kill()
        lines += process.stdout
    machine.boot()
    return {line.strip() for line in lines if line.endswith("\n")}


def lost_writes(machine: Machine, data: str, ledger: set[str]) -> set[str]:
    lost = ledger - set(machine.run(f"{WRITES} read {data}").splitlines())
    print(f"{data}: {len(lost)} of {len(ledger)} confirmed writes are lost")
    return lost


def test_no_flushed_write_is_lost(machine: Machine) -> None:
    ledger: set[str] = set()
    for cut in range(CUTS):
        ledger |= write_until_cut(machine, f"{WRITES} write careful {cut}", random.Random(cut).randrange(100, 1000))
        assert not lost_writes(machine, "careful", ledger)
    assert {line.split()[0] for line in ledger} == {"table", "set", "store"}
    machine.run("gossamer check --data careful")


def test_the_same_check_finds_losses_without_fsync(machine: Machine) -> None:
    machine.run(f"{WRITES} read careless; sync")
    # The kernel must not happen to write the pages back just before the cut.
    machine.run("echo 0 > /proc/sys/vm/dirty_writeback_centisecs", user="root")
    ledger = write_until_cut(machine, f"eatmydata {WRITES} write careless 0", 100)
    assert lost_writes(machine, "careless", ledger)
