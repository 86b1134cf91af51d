"""Runs a crew: several agents from one TOML file, each in its own process, restarted after a crash."""

import asyncio
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import nullcontext, suppress
from pathlib import Path
from random import Random

import click
import msgspec

from gossamer.mesh.base.setting_names import variable_of
from gossamer.mesh.cli.input.modules import file_of
from gossamer.mesh.cli.input.options import GRACE_S, GRACE_VARIABLE, Seconds
from gossamer.mesh.cli.output.logs import json_streams
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.output.values import show_lines
from gossamer.mesh.cli.process.service import report_ready, report_stopping
from gossamer.mesh.cli.process.stopping import handle_signals, stop_timeout_s
from gossamer.mesh.control.errors import Misused, SecretChanged
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.control.machine.data_directories import folder_name, state_folder
from gossamer.mesh.extensions.agents.cli import crew_data
from gossamer.mesh.extensions.agents.cli.crew_file import Crew, Role, node_names, read_crew
from gossamer.mesh.extensions.agents.cli.crew_settings import AGENT_VARIABLE, NODE_VARIABLE, AgentSettings, NodeSettings
from gossamer.transport.address import join_address, read_advertised, split_address
from gossamer.transport.backoff import Backoff
from gossamer.transport.system.console import relay_environment
from gossamer.transport.system.processes import ChildProcess
from gossamer.transport.system.service_manager import child_environment, send_reload_signal

DATA_VARIABLE = "GOSSAMER_DATA"
RESTART_MIN_S, RESTART_MAX_S = 1.0, 30.0  # wait before a restart, doubled each time; a run of RESTART_MAX_S resets it
LAST_LINES_S = 1.0  # for the output of a process that has ended: a child of it may keep the pipe open
LINE_BYTES_MAX = 1 << 20  # longest line of a process's output
STARTED_POLL_S = 0.2
COLORS = (36, 33, 35, 32, 34, 31)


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
        self.stop_timeout_s = stop_timeout_s(grace_s)
        self._child: ChildProcess | None = None
        self.has_ended_once = False

    async def run(self) -> None:
        """Start the process, and restart it according to its role. Cancelling this stops it gracefully."""
        backoff = Backoff(RESTART_MIN_S, RESTART_MAX_S, Random())
        loop = asyncio.get_running_loop()
        while True:
            began = loop.time()
            code = await self._run_once()
            self.has_ended_once = True
            if code == SecretChanged.exit_code:
                raise SecretChanged("the crew has stopped, since this machine's node has another secret")
            if self._role.restart == "never" or (code == 0 and self._role.restart == "on-failure"):
                self._say(f"ended with exit code {code}")
                return
            if loop.time() - began > RESTART_MAX_S:
                backoff.reset()
            wait = backoff.next_s()
            self._say(f"ended with exit code {code}; restarting in {wait:.0f} s")
            await asyncio.sleep(wait)

    async def _run_once(self) -> int:
        child = self._child = await ChildProcess.start(
            *self._command, env=self._environment, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
            stdin=asyncio.subprocess.DEVNULL, limit=LINE_BYTES_MAX,
        )  # fmt: skip
        process = child.process
        assert process.stdout is not None
        printing = asyncio.create_task(self._print(process.stdout))
        try:
            await asyncio.shield(printing)  # it continues while the process stops
            return await process.wait()
        finally:
            if not await child.stop(self.stop_timeout_s):
                self._say(f"has not stopped within {self.stop_timeout_s:g} s, and is killed")
            await asyncio.wait([printing], timeout=LAST_LINES_S)
            printing.cancel()

    async def _print(self, output: asyncio.StreamReader) -> None:
        while line := await self._next_line(output):
            text = line.decode(errors="replace").rstrip()
            if json_streams() is None:
                self._say(show_lines(text))
            else:  # the line names its node
                with suppress(OSError):
                    print(text)

    async def _next_line(self, output: asyncio.StreamReader) -> bytes:
        """Read a line, or nothing at EOF. A line over ``LINE_BYTES_MAX`` loses all but its last part."""
        while True:
            try:
                return await output.readline()
            except ValueError:
                self._say(f"(a part of a line of over {LINE_BYTES_MAX >> 20} MiB is left out)")

    def reload(self) -> None:
        """Let the process read its configuration again."""
        if self._child is not None and self._child.process.returncode is None:
            send_reload_signal(self._child.process.pid)

    def kill(self) -> None:
        """Kill the process and all of its children."""
        if self._child is not None:
            self._child.kill()

    def _say(self, text: str) -> None:
        with suppress(OSError):
            print(f"{self._mark}  {text}", flush=True)


def listen_options(listen: str | None, nodes: NodeSettings, advertise: str | None = None) -> dict[str, list[str]]:
    """The ``--listen`` and ``--advertise`` of each node. Raises ``Misused``."""
    found: dict[str, list[str]] = {node: [] for node in (*nodes.staying, *nodes.leaving)}
    for option, given in (("--listen", listen), ("--advertise", advertise)):
        if given is None:
            continue
        try:
            places = [split_address(given)] if option == "--listen" else read_advertised(given)
        except ValueError as wrong:
            raise Misused(f"{option}: {wrong}", "see gossamer run --help") from None
        addresses = [_consecutive(option, host, first, nodes) for host, first in places]
        for node, words in found.items():
            words.append(f"{option}={','.join(each[node] for each in addresses)}")
    return found


def _consecutive(option: str, host: str, first: int, nodes: NodeSettings) -> dict[str, str]:
    """The address of each node. The port is 0 if ``first`` is, and for a node that only hands over its data."""
    ports = {node: first and first + at for at, node in enumerate(nodes.staying)} | dict.fromkeys(nodes.leaving, 0)
    if max(ports.values()) > 65535:
        text = f"{option}: {len(nodes.staying)} processes need the ports {first} to {max(ports.values())}"
        raise Misused(text, "give a lower port: the highest is 65535")
    return {node: join_address(host, port) for node, port in ports.items()}


def members_of(
    crew: Crew, path: Path, options: list[str], grace_s: float | None, data: Path | None, nodes: NodeSettings,
    leaving: Mapping[str, str], listen: str | None = None, advertise: str | None = None,
) -> Iterator[Member]:  # fmt: skip
    """Each process of the crew, ready to be started. ``leaving``: the agent of each former node. Raises ``Misused``."""
    listening = listen_options(listen, nodes, advertise)
    grace = {} if grace_s is None else {GRACE_VARIABLE: str(grace_s)}
    for at, (name, role) in enumerate(crew.agents.items()):
        environment = {
            **child_environment(), **relay_environment(), **grace, **role.env, NODE_VARIABLE: nodes.encode(),
            AGENT_VARIABLE: AgentSettings(name, crew.namespace, crew.callers(name), role.config).encode(),
        }  # fmt: skip
        try:
            own_grace_s = Seconds().convert(environment.get(GRACE_VARIABLE, GRACE_S), None, None)
        except click.BadParameter as wrong:
            raise Misused(f"{path}: agents.{name}.env.{GRACE_VARIABLE}: {wrong}", "give a number of seconds") from None
        if DATA_VARIABLE in role.env and role.count > 1:
            text = f"{path}: agents.{name}.env.{DATA_VARIABLE}: {role.count} processes cannot share a data directory"
            raise Misused(text, "remove it, and give the crew --data")
        former, once = (
            [each for each in leaving if leaving[each] == name],
            msgspec.structs.replace(role, restart="never"),
        )
        for node in (*node_names(name, role), *former):
            verb = ["run", str(file_of(Path(role.file), path.parent))]
            own = [] if data is None or DATA_VARIABLE in role.env else [f"--data={data / folder_name(node)}"]
            is_first = node == nodes.staying[0]
            shared = [option for option in options if is_first or not option.startswith(("--web", "--yjs"))]
            if not is_first:  # also if the file or the environment has them
                shared += [f"--set={server}=" for server in ("web", "yjs") if variable_of(server) not in role.env]
            command = [
                sys.executable,
                "-u",
                "-m",
                "gossamer.mesh.cli",
                *verb,
                *shared,
                *own,
                *listening[node],
                "--",
                node,
            ]
            color = COLORS[at % len(COLORS)]
            yield Member(node, once if node in former else role, command, environment, color, own_grace_s)


async def run(
    path: Path, options: list[str], grace_s: float | None, mesh: str, data: Path | None, listen: str | None = None,
    advertise: str | None = None, crew_name: str | None = None,
) -> None:  # fmt: skip
    """Run the crew until all have ended, or Ctrl-C or SIGTERM. ``data`` has the data directories of its nodes."""
    crew = read_crew(path)
    folder = data or state_folder() / folder_name(mesh)
    names = {name: node_names(name, role) for name, role in crew.agents.items()}
    leaving = crew_data.prepare(
        folder, {n: each for n, each in names.items() if DATA_VARIABLE not in crew.agents[n].env}
    )
    directories = {
        node: Path(role.env.get(DATA_VARIABLE) or folder / folder_name(node)).expanduser()  # noqa: ASYNC240
        for name, role in crew.agents.items()
        for node in names[name]
    }
    staying = [node for each in names.values() for node in each]
    # A process that is never restarted may have ended before a probe asks for it.
    restarted = [node for name, role in crew.agents.items() if role.restart != "never" for node in names[name]]
    awaited = [str(directories[node]) for node in restarted if node != staying[0]]
    nodes = NodeSettings(str(folder), staying, [*leaving], crew_name, awaited)
    members = list(members_of(crew, path, options, grace_s, data, nodes, leaving, listen, advertise))
    with crew_data.linked(data, nodes.staying[0]) if data else nullcontext():
        await _supervise(members, directories)


async def _report_when_started(members: list[Member], directories: Mapping[str, Path]) -> None:
    """Report readiness once each node responds. One that fails is restarted, and does not delay the others."""
    members = [member for member in members if member.name in directories]

    def reload() -> None:
        for member in members:
            if is_running(directories[member.name]):  # the signal would end one that is starting
                member.reload()

    for member in members:
        while not (member.has_ended_once or is_running(directories[member.name])):  # noqa: ASYNC110
            await asyncio.sleep(STARTED_POLL_S)
    report_ready(reload)


async def _supervise(members: list[Member], staying: Mapping[str, Path]) -> None:
    """Run the processes until those of ``staying`` have ended. A signal stops them, and a second one kills them."""
    running = [asyncio.create_task(each.run()) for each in members]
    awaited = [task for task, each in zip(running, members, strict=True) if each.name in staying]
    starting = asyncio.create_task(_report_when_started(members, staying))

    def stop() -> None:
        starting.cancel()
        report_stopping(max(member.stop_timeout_s for member in members))
        for each in running:
            if not each.cancelling():  # a second cancel would interrupt its graceful stop
                each.cancel()

    def kill(_: int) -> None:
        for each in members:
            each.kill()

    handle_signals(stop, kill)
    await asyncio.wait(awaited, return_when=asyncio.FIRST_EXCEPTION)
    stop()
    await asyncio.wait(running)
    for each in running:
        if not each.cancelled():
            each.result()
    if any(each.cancelled() for each in awaited):
        complain("the crew was stopped")
