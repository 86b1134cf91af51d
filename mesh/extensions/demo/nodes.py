"""Starts, kills and cleans up real nodes for ``gossamer demo``."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.setting_names import VARIABLE_PREFIX
from gossamer.mesh.cli.commands.identity import new_secret
from gossamer.mesh.cli.input.options import GRACE_S
from gossamer.mesh.cli.process.stopping import stop_timeout_s
from gossamer.mesh.control.errors import NoNode, Unanswered
from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.transport.system.private_files import create_private
from gossamer.transport.system.processes import ChildProcess
from gossamer.transport.tasks import start_later

if TYPE_CHECKING:
    from typing import Self

ANSWER_WAIT_S = 60.0  # a healthy node needs milliseconds; on a busy machine all takes a hundred times longer
LEAVE_WAIT_S = stop_timeout_s(GRACE_S)
LINES_MAX = 20  # lines of a node's standard error that are shown when a step fails


class NodeProcess:
    """One node in its own process, with its data directory and its output."""

    def __init__(self, name: str, cluster: Cluster, program: str | None = None, options: tuple[str, ...] = ()) -> None:
        self.name = name
        self.data = cluster.folder / name
        self.id = ""
        self.program = program
        self._options = options
        self._cluster = cluster
        self._child: ChildProcess | None = None
        self._reading: asyncio.Task[None] | None = None

    async def start(self, *options: str) -> dict[str, Any]:
        """Start the process with further ``options``, and return its ready event. Raises ``Unanswered`` if it ends."""
        command = ["up"] if self.program is None else ["run", self.program]
        with (self._cluster.folder / f"{self.name}.err").open("ab") as errors:
            self._child = await ChildProcess.start(
                sys.executable, "-m", "gossamer.mesh.cli", *command, self.name, "--json", "--chaos",
                "--mesh", self._cluster.mesh, "--secret-file", str(self._cluster.secret_file),
                "--listen", "127.0.0.1:0", "--data", str(self.data), *self._options, *options,
                stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=errors,
                env=self._cluster.environment,
            )  # fmt: skip
        assert self._child.process.stdout is not None
        try:
            async with asyncio.timeout(ANSWER_WAIT_S):
                line = await self._child.process.stdout.readline()
        except TimeoutError:
            raise Unanswered(f"{self.name} was not ready within {ANSWER_WAIT_S} s") from None
        if not line:
            raise Unanswered(f"{self.name} exited before it was ready", self.stderr_tail())
        ready: dict[str, Any] = json.loads(line)
        self.id = ready["id"]
        self._reading = start_later(_drain(self._child.process.stdout), f"output of {self.name}")
        return ready

    async def ask(self, do: str, /, **fields: Any) -> Any:
        """The node's answer to a request. Raises ``Refused`` and ``Unanswered``."""
        try:
            async with asyncio.timeout(ANSWER_WAIT_S):
                return await AsyncClient(self.data).ask(do, **fields)
        except NoNode:
            raise Unanswered(f"{self.name} is not listening") from None
        except TimeoutError:
            raise Unanswered(f"{self.name} did not answer {do!r} within {ANSWER_WAIT_S} s") from None

    async def states(self) -> dict[str, str]:
        """How this node sees the members: name -> state."""
        return {each["name"]: each["state"] for each in await self.ask("members")}

    def set_frozen(self, is_frozen: bool) -> None:
        """Suspend or resume the process, if it runs."""
        if self._child is not None:
            self._child.set_frozen(is_frozen)

    async def kill(self) -> int:
        """``kill -9``. Returns the return code."""
        assert self._child is not None
        self._child.kill()
        return await self._ended()

    async def leave(self) -> int:
        """Stop the process gracefully. Returns its return code, which is ``KILLED`` if it had to be killed."""
        if self._child is None:
            return 0
        self._child.request_stop()
        try:
            async with asyncio.timeout(LEAVE_WAIT_S):
                return await self._ended()
        except TimeoutError:
            return await self.kill()

    async def _ended(self) -> int:
        assert self._child is not None
        code = await self._child.process.wait()
        if self._reading is not None:
            await self._reading
        return code

    def stderr_tail(self) -> str:
        path = self._cluster.folder / f"{self.name}.err"
        lines = path.read_text(encoding="utf-8", errors="replace").splitlines() if path.exists() else []
        return "\n".join(lines[-LINES_MAX:])


async def _drain(stream: asyncio.StreamReader) -> None:
    """Discard the output of the process, so that it never blocks on a full pipe."""
    while await stream.read(1 << 16):
        pass


class Cluster:
    """The nodes of the demo, with a temporary directory, a secret file and a unique mesh name.

    Leaving the block ends every process and removes every file, whatever happened.
    """

    def __init__(self) -> None:
        self.nodes: list[NodeProcess] = []

    async def __aenter__(self) -> Self:
        self.folder = Path(tempfile.mkdtemp(prefix="gossamer-demo-"))
        secret = new_secret()
        self.secret_file = self.folder / "secret"
        with create_private(self.secret_file) as file:
            file.write(f"{secret}\n".encode())
        self.mesh = "demo-" + hashlib.blake2b(secret.encode(), digest_size=4).hexdigest()
        root = str(Path(sys.modules["gossamer"].__path__[0]).parent)
        path = os.pathsep.join(each for each in (root, os.environ.get("PYTHONPATH")) if each)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(VARIABLE_PREFIX)}
        # its own state folder: the user's commands do not see these nodes
        self.environment = {**inherited, "PYTHONPATH": path, "XDG_STATE_HOME": str(self.folder / "state")}
        return self

    def add_node(self, name: str, program: str | None = None, *options: str) -> NodeProcess:
        """A new node, not started yet; with the agents of the module ``program``, and more ``options`` of ``up``."""
        node = NodeProcess(name, self, program, options)
        self.nodes.append(node)
        return node

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        ending = asyncio.gather(*(each.leave() for each in self.nodes), return_exceptions=True)
        try:
            await asyncio.shield(ending)
        except asyncio.CancelledError:  # a second Ctrl-C: kill the processes
            for each in self.nodes:
                if each._child is not None:
                    each._child.kill()
            await ending
            raise
        finally:
            shutil.rmtree(self.folder, ignore_errors=True)


async def eventually(holds: Callable[[], Any], within_s: float, step_s: float = 0.005) -> Any:
    """Poll the coroutine function ``holds``, and return its first true result, or None after ``within_s``."""
    loop = asyncio.get_running_loop()
    until = loop.time() + within_s
    while True:
        found = await holds()
        if loop.time() >= until:
            return None  # even if it is true by now: it was too late
        if found:
            return found
        await asyncio.sleep(step_s)
