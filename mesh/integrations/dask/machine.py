"""A machine's side of the protocol: checks that it can work for a cluster, and runs that cluster's processes."""

import asyncio
import json
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import PIPE
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

import msgspec

from gossamer.mesh.base.errors import AnswerLost, MeshError, NotReached
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import retry, wait_for_event
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.integrations.dask import hardware, internals, network, protocol
from gossamer.mesh.integrations.dask.budget import (
    Division,
    Hardware,
    NoWorkerFits,
    WorkerSize,
    divide,
    offered,
    parse_resources,
)
from gossamer.mesh.integrations.dask.extension import DaskExtension
from gossamer.mesh.integrations.dask.output import OutputForwarder
from gossamer.mesh.integrations.dask.protocol import Admission, ClusterShare, Description, Order, Status
from gossamer.mesh.integrations.dask.working_folder import WorkingFolder
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.base import Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.system.processes import ProcessTree

log = escaping_logger("gossamer.dask")

PROGRAM = Path(__file__).with_name("workers.py")
# The program exits at once, and leaves its semaphores to the resource tracker of ``multiprocessing``.
LEAK_WARNING = "ignore:resource_tracker:UserWarning"
ADMIT_S = 30.0
RETRY_S = 1.0
FAILED_START_PAUSE_S = 30.0  # each try costs CPU time, and prints its error in the caller

# It only announces the machine. A capability would let gateways and the page start workers.
agent = Agent("dask", type=protocol.AGENT_TYPE)


@agent.warmup
async def offer_workers() -> None:
    Machine.of(agent.node)


class _LeftOut(Exception):
    """This machine cannot work for a cluster. The text has the reason and the remedy, for the caller's user."""


@dataclass
class _Cluster:
    """This machine's part in one cluster."""

    caller: NodeId
    order: Order
    decided: asyncio.Event = field(default_factory=asyncio.Event)  # the workers have started, or there is a problem
    task: Timer | None = None  # runs the workers, which end when it is cancelled
    outdated: asyncio.Event = field(default_factory=asyncio.Event)  # the scheduler has moved
    problem: str = ""
    division: Division | None = None  # once the workers run
    processes: ProcessTree | None = None
    output: OutputForwarder | None = None
    working: WorkingFolder | None = None

    def status(self) -> Status:
        if self.working is None:
            return Status(self.problem)
        return Status(self.problem, str(self.working.path), self.working.has_results())


@contextmanager
def _working_folder(sources: bytes) -> Iterator[WorkingFolder]:
    folder = WorkingFolder(Path(mkdtemp(prefix="gossamer-dask-files-")), sources)
    try:
        yield folder
    finally:
        folder.remove_code()
        if folder.has_results():
            log.warning("Dask items have left files in %s: copy or delete them", folder.path)


class Machine(Extension):
    """Runs separate worker processes for each cluster that asks."""

    def open(self, context: Context) -> None:
        protocol.require_closed_mesh(context)
        self._clusters: dict[str, _Cluster] = {}  # by id; the ports for workers limit their number
        self._budget = DaskExtension.of(context.node).budget
        self._hardware: Hardware | None = None
        self._measuring = asyncio.Lock()
        context.serve(protocol.DESCRIBE, self._on_describe)
        context.serve(protocol.START, self._on_start)
        context.serve(protocol.FLUSH, self._on_flush)
        context.on_exit(self._end_processes)
        context.rights.on_change.add(self._end_revoked)

    @property
    def is_idle(self) -> bool:
        return True  # Dask repeats the running items on other machines

    async def _end_processes(self) -> None:
        await asyncio.gather(*(cluster.processes.end() for cluster in self._clusters.values() if cluster.processes))

    def _end_revoked(self) -> None:
        """Dask's connections bypass the mesh, so a revocation does not close them."""
        is_revoked = self.context.rights.is_revoked
        for cluster in self._clusters.values():
            if cluster.task is not None and (is_revoked(cluster.caller) or is_revoked(self.context.id)):
                log.warning("the Dask workers of %s end after a revocation", self._share(cluster).caller)
                cluster.problem = "a revocation has ended its workers"
                cluster.decided.set()
                cluster.task.cancel()
                cluster.task = None

    async def _on_start(self, request: Request[Order]) -> Status:
        order = request.body
        cluster = self._clusters.get(order.cluster_id)
        if cluster is None:
            cluster = self._clusters[order.cluster_id] = _Cluster(request.sender, order)
            cluster.task = self.context.spawn(self._work_for(cluster), "dask workers")
        await cluster.decided.wait()
        if cluster.order != order:
            # The caller's next order starts new workers.
            cluster.outdated.set()
            if cluster.processes is not None:
                await cluster.processes.end()
            return msgspec.structs.replace(cluster.status(), problem="")
        return cluster.status()

    async def _on_flush(self, request: Request[str]) -> Status:
        cluster = self._clusters.get(request.body)
        if cluster is None:
            return Status()
        if cluster.output is not None:
            await cluster.output.flush()
        return cluster.status()

    async def _on_describe(self, request: Request[None]) -> Description:
        description = Description(
            versions=protocol.installed_versions(),
            python=protocol.python_version(),
            dask=protocol.dask_version(),
            resources=parse_resources(self._budget.resources),
            clusters=[self._share(cluster) for cluster in self._clusters.values() if not cluster.problem],
        )
        if description.dask is None:
            return description
        try:
            cores, memory_bytes = offered(self._budget, await self._measure())
        except OSError as error:
            return msgspec.structs.replace(description, problem=str(error))
        return msgspec.structs.replace(description, cores=cores, memory_bytes=memory_bytes)

    def _share(self, cluster: _Cluster) -> ClusterShare:
        caller = self.context.peers.get(cluster.caller)
        return ClusterShare(caller.name if caller else cluster.caller.short, *(cluster.division or ()))

    async def _measure(self) -> Hardware:
        async with self._measuring:
            if self._hardware is None:
                self._hardware = await hardware.measure()
            return self._hardware

    async def _work_for(self, cluster: _Cluster) -> None:
        deadline = self.context.clock() + ADMIT_S
        try:
            # The caller has only just joined, and is busy with its scheduler, so its link may close.
            launch = await retry(
                lambda: self._negotiate(cluster.caller, cluster.order),
                (AnswerLost, NotReached),
                RETRY_S,
                gives_up=lambda: self.context.clock() > deadline,
            )
            with (
                TemporaryDirectory(prefix="gossamer-dask-", ignore_cleanup_errors=True) as folder,
                _working_folder(launch["sources"]) as cluster.working,
            ):
                await self._run_workers(cluster, msgspec.msgpack.encode(launch), folder, cluster.working.path)
        except Exception as error:  # whatever it is, the caller waits for an answer
            if isinstance(error, _LeftOut | NoWorkerFits | MeshError | OSError):
                cluster.problem = str(error) or type(error).__name__
            else:
                log.exception("starting Dask workers failed")
                cluster.problem = f"starting its workers failed with {error!r}: see its log"
            cluster.decided.set()
            if cluster.processes is not None:
                await wait_for_event(cluster.outdated, FAILED_START_PAUSE_S)
        finally:
            del self._clusters[cluster.order.cluster_id]

    async def _negotiate(self, caller: NodeId, order: Order) -> dict[str, Any]:
        """Return the input of the program ``workers``. Raises ``_LeftOut``."""
        context = self.context
        if mismatch := protocol.explain_mismatch(protocol.installed_versions(), order.versions):
            raise _LeftOut(mismatch)
        if order.size != WorkerSize():
            # The program divides the budget. This only finds out that no worker fits, which a default one always does.
            divide(self._budget, await self._measure(), order.size)
        host = await network.connect_to_probe(order.host, order.probe_port)
        if host is None:
            raise _LeftOut(network.explain_unreached(order.host))
        async with await network.open_probe(host, network.WORKER_PORTS) as probe:
            answer = await context.request(caller, protocol.ADMIT, [*probe.sockets[0].getsockname()], timeout=ADMIT_S)
        if answer is None:
            raise _LeftOut(f"it accepts no connection at {host}: {network.FIREWALL_REMEDY} there")
        admission = msgspec.convert(answer, Admission)
        return {
            "machine": context.node.name,
            # After a power cut, the scheduler still knows the former workers, and would refuse their names.
            "name": f"{context.node.name}-{context.entropy(3).hex()}",
            "scheduler": f"tls://{order.host}:{order.scheduler_port}",
            "host": host,
            "ports": f"{network.WORKER_PORTS[0]}:{network.WORKER_PORTS[-1]}",
            "budget": self._budget,
            "size": order.size,
            "unsupported": internals.explain_missing("the workers' handler 'compute-task'"),
            "security": admission.credentials.security_options(),
            "settings": admission.settings,
            "ignore_versions": admission.ignore_versions,
            "sources": b"".join([part async for part in context.stream(caller, protocol.SOURCES, None)]),
        }

    async def _run_workers(self, cluster: _Cluster, launch: bytes, folder: str, working: Path) -> None:
        """Return when the processes have ended. Raises ``_LeftOut`` if their workers never ran."""
        command = [sys.executable, "-P", "-W", LEAK_WARNING, str(PROGRAM), folder, str(working)]
        scratch = folder
        cluster.processes = await ProcessTree.start(*command, stdin=PIPE, stdout=PIPE, stderr=PIPE)
        try:
            process = cluster.processes.process
            assert process.stdin is not None and process.stdout is not None
            process.stdin.write(launch)  # other users could read the key on a command line
            process.stdin.close()
            cluster.output = OutputForwarder(self.context, cluster.caller, process)
            async with asyncio.TaskGroup() as group:
                group.create_task(cluster.output.run())
                async for line in process.stdout:
                    if line.startswith(b"ready ["):  # a module may print while it is imported
                        scratch, division = json.loads(line.removeprefix(b"ready"))
                        cluster.division = Division(*division)
                        cluster.decided.set()
                        break
        finally:
            await cluster.processes.end()
            shutil.rmtree(scratch, ignore_errors=True)  # the program does that too, unless it was killed
        if not cluster.decided.is_set():
            raise _LeftOut("its workers did not start: see their output above")
