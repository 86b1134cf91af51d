"""``gossamer doctor`` names the members that limit what tasks promise."""

from __future__ import annotations

import resource

import pytest

from mesh.transport.system.machine_ids import machine_ids
from tests.mesh.cli.nodes import SHOP, Nodes, until

OLDER = """
import mesh.protocol.record
from tests.mesh.cli.shop import agent
mesh.protocol.record.PROTOCOL_VERSION = 2
"""
WITHOUT_MACHINES = """
from mesh.control import node_requests, state_requests
from tests.mesh.cli.shop import agent

status_of_today = node_requests.Status.answer

async def status(self, node):
    return await status_of_today(self, node) | {"version": "0.4.0"}

async def refuse(self, node):
    raise ValueError("the request is not valid")

node_requests.Status.answer = status
state_requests.Put.answer = refuse
"""


@pytest.mark.slow
def test_an_older_member_is_named_until_it_is_upgraded(nodes: Nodes) -> None:
    (nodes.folder / "older.py").write_text(OLDER)
    nodes.start("ann", program=None)
    bob = nodes.start("bob", program=str(nodes.folder / "older.py"))
    until(lambda: "bob is refused" in nodes.run("doctor", "--data", "ann").stdout)
    done = nodes.run("doctor", "--data", "ann")
    assert done.returncode == 1 and "upgrade all" in " ".join(done.stdout.split())
    bob.terminate()
    bob.wait()
    nodes.start("bob")
    nodes.wait_for_all()
    assert "older" not in nodes.run("doctor", "--data", "ann").stdout


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux to limit the files of a process")
def test_a_full_member_is_named_until_it_can_write(nodes: Nodes) -> None:
    nodes.start("ann", program=None)
    bob = nodes.start("bob", program=None)
    nodes.start("cal", program=None)
    nodes.wait_for_all()
    limits = resource.prlimit(bob.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(bob.pid, resource.RLIMIT_FSIZE, (0, limits[1]))
    nodes.json("task", "submit", "paint", "--data", "ann")
    until(lambda: "BAD   bob is full" in nodes.run("doctor", "--data", "ann").stdout)
    resource.prlimit(bob.pid, resource.RLIMIT_FSIZE, limits)
    until(lambda: nodes.run("doctor", "--data", "ann").returncode == 0)


@pytest.mark.slow
@pytest.mark.parametrize("program", [None, SHOP], ids=["up", "run"])
def test_a_node_that_is_not_alone_is_not_taken_for_the_first_of_its_mesh(nodes: Nodes, program: str | None) -> None:
    nodes.start("ann", "--not-alone", "--profile", "quiet", program=program)
    until(lambda: nodes.json("status")["join_state"] == "unreached")
    assert nodes.json("status")["profile"] == "quiet"
    assert nodes.run("doctor").stdout.startswith("BAD")


@pytest.mark.slow
def test_commands_count_machines(nodes: Nodes) -> None:
    nodes.start("ann", program=None)
    nodes.start("bob")
    nodes.start("cal", "--machine", "rack-2", program=None)
    nodes.wait_for_all()
    assert nodes.json("put", "tax", "7", "--disks", "2", "--data", "ann")["confirmed"] == "quorum"
    refused = nodes.run("put", "tax", "8", "--disks", "4", "--timeout", "0.5", "--data", "ann")
    assert refused.returncode and "of 4 required machines" in " ".join(refused.stderr.split())
    if machine_ids():
        assert "one machine, with ann, bob, has a majority" in nodes.run("doctor", "--data", "ann").stdout


@pytest.mark.slow
def test_a_write_with_disks_names_the_upgrade_if_the_node_does_not_know_machines(nodes: Nodes) -> None:
    (nodes.folder / "older.py").write_text(WITHOUT_MACHINES)
    nodes.start("ann", program=str(nodes.folder / "older.py"))
    nodes.wait_for_all()
    refused = " ".join(nodes.run("put", "tax", "7", "--disks", "1", "--data", "ann").stderr.split())
    assert "know --disks" in refused and "restart" in refused
    assert "not valid" in nodes.run("put", "tax", "7", "--data", "ann").stderr
