"""``gossamer doctor`` names the members that limit what tasks promise."""

from __future__ import annotations

import resource

import pytest

from gossamer.transport.system.machine_ids import machine_ids
from tests.mesh.cli.nodes import SHOP, Nodes, until

OLDER = """
from gossamer.mesh.protocol import record
from tests.mesh.cli.shop import agent
record.PROTOCOL_VERSION = 6
record.RELEASE = 8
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
