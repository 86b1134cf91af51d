"""Runs generated programs as plain functions on real nodes. The ledger is a file to which all processes append."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import astuple
from functools import cache
from math import inf
from pathlib import Path
from random import Random
from typing import Any

from gossamer.mesh.control.errors import ControlError, Refused
from gossamer.mesh.control.machine.connection import Client
from tests.lan.lan import NEVER_S, ROOT, Host, Lan, Loopback
from tests.mesh.extensions.tasks.promises import values
from tests.mesh.extensions.tasks.promises.case import DAY, Job
from tests.mesh.extensions.tasks.promises.generator import plain_program_of
from tests.mesh.extensions.tasks.promises.interpreter import ERRORS, submission
from tests.mesh.extensions.tasks.promises.laws import Violation, violations
from tests.mesh.extensions.tasks.promises.ledger import Entry, History, Ledger, Outage
from tests.mesh.extensions.tasks.promises.program import Ask, Once, walk

KEEP_S, MAX_CONCURRENCY = DAY, 8
FIRST_SEED = 316  # of the programs; the first twelve, which the quick test runs, take about 2 s at most
GATE = "q0"  # a question that stays open until all faults are over
NO_RUN = ""  # of a question whose task may be parked, so that no run asks it again
LEFT_BEHIND = "stay on its disk until it starts again"  # in the warning of a node that stops
CALLS_MAX = 16  # of the driver, at once
POLL_S, AGAIN_S = 0.05, 0.5


@cache
def job_of(task: int) -> Job:
    """Every second task waits at the gate, so that its record has to outlast all faults."""
    gate = (Ask(GATE, "int"), Once("o0")) if task % 2 else ()
    return Job((*plain_program_of(FIRST_SEED + task), *gate), exclusive=task % 4 == 3)


def file_ledger(path: Path) -> Ledger:
    """Each entry is one ``write``, so a kill or a freeze tears none. All processes share the monotonic clock."""
    ledger, file = Ledger(time.monotonic), os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    ledger.listeners.append(lambda entry: os.write(file, f"{json.dumps(astuple(entry))}\n".encode()))
    return ledger


class Driver:
    """Starts a worker on each host of the group, and acts as the users of their tasks. Use as a context manager.

    Calls run in threads, since they may block during a fault. Time passes in ``until``, which also answers questions.
    """

    def __init__(self, group: Lan | Loopback, seed: int = 0) -> None:
        self.group, self.rng = group, Random(seed)
        self.hosts = list(group.hosts)  # those that have not left
        self.entries: list[Entry] = []
        self.outages: list[Outage] = []
        self.submitted = 0
        self._path = group.folder / "ledger.jsonl"
        self._ledger = file_ledger(self._path)
        self._lines = self._path.open("rb")
        self._pool = ThreadPoolExecutor(CALLS_MAX)
        self._calls: dict[object, Future[None]] = {}
        self._called_at: dict[object, float] = {}
        self._absent: set[Host] = set()  # killed, frozen or stopping
        self._ids: dict[int, str] = {}
        self._accepted: set[int] = set()
        self._ended: set[int] = set()
        self._questions: set[tuple[int, str, str]] = set()  # open ones: task, name and run
        self._answered: set[tuple[int, str]] = set()
        self._seen: set[tuple[str, int | None, str]] = set()
        self._blobs: dict[str, bytes] = {}
        self._is_gate_open = False

    def __enter__(self) -> Driver:
        self._start(self.hosts)
        self.until_calm()
        return self

    def __exit__(self, *_: object) -> None:
        self._pool.shutdown(wait=False, cancel_futures=True)
        self._lines.close()
        for host in self.hosts:
            if host.process is not None and host.process.poll() is None:
                host.kill()

    def _start(self, hosts: Sequence[Host]) -> None:
        for host in hosts:
            host.starts += 1
            network = host.always or ("--no-discovery", "--listen", f"{host.address}:7000", *self._joins(host))
            files = "--secret-file", str(self.group.secret_file), "--data", str(host.data)
            command = [*host.gossamer, "run", str(Path(__file__).with_name("worker.py")), host.name, "--json"]
            environment = os.environ | {
                "PYTHONPATH": str(ROOT),
                "XDG_STATE_HOME": str(self.group.folder / "state"),
                "PROMISES_LEDGER": str(self._path),
                "PROMISES_PROCESS": f"{host.name}/{host.starts}",
            }
            with host.output.open("wb") as out, (self.group.folder / f"{host.name}.err").open("ab") as err:
                host.process = subprocess.Popen(
                    [*command, *files, *network], stdin=subprocess.DEVNULL, stdout=out, stderr=err, env=environment
                )
        for host in hosts:
            host.ready()

    def _joins(self, host: Host) -> list[str]:
        return [word for each in self.hosts if each is not host for word in ("--join", f"{each.address}:7000")]

    # -- time --------------------------------------------------------------------------------------------------------

    def until(self, holds: Callable[[], object]) -> bool:
        """Whether it came true. Gives up when the ledger has had nothing new for ``NEVER_S``."""
        progress_at = time.monotonic()
        while not holds():
            if self._read_ledger():
                progress_at = time.monotonic()
            elif time.monotonic() > progress_at + NEVER_S:
                return False
            for key in [key for key, call in self._calls.items() if call.done()]:
                self._calls.pop(key).result()
            for task, name, _ in self._questions:
                if (task, name) not in self._answered and (name != GATE or self._is_gate_open):
                    self._call((task, name), self._answer, task, name)
            time.sleep(POLL_S)
        return True

    def run_for(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        self.until(lambda: time.monotonic() >= end)

    def until_calm(self) -> None:
        self.group.all_alive(NEVER_S, self.hosts)

    def until_down(self, host: Host) -> None:
        """Until the others have noticed that it does not answer."""
        others = [each for each in self.hosts if each is not host]
        assert self.until(lambda: all(each.states().get(host.name) == "down" for each in others))

    def _read_ledger(self) -> bool:
        """Take in new entries. Returns whether one is no repetition."""
        has_progress = False
        while (line := self._lines.readline()).endswith(b"\n"):
            entry = Entry(*json.loads(line))
            self.entries.append(entry)
            key = entry.task, entry.name
            if entry.kind == "start":
                self._ids[entry.task] = entry.id
            elif entry.kind == "call" and entry.bounded is not None:
                self._questions.add((*key, entry.run))
            elif entry.kind == "answer" and entry.reply in ("ok", "AlreadyAnswered"):
                self._answered.add(key)
            elif entry.kind == "answer" and entry.reply in ("NotAsked", "TaskOver"):
                self._questions.discard((*key, NO_RUN))
            elif entry.kind in ("outcome", "interrupt") and (*key, entry.run) in self._questions:
                self._questions.remove((*key, entry.run))
                if entry.kind == "interrupt":
                    self._questions.add((*key, NO_RUN))
            if (entry.kind, *key) not in self._seen:
                self._seen.add((entry.kind, *key))
                has_progress = True
        self._lines.seek(-len(line), os.SEEK_CUR)
        return has_progress

    # -- users -------------------------------------------------------------------------------------------------------

    def _call(self, key: object, function: Callable[..., None], *arguments: Any) -> None:
        """Call it in a thread with some running host, unless a call of this key is under way or has just been made."""
        if key not in self._calls and time.monotonic() > self._called_at.get(key, -inf) + AGAIN_S:
            self._called_at[key] = time.monotonic()
            self._calls[key] = self._pool.submit(lambda: function(self._some_host(), *arguments))

    def _some_host(self) -> Host:
        return self.rng.choice([each for each in self.hosts if each not in self._absent])

    def _request(self, kind: str, host: Host, task: int, name: str, request: dict[str, Any], **details: Any) -> Any:
        began, reply, found = time.monotonic(), "ok", None
        try:
            with Client(host.data) as client:
                found = client.ask(request.pop("do"), wait=NEVER_S, **request)
        except ControlError as error:
            reply = error.kind if isinstance(error, Refused) else type(error).__name__
            details["text"] = str(error)
        self._ledger.note(kind, task, host.name, name, reply=reply, began=began, **details)
        return found

    def submit(self, count: int) -> None:
        """Begin to submit more tasks. With every fifth a blob is put, and every tenth is canceled."""
        for task in range(self.submitted, self.submitted + count):
            self._call(task, self._submit, task)
        self.submitted += count

    def until_submitted(self) -> None:
        assert self.until(lambda: not any(isinstance(key, int) for key in self._calls))

    def _submit(self, host: Host, task: int) -> None:
        name, arguments = submission(task, job_of(task))
        found = self._request("submit", host, task, "", {"do": "task-submit", "name": name, "arguments": arguments})
        if found is not None:
            self._ids[task] = found["id"]
            self._accepted.add(task)
            if task % 10 == 4:
                self._request("cancel", host, task, "", {"do": "task-wish", "id": found["id"], "want": "cancel"})
        if task % 5 == 0:
            file, data = self.group.folder / f"blob{task}", Random(task).randbytes(200_000)
            file.write_bytes(data)
            if found := self._request("put", host, task, "", {"do": "blob-put", "path": str(file)}):
                self._blobs[found["ref"]] = data

    def _answer(self, host: Host, task: int, name: str) -> None:
        ask = next(op for op in walk(job_of(task).program) if getattr(op, "name", "") == name.partition("#")[0])
        value = values.ANSWERS[ask.returns][1](self.rng.randrange(1000))
        plain = vars(value) if isinstance(value, values.Parcel) else value
        request = {"do": "task-answer", "id": self._ids[task], "value": plain, "question": name}
        self._request("answer", host, task, name, request, value=repr(value), fits=True)

    def _read(self, host: Host, task: int, is_last: bool = False) -> None:
        try:
            shown = host.ask("task-show", id=self._ids[task])
            found = {"state": shown["state"], "error": shown["error"] or None, "text": shown["reason"]}
            if shown["state"] == "completed":
                found["path"] = shown["result"]["path"]
        except ControlError as error:
            is_unknown = isinstance(error, Refused) and error.kind == "UnknownTask"
            found = {"state": "unknown" if is_unknown else None, "text": str(error)}
        over = found["state"] in ("completed", "failed", "canceled", "rejected", "unknown")
        if over or is_last:
            self._ledger.note("read", task, host.name, firm=True, calm=True, over=over, **found)
            self._ended.add(task)

    # -- faults ------------------------------------------------------------------------------------------------------

    @contextmanager
    def _outage(self, kind: str, hosts: Sequence[Host]) -> Iterator[None]:
        outage = Outage(kind, tuple(each.name for each in hosts), time.monotonic())
        self.outages.append(outage)
        self._ledger.note("fault", name=kind, nodes=outage.nodes)
        self._absent = set() if kind == "Cut" else set(hosts)
        yield
        self._absent = set()
        self.until_calm()
        outage.end = time.monotonic()
        self._ledger.note("healed", name=kind, nodes=outage.nodes)

    def busy_host(self) -> Host:
        """The host of the next step that begins, or any host if all tasks have ended or wait."""
        seen, end = len(self.entries), time.monotonic() + 2.0
        self.until(lambda: any(each.kind == "begin" for each in self.entries[seen:]) or time.monotonic() > end)
        names = [each.node for each in self.entries[seen:] if each.kind == "begin"]
        return next((each for each in self.hosts if [each.name] == names[-1:]), None) or self._some_host()

    @contextmanager
    def killed(self, host: Host) -> Iterator[None]:
        with self._outage("Kill", [host]):
            host.kill()
            yield
            self._start([host])

    @contextmanager
    def frozen(self, host: Host) -> Iterator[None]:
        with self._outage("Freeze", [host]):
            host.signal(signal.SIGSTOP)
            yield
            host.signal(signal.SIGCONT)

    @contextmanager
    def cut_off(self, hosts: Sequence[Host]) -> Iterator[None]:
        with self._outage("Cut", hosts):
            self.group.split(hosts)
            yield
            self.group.heal()

    def scale_down(self, count: int, restarts_max: int = 0) -> None:
        """SIGTERM at once to all hosts but ``count``.

        A hand-over has a deadline, which a slow machine can miss. A host that warns of that is started and stopped
        again, as the manual says. The others do not return, so whatever they left behind in silence is lost.
        """
        leaving = self.rng.sample(self.hosts, len(self.hosts) - count)
        with self._outage("Stop", leaving):
            unfinished = self._stop(leaving)
            for _ in range(restarts_max):
                if unfinished:
                    self.hosts += unfinished
                    self._start(unfinished)
                    self.until_calm()
                    unfinished = self._stop(unfinished)
            assert not unfinished, f"{[each.name for each in unfinished]} did not hand everything over"

    def _stop(self, hosts: Sequence[Host]) -> list[Host]:
        """Returns those that warn of something that stays on their disks."""
        warnings_before = {host: self._log(host).count(LEFT_BEHIND) for host in hosts}
        for host in hosts:
            host.signal(signal.SIGTERM)
        assert self.until(lambda: all(each.process.poll() is not None for each in hosts))
        assert [each.process.returncode for each in hosts] == [0] * len(hosts)
        self.hosts = [each for each in self.hosts if each not in hosts]
        return [host for host in hosts if self._log(host).count(LEFT_BEHIND) > warnings_before[host]]

    def _log(self, host: Host) -> str:
        return (self.group.folder / f"{host.name}.err").read_text(errors="replace")

    # -- the verdict -------------------------------------------------------------------------------------------------

    def finish(self) -> list[Violation]:
        """Open the gate, wait for the end of all tasks, and judge the history, the blobs and the logs."""

        def read_all(is_last: bool = False) -> bool:
            for task in self._accepted - self._ended:
                self._call(("read", task), self._read, task, is_last)
            return self._accepted <= self._ended

        self._is_gate_open = True
        self.until_submitted()
        if not self.until(read_all):
            self.until(lambda: read_all(is_last=True))
        self._read_ledger()
        jobs = tuple(map(job_of, range(self.submitted)))
        history = History(jobs, self.entries, self.outages, len(self.group.hosts), inf, MAX_CONCURRENCY, latency=inf)
        print(f"{len(self._accepted)} of {self.submitted} tasks accepted, {len(self._blobs)} blobs; see {self._path}")
        assert self._accepted and self._blobs
        return [*violations(history), *self._lost_blobs(), *self._tracebacks()]

    def _lost_blobs(self) -> Iterator[Violation]:
        for ref, data in self._blobs.items():
            try:
                with Client(self._some_host().data, timeout=NEVER_S) as client:
                    if b"".join(client.stream("blob-get", ref=ref)) != data:
                        yield Violation("no blob lost", f"{ref} has other bytes")
            except ControlError as error:
                yield Violation("no blob lost", str(error))

    def _tracebacks(self) -> Iterator[Violation]:
        for host in self.group.hosts:
            log = self._log(host)
            for name, text in re.findall(r"^Traceback.*\n(?: .*\n)+(?:\w+\.)*(\w+)(.*)", log, re.MULTILINE):
                if name not in (*ERRORS, "UnfitValue"):  # some steps return what cannot be stored
                    yield Violation("no internal error", f"{host.name} logged {name}{text}")
