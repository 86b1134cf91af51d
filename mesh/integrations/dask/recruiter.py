"""The caller's side of the protocol: asks each machine for workers, as long as the cluster is open."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, suppress

import msgspec

from gossamer.mesh.base.errors import AccessDenied, HandlerFailed, MeshError
from gossamer.mesh.base.escaping import escape_lines
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.membership import Member
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.integrations.dask import network, protocol
from gossamer.mesh.integrations.dask.budget import WorkerSize
from gossamer.mesh.integrations.dask.console import Console
from gossamer.mesh.integrations.dask.endpoint import Endpoint, RunningScheduler
from gossamer.mesh.integrations.dask.labels import label_of
from gossamer.mesh.integrations.dask.protocol import Admission, Order, Status
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.protocol.facts import EventLoopBlocked
from gossamer.transport.identity import NodeId

log = escaping_logger("gossamer.dask")

SEARCH_S = 10.0  # for the first machine to appear
START_S = 120.0  # for a machine's workers to start
STRAGGLERS_S = 10.0  # for the other machines, once one works
REPEAT_S = 3.0  # at least, between two orders to one machine
FLUSH_S = 3.0  # for the last output
POLL_S = 0.2
PART_BYTES = 128 << 10


class Recruiter(Extension):
    """Recruits the machines of one cluster. Call ``prepare``, start the scheduler, and then call ``recruit``."""

    _admission: Admission
    _sources: bytes
    _console: Console
    _endpoint: Endpoint
    _order: Order

    def __init__(self) -> None:
        self._on_close = ExitStack()
        self._has_started = False
        self.recruited: frozenset[str] = frozenset()  # the names of the machines not left out; any thread may read it
        self._admitted: dict[NodeId, str] = {}  # the name of each member that has got the cluster's key
        self._asking: set[NodeId] = set()
        # A machine is in at most one of these two, by its latest answer.
        self._working: set[NodeId] = set()
        self._left_out: dict[NodeId, str] = {}
        self._warned: dict[NodeId, str] = {}  # the latest warning about a machine that is left out
        # The label of a machine, by its id and the folder's path. Each answer updates it, since a machine may be
        # offline when the cluster closes.
        self._folders_with_files: dict[tuple[NodeId, str], str] = {}

    def open(self, context: Context) -> None:
        # A caller that computes starves its node. That does not affect the cluster, and its user has nothing to fix.
        context._stop_logging(EventLoopBlocked)

    async def prepare(self, admission: Admission, sources: bytes, size: WorkerSize, console: Console) -> Order:
        """Find the machines, and choose the scheduler's address. Raises ``RuntimeError``."""
        context = self.context
        self._console = console
        protocol.require_closed_mesh(context)
        if not await wait_until(self._machines, POLL_S, SEARCH_S):
            raise RuntimeError(protocol.NO_MACHINE)
        self._endpoint = Endpoint(context)
        await self._endpoint.open()
        self._on_close.callback(self._endpoint.close)
        self._admission = admission
        self._sources = sources
        self._order = Order(
            cluster_id=context.entropy(16).hex(),
            versions=protocol.installed_versions(),
            size=size,
            **self._endpoint.place._asdict(),
        )
        context.serve(protocol.ADMIT, self._on_admit)
        context.serve(protocol.SOURCES, self._on_sources)
        context.serve(protocol.OUTPUT, self._on_output)
        return self._order

    async def recruit(self, scheduler: RunningScheduler) -> None:
        """Return when the workers run, and continue in the background. Raises ``RuntimeError`` if none can."""
        asking = self.context.spawn(self._keep_asking(scheduler), "dask recruiter")
        self._on_close.callback(asking.cancel)  # the node would cancel it later, when the context is gone
        await wait_until(lambda: self._working or self._have_all_answered(), POLL_S, START_S)
        if not self._working:
            reasons = [*self._left_out.values()] or ["none has answered: see `gossamer doctor` and their logs"]
            raise RuntimeError(escape_lines("\n  ".join(["no machine can run Dask workers:", *reasons])))
        # joblib and ``scatter`` divide their work among the workers that exist when they are called.
        await wait_until(self._have_all_answered, POLL_S, STRAGGLERS_S)
        self._has_started = True

    def on_revocation(self, abort: Callable[[str], None]) -> None:
        """Call ``abort`` once, with the reason, when a member that has the cluster's key is revoked.

        All share that key, so even a machine that has left could connect again, and run code on the others.
        """
        context = self.context
        is_aborted = False

        def check() -> None:
            nonlocal is_aborted
            holders = {context.id: context.node.name, **self._admitted}
            revoked = sorted(name for member, name in holders.items() if context.rights.is_revoked(member))
            if revoked and not is_aborted:
                is_aborted = True
                abort(f"the cluster is closed, because {revoked[0]} was revoked and has its key: start a new cluster")

        self._on_close.callback(context.rights.on_change.add(check))

    async def drain(self, grace_s: float) -> None:
        """Fetch the last output, since the result of an item can overtake what it has printed."""
        await asyncio.gather(*(self._flush(machine) for machine in self._machines() if machine.id in self._working))

    def close(self) -> None:
        for label, folder in sorted((label, folder) for (_, folder), label in self._folders_with_files.items()):
            self._console.warn(f"items have left files on {label} in {folder}: copy or delete them there")
        self._on_close.close()
        super().close()

    def _machines(self) -> list[Member]:
        agents = AgentsExtension.of(self.context.node).list(type=protocol.AGENT_TYPE)
        return [agent.node for agent in agents if agent.is_callable]

    def _have_all_answered(self) -> bool:
        answered = self._working | self._left_out.keys()
        return bool(answered) and all(machine.id in answered for machine in self._machines())

    async def _keep_asking(self, scheduler: RunningScheduler) -> None:
        """Machines that work are asked too, since their processes may have ended while their node stayed a member."""
        async with asyncio.TaskGroup() as group:
            while True:
                machines = self._machines()
                self.recruited = frozenset(machine.name for machine in machines if machine.id not in self._left_out)
                for machine in machines:
                    if machine.id not in self._asking:
                        self._asking.add(machine.id)
                        group.create_task(self._ask(machine))
                if self._has_started:
                    await self._follow_address(scheduler)
                # Once a job may run, each search takes the GIL from it.
                await asyncio.sleep(REPEAT_S if self._has_started else POLL_S)

    async def _follow_address(self, scheduler: RunningScheduler) -> None:
        is_any_left_out = any(machine.id in self._left_out for machine in self._machines())
        try:
            has_moved = await self._endpoint.follow(scheduler, is_any_left_out)
        except (OSError, RuntimeError) as error:  # the next search tries again
            log.info("the cluster cannot move to another address: %s", error)
            return
        if has_moved:
            place = self._endpoint.place
            self._console.warn(f"the cluster has moved from {self._order.host} to {place.host}, and starts new workers")
            self._order = msgspec.structs.replace(self._order, **place._asdict())

    async def _ask(self, machine: Member) -> None:
        order = self._order
        try:
            status = await self._request_status(machine, protocol.START, order, START_S)
        except (AccessDenied, HandlerFailed) as error:
            self._record_answer(machine, str(error))
        except MeshError as error:  # its workers may run all the same
            log.info("%s does not answer: %s", machine.name, error)
        else:
            problem = status.problem
            if problem and not network.is_own(order.host):
                problem = f"this machine has lost the cluster's address {order.host}"
            if order == self._order:  # else it is about a former address
                self._record_answer(machine, problem)
        await asyncio.sleep(REPEAT_S)
        self._asking.remove(machine.id)

    async def _request_status(self, machine: Member, name: str, body: Order | str, timeout_s: float) -> Status:
        answer = await self.context.request(machine.id, name, body, timeout=timeout_s)
        status = msgspec.convert(answer, Status)
        if status.has_files:
            self._folders_with_files[machine.id, status.working_folder] = label_of(machine, self._machines())
        else:
            self._folders_with_files.pop((machine.id, status.working_folder), None)
        return status

    def _record_answer(self, machine: Member, reason: str) -> None:
        previous = self._left_out.pop(machine.id, None)
        if not reason:
            self._working.add(machine.id)
            self._warned.pop(machine.id, None)
            return
        problem = f"{label_of(machine, self._machines())} is left out: {reason}"
        self._working.discard(machine.id)
        self._left_out[machine.id] = problem
        # A probe also fails when either side goes to sleep, so a running cluster waits for the same answer again.
        is_certain = not self._has_started or problem == previous
        if is_certain and problem != self._warned.get(machine.id):
            self._warned[machine.id] = problem
            self._console.warn(problem)

    async def _flush(self, machine: Member) -> None:
        with suppress(MeshError):
            await self._request_status(machine, protocol.FLUSH, self._order.cluster_id, FLUSH_S)

    async def _on_admit(self, request: Request[tuple[str, int]]) -> Admission | None:
        """A machine behind a firewall would take items, and their results could not be fetched."""
        if not await network.connect_to_probe(*request.body) or self.context.rights.is_revoked(request.sender):
            return None
        self._admitted[request.sender] = self.context.members.name_of(request.sender)
        return self._admission

    async def _on_sources(self, request: Request[None]) -> AsyncIterator[bytes]:
        for start in range(0, len(self._sources), PART_BYTES):
            yield self._sources[start : start + PART_BYTES]

    async def _on_output(self, request: Request[tuple[str, str]]) -> None:
        name, text = request.body
        machines = self._machines()
        sender = next((machine for machine in machines if machine.id == request.sender), None)
        self._console.show_output(name if sender is None else label_of(sender, machines), text)
