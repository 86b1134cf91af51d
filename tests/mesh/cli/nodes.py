"""Real nodes on loopback, and the commands of their user."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any

from tests.lan.lan import NEVER_S
from tests.mesh.cli.test_up import gossamer
from tests.test_docs import environment

SHOP = str(Path(__file__).with_name("shop.py"))
LONG = "3600"  # a grace period that no test outlasts
POLL_S = 0.05


class Nodes(ExitStack):
    """Each node joins the first one. Leaving the block kills all processes."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder, self.ready = folder, dict[str, Any]()
        self.home = {**environment(), "XDG_STATE_HOME": str(folder / "state")}
        self.arguments = json.dumps({"folder": str(folder)})
        self.errors: IO[str] | None = None  # where `spawn` sends standard error

    def spawn(self, *arguments: str, **variables: str) -> subprocess.Popen[str]:
        """A command that continues to run."""
        command = [sys.executable, "-m", "gossamer", *arguments]
        # A job of its own, as in a shell. Otherwise the end of a guarded command can orphan the process group of all
        # tests, which gets SIGHUP if one of them has stopped a node.
        group = 0 if arguments[0] in ("lock", "leader") else None
        process = self.enter_context(
            subprocess.Popen(
                command,
                env=self.home | variables,
                text=True,
                stdout=subprocess.PIPE,
                stderr=self.errors,
                process_group=group,
            )
        )
        self.callback(process.kill)
        return process

    def start(self, name: str, *options: str, program: str | None = SHOP, **variables: str) -> subprocess.Popen[str]:
        """A node that is ready."""
        first = next(iter(self.ready), name)
        joins = () if first == name else ("--join", self.ready[first]["addresses"][0])
        command = ("up",) if program is None else ("run", program)
        local = ("--json", "--no-discovery", "--listen", "127.0.0.1:0")
        process = self.spawn(*command, name, *local, *joins, *options, **variables)
        self.ready[name] = json.loads(read_until(process, '"ready"'))
        return process

    def wait_for_all(self) -> None:
        """Return when each node sees all others."""
        for name in self.ready:
            until(lambda name=name: self.json("status", "--data", name)["members"]["alive"] == len(self.ready))

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return gossamer(self.home, *arguments)

    def json(self, *arguments: str) -> Any:
        done = self.run(*arguments, "--json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def show_when(self, id: str, holds: Callable[[Any], object], *options: str) -> Any:
        """``task show --json``, as soon as ``holds`` of it."""
        return until(lambda: found if holds(found := self.json("task", "show", id, *options)) else None)

    def begin(self, task: str, *options: str) -> str:
        """The id of a task of the shop that is in its first step."""
        id: str = self.json("task", "submit", task, self.arguments, *options)["id"]
        until((self.folder / "began").exists)
        return id

    def end_step(self) -> None:
        (self.folder / "end").touch()

    @property
    def effects(self) -> int:
        """How often the first step has begun."""
        return len((self.folder / "began").read_text().splitlines())


def read_until(process: subprocess.Popen[str], wanted: str) -> str:
    """The next line that contains ``wanted``."""
    assert process.stdout is not None
    return next(line for line in process.stdout if wanted in line)


def until[T](probe: Callable[[], T | None]) -> T:
    """The first true result of ``probe``."""
    for _ in range(int(NEVER_S / POLL_S)):
        if found := probe():
            return found
        time.sleep(POLL_S)
    raise AssertionError("it did not happen")
