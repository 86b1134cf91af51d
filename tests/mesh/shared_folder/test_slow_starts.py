"""A client waits for a host that is starting, also beyond its timeout, and for no other."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from gossamer import Client, MeshUnreachable, Node
from gossamer.mesh.control.machine import connection, data_directories

HOST = """
import sys
from gossamer import Client, Extension

class Slow(Extension):
    def open(self, context):
        print("starting", flush=True)
        input()

with Client(data=sys.argv[1], node={"extensions": [Slow]}):
    input()
"""


def test_a_worker_outwaits_its_timeout_while_the_host_starts(tmp_path, monkeypatch):
    from gossamer.mesh.control.client.failover import Failover

    timeouts = threading.Semaphore(0)
    session = Failover.session

    async def counted(self, patience_s=0.0):
        try:
            return await session(self, patience_s)
        except MeshUnreachable:
            self._timeout_s = 60  # the host will start now, at the speed of this machine
            timeouts.release()
            raise

    monkeypatch.setattr(Failover, "session", counted)

    def work():
        with Client(data=tmp_path, node=True, timeout=0.1) as client:
            return len(client.members())

    command = [sys.executable, "-c", HOST, tmp_path]
    with (
        ThreadPoolExecutor(1) as pool,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as host,
    ):
        host.stdout.readline()
        worker = pool.submit(work)
        assert timeouts.acquire(timeout=60)
        print(file=host.stdin, flush=True)
        assert worker.result(120) == 1
        assert not data_directories.is_starting(tmp_path)
        print(file=host.stdin, flush=True)


def test_a_start_that_is_bound_to_fail_keeps_no_client_waiting(tmp_path):
    from gossamer.mesh.control.client.folder_locks import starting

    with Node(data=tmp_path), starting(tmp_path):
        assert not data_directories.is_starting(tmp_path)
        with pytest.raises(MeshUnreachable), Client(data=tmp_path, node=True, timeout=0.1):
            pass


def test_the_wait_for_a_start_that_hangs_ends(tmp_path, monkeypatch):
    from gossamer.mesh.control.client import folder_connection, folder_locks
    from gossamer.mesh.control.errors import NoNode

    for module in (connection, folder_connection):
        monkeypatch.setattr(module, "START_WAIT_S", 0.2)
    with folder_locks.hosting(tmp_path), folder_locks.starting(tmp_path):
        with pytest.raises(MeshUnreachable, match="still starting"), Client(data=tmp_path, node=True, timeout=0.1):
            pass
        with pytest.raises(NoNode, match="still starting"):
            connection.client_for(tmp_path)
