"""The parts of the extension that need neither Dask nor a cluster."""

import io
import os
import subprocess
import sys
from zipfile import ZipFile

import pytest
from cryptography import x509

from gossamer import AnswerLost
from gossamer.mesh.integrations.dask import machine, network, protocol, sources
from gossamer.mesh.integrations.dask.certificate import new_credentials
from gossamer.sim import World
from gossamer.transport.system.processes import ProcessTree
from tests.mesh.integrations.dask.lab import write_files

MACHINE_WITHOUT_DASK = """
import sys, time
sys.modules.update(dask=None, distributed=None)  # importing them now fails
import gossamer.dask

with gossamer.Node(secret="s" * 32, listen="127.0.0.1:0", discovery=False) as node:
    node.add(gossamer.dask.agent)
    while not any(agent.is_callable for agent in node.agents()):
        time.sleep(0.05)
    print([(len(agent.capabilities), len(agent.tasks)) for agent in node.agents()])
gossamer.dask.MeshCluster
"""


def test_a_machine_imports_no_dask_and_offers_no_function_and_a_cluster_names_the_extra():
    done = subprocess.run([sys.executable, "-c", MACHINE_WITHOUT_DASK], capture_output=True, text=True, check=False)
    assert done.stdout == "[(0, 0)]\n", done.stderr
    assert "pip install '.[dask]'" in done.stderr


def test_a_certificate_is_valid_whatever_the_clock_says():
    certificate = x509.load_pem_x509_certificate(new_credentials().certificate.encode())
    assert certificate.not_valid_before_utc.timestamp() <= 0
    assert certificate.not_valid_after_utc.year > 3000


def test_modules_and_packages_travel_but_no_data_and_no_environment(tmp_path):
    travelling = ["job.py", "shop/__init__.py", "shop/deep/prices.py"]
    staying = ["data.csv", "shop/.env", ".venv/lib/numpy/__init__.py", "other/script.py", "folder.py/note"]
    write_files(tmp_path, dict.fromkeys(travelling + staying, ""))
    assert ZipFile(io.BytesIO(sources.pack(sources.modules_in(tmp_path), tmp_path))).namelist() == travelling


def test_too_much_code_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(sources, "SOURCES_BYTES_MAX", 5)
    write_files(tmp_path, {"a.py": "a=1", "b.py": "b=2"})
    with pytest.raises(RuntimeError, match="a folder of its own"):
        sources.pack(sources.modules_in(tmp_path), tmp_path)


def test_the_network_with_most_members_is_chosen(monkeypatch):
    monkeypatch.setattr(network, "source_towards", lambda host: host.rpartition(".")[0] + ".1")
    docker = "172.17.0.1:17470"
    own = [docker, "[fd00::1]:17470", "10.8.0.1:17470", "10.0.0.1:17470"]
    members = [own, [docker, "10.8.0.2:1", "10.8.0.3:1", "10.8.0.4:1"], [docker, "10.0.0.2:1"], [docker, "10.0.0.3:1"]]
    assert network.choose_host(own, members) == "10.0.0.1"
    with pytest.raises(RuntimeError, match="needs IPv4"):
        network.choose_host(["[fd00::1]:17470"], members)


@pytest.mark.parametrize(("losses", "problem"), [(2, "it has negotiated"), (1000, "closed before it replied")])
def test_a_machine_asks_again_for_a_while_when_its_link_to_the_caller_closes(monkeypatch, losses, problem):
    tries = []

    async def negotiate(self, caller, order):
        tries.append(order)
        raise AnswerLost(caller, protocol.SOURCES) if len(tries) <= losses else OSError("it has negotiated")

    monkeypatch.setattr(machine.Machine, "_negotiate", negotiate)
    monkeypatch.setattr(protocol, "require_closed_mesh", lambda context: None)
    with World(seed=1) as world:
        desk, worker = world.spawn(2)
        worker.node.add(machine.agent)
        world.run_for(3)
        order = protocol.Order("one", "", "", 0, 0)
        status = world.run(desk.node.request(worker.name, protocol.START, order, timeout=50))
        assert problem in status["problem"]


@pytest.mark.parametrize("error", [ValueError("unexpected kwargs"), NotImplementedError(), OSError("no space")])
@pytest.mark.parametrize("place", ["_negotiate", "_run_workers"])
def test_any_failure_of_a_start_is_the_answer_to_the_caller(monkeypatch, tmp_path, place, error):
    async def negotiate(*_):
        return {"sources": sources.pack([], tmp_path)}

    async def fail(*_):
        raise error

    monkeypatch.setattr(machine.Machine, "_negotiate", negotiate)
    monkeypatch.setattr(machine.Machine, place, fail)
    monkeypatch.setattr(protocol, "require_closed_mesh", lambda context: None)
    with World(seed=1) as world:
        desk, worker = world.spawn(2)
        worker.node.add(machine.agent)
        world.run_for(3)
        order = protocol.Order("one", "", "", 0, 0)
        status = world.run(desk.node.request(worker.name, protocol.START, order, timeout=1))
        assert ("no space" if isinstance(error, OSError) else repr(error)) in status["problem"]


@pytest.mark.posix
@pytest.mark.parametrize("library", ["asyncio", "uvloop"])
def test_a_tree_of_processes_runs_and_ends_on_each_event_loop(library):
    async def run():
        tree = await ProcessTree.start("sh", "-c", "sleep 3600 & echo $$; wait", stdout=subprocess.PIPE)
        assert os.getpgid(int(await tree.process.stdout.readline())) != os.getpgrp(), "Ctrl-C would reach it"
        await tree.end()
        assert await tree.process.stdout.read() == b"", "each process holds the pipe"

    pytest.importorskip(library).run(run())
