"""Forked processes that share a directory, as the workers of ``gunicorn --preload`` do. A test calls their methods."""

import io
import json
import os
import signal
import traceback
from contextlib import redirect_stderr, redirect_stdout, suppress
from multiprocessing import Pipe

import pytest

from gossamer import MeshError
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.client.member_reads import MemberReads
from gossamer.mesh.control.client.sql import Statement
from gossamer.mesh.control.client.table_reads import TableReads
from tests.mesh.read_paths.oracle import RAISES, class_of
from tests.mesh.read_paths.places import HANGS_S, Loop, Place

PROCESSES_MAX = 64
LIFE_S = 300  # a failure must leave no process behind

Given = None  # the class that a command gets


class Workers:
    """Each process inherits ``client``. The pipes are made in advance, so that any process can fork a further one."""

    def __init__(self, client, space):
        self.pids = {}  # by the number of the worker
        self._client = client
        self._space = space
        self._pipes = [Pipe() for _ in range(PROCESSES_MAX)]
        self._started = 0

    def start(self, parent=None):
        """Fork the worker ``parent``, or else this process."""
        number = self._started
        self._started += 1
        self.pids[number] = self._fork_orphan(number) if parent is None else self.call(parent, "_fork_orphan", number)
        return number

    def call(self, number, method, *arguments):
        pipe, _ = self._pipes[number]
        pipe.send((method, arguments))
        assert pipe.poll(HANGS_S), f"{method} hangs"
        result, failure = pipe.recv()
        assert failure is None, failure
        return result

    def kill(self, number):
        os.kill(self.pids.pop(number), signal.SIGKILL)

    def close(self):
        for number in [*self.pids]:
            with suppress(ProcessLookupError):
                self.kill(number)
        for pair in self._pipes:
            for pipe in pair:
                pipe.close()

    # -- in a worker ---------------------------------------------------------------------------------------------------

    def _fork_orphan(self, number):
        """Fork twice, so that no worker has to wait for the end of another."""
        reading, writing = Pipe()
        if (child := os.fork()) == 0:
            try:
                if os.fork() == 0:
                    writing.send(os.getpid())
                    self._serve(self._pipes[number][1])
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        with reading, writing:
            return reading.recv()

    def _serve(self, pipe):
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(LIFE_S)
        self._places = {
            "blocking": Place(self._client.blocking(), space=self._space),
            "async": Place(self._client, Loop(), space=self._space),
        }
        while True:
            method, arguments = pipe.recv()
            try:
                pipe.send((getattr(self, method)(*arguments), None))
            except Exception:  # noqa: BLE001 - the test raises it
                pipe.send((None, traceback.format_exc()))

    def at(self, place, method, *arguments):
        return self._places[place].call(method, *arguments)

    def try_put(self, records):
        try:
            self.at("blocking", "put", records)
        except MeshError:
            return False
        return True

    def requests_for(self, place, probe):
        return requests_for(self._places[place], probe)

    def command(self, data, probe):
        global Given
        Given = class_of(probe.version)
        words = ["--data", str(data), "--space", self._space, "--model", f"items={__name__}:Given", "--json"]
        if probe.strict is False:
            words.append("--no-strict")
        with redirect_stdout(io.TextIOWrapper(io.BytesIO(), "utf-8")) as out, redirect_stderr(io.StringIO()) as err:
            status = run(["sql", probe.statement, *words])
        if status and "--no-strict" in err.getvalue():
            return RAISES
        assert not status, err.getvalue()
        out.seek(0)
        return json.load(out)


def requests_for(place, probe):
    """Return the names of the methods with which the reads of ``probe`` have asked the member."""
    asked = []

    def noting(method):
        return lambda *arguments: asked.append(method.__qualname__) or method(*arguments)

    with pytest.MonkeyPatch.context() as patch:
        for cls, name in ((MemberReads, "run"), (TableReads, "_read"), (Statement, "_ask")):
            patch.setattr(cls, name, noting(getattr(cls, name)))
        place.call("read", probe)
    return asked
