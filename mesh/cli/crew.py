"""Runs a crew: several agents from one TOML file, each in its own process, restarted after a crash."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Any, Literal

import click
import msgspec
from msgspec import Meta

from mesh.cli.options import GRACE_S, GRACE_VARIABLE, Seconds
from mesh.cli.output import complain
from mesh.cli.stopping import handle_signals, stop_timeout_s
from mesh.cli.values import escape
from mesh.control.errors import Misused

ENVIRONMENT = "GOSSAMER_AGENT"  # passes an agent's settings from the crew's file to its process
RESTART_MIN_S, RESTART_MAX_S = 1.0, 30.0  # wait before a restart, doubled each time; a run of RESTART_MAX_S resets it
LAST_LINES_S = 1.0  # for the output of a process that has ended: a child of it may keep the pipe open
LINE_BYTES_MAX = 1 << 20  # of what a process prints
COLORS = (36, 33, 35, 32, 34, 31)


class Role(msgspec.Struct, forbid_unknown_fields=True):
    """One agent of the crew, in ``count`` processes."""

    file: str
    count: Annotated[int, Meta(ge=1, le=256)] = 1
    restart: Literal["on-failure", "always", "never"] = "on-failure"
    layer: int = 0
    gateway: bool = False
    config: dict[str, Any] = {}
    env: dict[str, str] = {}


class Crew(msgspec.Struct, forbid_unknown_fields=True):
    """The content of a crew's file.

    ``topology`` decides which agents may call each other. "mesh" allows all calls, and "star" only those to and from
    ``center``. "layers" allows calls within a layer and to adjacent ones. If the crew has gateways, calls between
    layers must go through them.
    """

    agents: Annotated[dict[str, Role], Meta(min_length=1)]
    namespace: str = "default"
    topology: Literal["mesh", "star", "layers"] = "mesh"
    center: str | None = None

    def callers(self, name: str) -> list[str] | None:
        """Return the agents that may call ``name``, or None for all."""
        if self.topology == "mesh":
            return None
        if self.topology == "star":
            return None if name == self.center else [self.center or ""]
        one, is_open = self.agents[name], not any(role.gateway for role in self.agents.values())
        return [
            other
            for other, role in self.agents.items()
            if role.layer == one.layer
            or (abs(role.layer - one.layer) == 1 and (is_open or role.gateway or one.gateway))
        ]


def read_crew(path: Path) -> Crew:
    """Read a crew's file. Raises ``Misused``, which names the location of the error."""
    try:
        crew = msgspec.convert(tomllib.loads(path.read_text(encoding="utf-8-sig")), Crew)
    except (tomllib.TOMLDecodeError, UnicodeDecodeError, msgspec.ValidationError) as wrong:
        raise Misused(f"{path}: {wrong}", "see docs/agents.md, Crews") from None
    if crew.topology == "star" and crew.center not in crew.agents:
        raise Misused(f"{path}: a star needs a center that is one of its agents", 'write: center = "NAME"')
    for name, role in crew.agents.items():
        if not (path.parent / role.file).is_file():
            raise Misused(
                f"{path}: agents.{name}.file: there is no {role.file}", "paths are relative to the crew's file"
            )
    return crew


class Member:
    """One process of the crew. ``grace_s``: its ``--grace``."""

    def __init__(
        self,
        name: str,
        role: Role,
        command: list[str],
        environment: Mapping[str, str],
        color: int,
        grace_s: float = GRACE_S,
    ) -> None:
        self.name, self._role, self._command, self._environment = name, role, command, environment
        self._mark = f"\x1b[{color}m{name}\x1b[0m" if sys.stdout.isatty() and "NO_COLOR" not in os.environ else name
        self._stop_timeout_s = stop_timeout_s(grace_s)
        self._process: asyncio.subprocess.Process | None = None

    async def run(self) -> None:
        """Start the process, and restart it according to its role. Cancelling this stops it gracefully."""
        wait, loop = RESTART_MIN_S, asyncio.get_running_loop()
        while True:
            began = loop.time()
            code = await self._run_once()
            if self._role.restart == "never" or (code == 0 and self._role.restart == "on-failure"):
                self._say(f"ended with exit code {code}")
                return
            wait = RESTART_MIN_S if loop.time() - began > RESTART_MAX_S else min(2 * wait, RESTART_MAX_S)
            self._say(f"ended with exit code {code}; restarting in {wait:g} s")
            await asyncio.sleep(wait)

    async def _run_once(self) -> int:
        process = self._process = await asyncio.create_subprocess_exec(
            *self._command, env=self._environment, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
            stdin=asyncio.subprocess.DEVNULL, start_new_session=True, limit=LINE_BYTES_MAX,
        )  # fmt: skip
        assert process.stdout is not None
        printing = asyncio.create_task(self._print(process.stdout))
        try:
            await asyncio.shield(printing)  # it continues while the process stops
            return await process.wait()
        finally:
            await self._stop(process)
            await asyncio.wait([printing], timeout=LAST_LINES_S)
            printing.cancel()

    async def _print(self, output: asyncio.StreamReader) -> None:
        while line := await self._next_line(output):
            self._say(escape(line.decode(errors="replace").rstrip()))

    async def _next_line(self, output: asyncio.StreamReader) -> bytes:
        """Empty at the end of ``output``. Of a line over ``LINE_BYTES_MAX`` only the last part is left."""
        while True:
            try:
                return await output.readline()
            except ValueError:
                self._say(f"(a part of a line of over {LINE_BYTES_MAX >> 20} MiB is left out)")

    async def _stop(self, process: asyncio.subprocess.Process) -> None:
        """Send SIGTERM, and kill a process that takes longer than a graceful stop can."""
        with suppress(ProcessLookupError):
            process.send_signal(signal.SIGTERM)
        try:
            async with asyncio.timeout(self._stop_timeout_s):
                await process.wait()
        except TimeoutError:
            self._say(f"has not stopped within {self._stop_timeout_s:g} s, and is killed")
            self.kill()
            await process.wait()

    def kill(self) -> None:
        """Kill the process and all of its children."""
        if self._process is not None and self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)

    def _say(self, text: str) -> None:
        with suppress(OSError):
            print(f"{self._mark}  {text}", flush=True)


def members_of(crew: Crew, path: Path, options: list[str], grace_s: float) -> Iterator[Member]:
    """Each process of the crew, ready to be started. Raises ``Misused``."""
    for at, (name, role) in enumerate(crew.agents.items()):
        settings = {"name": name, "namespace": crew.namespace, "callers": crew.callers(name), "config": role.config}
        environment = {**os.environ, GRACE_VARIABLE: str(grace_s), **role.env, ENVIRONMENT: json.dumps(settings)}
        try:
            own_grace_s = Seconds().convert(environment[GRACE_VARIABLE], None, None)
        except click.BadParameter as wrong:
            raise Misused(f"{path}: agents.{name}.env.{GRACE_VARIABLE}: {wrong}", "give a number of seconds") from None
        for number in range(1, role.count + 1):
            called = name if role.count == 1 else f"{name}-{number}"
            file = str(path.parent / role.file)
            command = [sys.executable, "-u", "-m", "mesh.cli", "run", file, called, *options]
            yield Member(called, role, command, environment, COLORS[at % len(COLORS)], own_grace_s)


async def run(path: Path, options: list[str], grace_s: float) -> None:
    """Run the crew until all have ended, or Ctrl-C or SIGTERM. A second signal kills the processes."""
    members = list(members_of(read_crew(path), path, options, grace_s))
    running = [asyncio.create_task(each.run()) for each in members]

    def stop() -> None:
        for each in running:
            if not each.cancelling():  # a second cancel would interrupt its graceful stop
                each.cancel()

    def kill(_: int) -> None:
        for each in members:
            each.kill()

    handle_signals(stop, kill)
    await asyncio.wait(running, return_when=asyncio.FIRST_EXCEPTION)
    stop()
    await asyncio.wait(running)
    for each in running:
        if not each.cancelled():
            each.result()
    if any(each.cancelled() for each in running):
        complain("the crew was stopped")
