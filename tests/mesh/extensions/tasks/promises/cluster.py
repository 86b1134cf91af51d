"""The simulated mesh of a case: its nodes, its time, and its faults. Only faults within the promises take place."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import copy_context
from math import inf
from typing import Any, TypeVar

from gossamer import MeshError, Node
from gossamer.sim import Livelock, SimNode, World
from tests.mesh.extensions.tasks.promises.case import (
    Case,
    CrashLoop,
    Cut,
    Fault,
    Freeze,
    FullDisk,
    Kill,
    PowerCut,
    Restore,
    Stop,
    Timed,
    WrongClock,
)
from tests.mesh.extensions.tasks.promises.interpreter import agent_for
from tests.mesh.extensions.tasks.promises.ledger import Entry, Ledger, Outage

T = TypeVar("T")

SECRET = "the secret of a world"
TICK_S = 0.25
CALM_S = 5.0  # a fault counts as over when all members have seen each other for this long
IDLE_S = 5.0  # a mark that the task functions do not reach counts as reached after this much silence
AWAKE_S = 75.0  # no time is skipped this soon after a fault begins or ends: keepers are replaced after 60 s
WAKE_S = 25.0  # nor this close to any other activity
STALL_S = 180.0  # without progress and without an alarm, the run is over
RESYNC_S = 15.0  # no other fault begins this soon after a backup was restored
RETURN_S = 30.0  # a node that could not hand over returns after this time
PROCESSOR_S = 60.0  # a case takes 1 s, and rarely 10 s; nodes that exchange messages without end take hours
MARKS = frozenset({"start", "call", "begin", "finish", "exit"})


class Died(Exception):
    """The process ended during a call."""


class Overdue(Exception):
    """A call did not return in time, although its node was running."""


class Cluster:
    """Hours and days are cheap: when nothing has happened for a while and the next alarm is far, all nodes are
    suspended together until shortly before it. Both their clocks advance, and no timer rings in between."""

    def __init__(self, world: World, case: Case, ledger: Ledger) -> None:
        self.world, self.case, self.ledger = world, case, ledger
        self.outages: list[Outage] = []
        self.actors: list[asyncio.Task[None]] = []
        self._give_up_at = time.process_time() + PROCESSOR_S
        self._outside = copy_context()
        self._changed = asyncio.Event()
        self._alarms: list[float] = []
        self._marks: Counter[int | None] = Counter()  # by task; None: of all tasks
        self._starts = 0  # of task functions
        self._owners: dict[int | None, str] = {}
        self._calls: dict[asyncio.Future[Any], Any] = {}  # and the process of each
        self._stopping: set[Any] = set()  # processes
        self._full: Counter[str] = Counter()
        self._gone: dict[str, str] = {}  # nodes with a disk that do not return, and why
        self._returned: list[SimNode] = []  # clients that could not hand over
        self._progress_at = self._resync_until = 0.0
        self._fault_at = self._calm_at = -inf
        ledger.listeners.append(self._on_entry)
        world.on_start.append(lambda _: self._pulse())
        self.workers = world.spawn(case.nodes, program=self._worker)
        world.run_until(self._are_connected)
        world.run_for(2.0)

    def _worker(self, name: str, **options: Any) -> Node:
        case, process = self.case, f"{name}/{self.world.named(name).machine.epoch}"
        limits = {"keep": case.keep, "max_concurrency": case.max_concurrency}
        node = Node(name, secret=SECRET, **options)
        node.add(agent_for(case.jobs.__getitem__, self.ledger, process, plain=False, **limits))
        return node

    # -- time --------------------------------------------------------------------------------------------------------

    def start(self, name: str, actor: Coroutine[Any, Any, None]) -> None:
        """Start a coroutine that runs on no node, also if a task function causes it."""
        self.actors.append(self._outside.copy().run(self.world.start, actor))
        self.actors[-1].set_name(name)

    def run(self, *, may_skip: bool = True) -> list[str]:
        """Let time pass until all actors have ended or nothing moves any more. Returns the names of those left."""
        world = self.world
        self._progress_at = world.now
        while left := [each.get_name() for each in self.actors if not each.done()]:
            world.run_for(TICK_S)
            self._tick()
            if time.process_time() > self._give_up_at:
                raise Livelock(f"the nodes are still busy after {PROCESSOR_S:g} s of processor time")
            self._alarms = [each for each in self._alarms if each > world.now and may_skip]
            if not self._alarms and world.now > max(self._fault_at, self._progress_at) + STALL_S:
                break
            is_idle = world.now > max(self._fault_at + AWAKE_S, self._progress_at + WAKE_S)
            if self._alarms and is_idle and min(self._alarms) - world.now > 4 * WAKE_S:
                self._suspend(min(self._alarms) - world.now - WAKE_S)
        return left

    def _tick(self) -> None:
        for future, process in self._calls.items():
            if not process.alive and not future.done():
                future.set_exception(Died())
        if self._calm_at == inf and all(each.end < inf for each in self.outages) and self._are_connected():
            self._calm_at = self.world.now + CALM_S
        self._pulse()

    def _suspend(self, seconds: float) -> None:
        nodes = [each for each in self.world.nodes if each.alive]
        with self._outage("Suspend", nodes), ExitStack() as pauses:
            for each in nodes:
                pauses.enter_context(each.pause())
            self.world.run_for(seconds)

    def _pulse(self) -> None:
        self._changed.set()
        self._changed.clear()

    def _on_entry(self, entry: Entry) -> None:
        times = self.ledger.counts[entry.kind, entry.task, entry.name]
        if entry.kind in MARKS:
            self._marks.update((entry.task, None))
            self._starts += entry.kind == "start"
            self._owners[entry.task] = self._owners[None] = entry.node
            if times <= 10:  # a function that restarts without end makes no progress
                self._progress_at = entry.at
                if entry.seconds:
                    self._alarms.append(entry.at + entry.seconds)
            self._pulse()

    async def sleep(self, seconds: float) -> None:
        """Sleep with an alarm: the run does not end before it, and does not skip it."""
        self._alarms.append(self.world.now + seconds)
        await asyncio.sleep(seconds)
        self._progress_at = self.world.now

    async def until(self, holds: Callable[[], object]) -> None:
        while not holds():
            await self._changed.wait()

    async def reach(self, moment: Timed, task: int | None = None) -> None:
        began = self.world.now
        await self.until(
            lambda: self._marks[task] >= moment.mark or self.world.now > max(began, self._progress_at) + IDLE_S
        )
        if moment.after:
            await self.sleep(moment.after)

    # -- nodes -------------------------------------------------------------------------------------------------------

    @property
    def is_calm(self) -> bool:
        """Whether no fault is active."""
        return self.world.now >= self._calm_at

    @property
    def has_lost_node(self) -> bool:
        """Whether a node was killed for good. It stays a member that does not answer."""
        return "lost" in self._gone.values()

    @property
    def has_majorities(self) -> bool:
        """Whether a majority of any record's keepers is certain to be in reach: no fault is active, or the only one so
        far has ended one process of three or more."""
        if self.is_calm or len(self.outages) != 1:
            return self.is_calm
        (outage,), has_clients = self.outages, any(each.client == "disk" for each in self.case.jobs)
        is_down = outage.kind in ("Kill", "PowerCut", "Stop") and outage.end == inf and len(outage.nodes) == 1
        return is_down and self.case.nodes >= 3 and not has_clients and not self.world.named(outage.nodes[0]).alive

    def running(self) -> list[SimNode]:
        """The workers on which a person can make a call."""
        return [each for each in self.workers if each.answers and each.process not in self._stopping]

    def _are_connected(self) -> bool:
        nodes = [each for each in self.workers if each.name not in self._gone] + self._returned
        names = {each.name for each in nodes}
        return all(
            each.answers and names <= {member.name for member in each.node.members() if member.state == "alive"}
            for each in nodes
        )

    def _from_owner(self, nodes: list[SimNode], task: int | None) -> list[SimNode]:
        names = [each.name for each in nodes]
        at = names.index(self._owners[task]) if self._owners.get(task) in names else 0
        return nodes[at:] + nodes[:at]

    async def pick(self, via: int, task: int) -> SimNode:
        """A running worker, counted from the owner of the task."""
        await self.until(self.running)
        nodes = self._from_owner(self.running(), task)
        return nodes[via % len(nodes)]

    async def call(self, node: SimNode, action: Callable[[Node], Awaitable[T]], within: float | None = None) -> T:
        """Run ``action`` in the process of the node. Raises ``Died``, ``Overdue``, and what the action raises."""
        future: asyncio.Future[T] = self.world.loop.create_future()

        async def run(program: Node = node.node) -> None:
            try:
                future.set_result(await action(program))
            except asyncio.CancelledError:
                future.set_exception(RuntimeError("CancelledError, although the caller was not cancelled"))
            except Exception as error:  # noqa: BLE001 - the caller gets it
                future.set_exception(error)

        self._calls[future] = node.process
        self.world.start_in(node, run())
        while not (await asyncio.wait([future], timeout=within))[0]:
            frozen = (each for each in self.outages if each.kind in ("Freeze", "Suspend") and node.name in each.nodes)
            if all(each.end < self.world.now - within for each in frozen):
                raise Overdue(f"no reply within {within:g} s")
        del self._calls[future]
        return future.result()

    async def visit(self, name: str, has_disk: bool, action: Callable[[SimNode], Awaitable[None]]) -> None:
        """Start a short-lived node, run ``action`` with it, and stop it."""
        await self.until(lambda: self.running() and self.world.now >= self._resync_until)
        addresses = [address for each in self.running() for address in each.node.addresses]
        was_calm, outages = self._may_leave(), len(self.outages)
        if has_disk:
            self._gone[name] = "left"
        data = "data" if has_disk else None
        (client,) = self.world.spawn(names=[name], data=data, secret=SECRET, bootstrap=addresses, discovery=False)
        await self.until(lambda: client.started)
        await action(client)
        await self._stop([client])
        if has_disk and not (was_calm and len(self.outages) == outages):
            with self._outage("Away", [client]):
                await self.sleep(RETURN_S)
                client.restart()
                self._returned.append(client)
                await self.until(lambda: client.started)

    # -- faults ------------------------------------------------------------------------------------------------------

    @contextmanager
    def _outage(self, kind: str, nodes: list[SimNode]) -> Iterator[None]:
        outage = Outage(kind, tuple(each.name for each in nodes), self.world.now)
        self.outages.append(outage)
        self.ledger.note("fault", name=kind, nodes=outage.nodes)
        self._calm_at = inf
        if kind != "Suspend":
            self._fault_at = outage.begin
        yield
        outage.end = self._progress_at = self.world.now
        if kind != "Suspend":
            self._fault_at = outage.end
        self.ledger.note("healed", name=kind, nodes=outage.nodes)

    def _may_leave(self) -> bool:
        """Whether a node that stops now can hand over all that it keeps."""
        return self.is_calm and not self.has_lost_node

    async def inject(self, fault: Fault) -> None:
        """Wait for the moment of a fault, begin it, and end it."""
        await self.reach(fault)
        await self.until(lambda: self.world.now >= self._resync_until)
        members = self._from_owner([each for each in self.workers if each.name not in self._gone], None)
        nodes = list(dict.fromkeys(members[each % len(members)] for each in fault.nodes))
        alive = [each for each in nodes if each.alive]
        match fault:
            case Cut() if nodes := nodes[: len(members) - 1]:
                others = [each.name for each in self.workers if each not in nodes]
                clients = [f"c{task}" for task in range(len(self.case.jobs))]
                await self._hold(fault, nodes, [self.world.partition(nodes, others + clients)])
                if fault.then is not None:
                    await self.inject(fault.then)
            case Freeze() if alive:
                await self._hold(fault, alive, [each.pause() for each in alive])
            case WrongClock() if nodes:
                await self._hold(fault, nodes, [each.skew(fault.by) for each in nodes])
            case FullDisk() if nodes := [each for each in nodes if each.started]:
                self._full.update(each.name for each in nodes)
                await self._hold(fault, nodes, [each.failing_disk() for each in nodes])
                self._full.subtract(each.name for each in nodes)
            case CrashLoop():
                await self._crash_loop(fault)
            case Kill() | PowerCut() if alive:
                await self._kill(fault, alive)
            case Stop() if nodes := [each for each in nodes if each in self.running()]:
                await self._stop_together(fault, nodes, len(members))
            case Restore() if nodes:
                await self._restore(fault, nodes[0])

    async def _hold(self, fault: Fault, nodes: list[SimNode], begun: list[Any]) -> None:
        with self._outage(type(fault).__name__, nodes):
            await self.sleep(fault.seconds)
            for each in begun:
                each.remove()

    async def _kill(self, fault: Kill | PowerCut, nodes: list[SimNode]) -> None:
        """A node is lost for good only while every record is certain to have three keepers."""
        is_whole = self.case.nodes >= 3 and not self.outages and not self._gone
        for_good = isinstance(fault, Kill) and fault.for_good and len(nodes) == 1 and is_whole
        with self._outage(type(fault).__name__, nodes):
            for each in nodes:
                each.kill() if isinstance(fault, Kill) else each.crash(fault.disk)
            if for_good:
                self._gone[nodes[0].name] = "lost"
                self.ledger.note("gone", name="lost", nodes=[nodes[0].name])
            else:
                await self._restart(nodes, fault.seconds)

    async def _crash_loop(self, fault: CrashLoop) -> None:
        for _ in range(3):
            starts, ends = self._starts, self.world.now + 2 * fault.seconds + IDLE_S
            self.start(repr(fault), self.inject(Kill(seconds=fault.seconds)))
            await self.until(lambda: self._starts > starts or self.world.now > ends)  # noqa: B023 - awaited at once
            if self._starts == starts:
                return

    async def _stop_together(self, fault: Stop, nodes: list[SimNode], members: int) -> None:
        may_leave, outages = fault.for_good and self._may_leave() and len(nodes) < members, len(self.outages)
        with self._outage("Stop", nodes):
            await self._stop(nodes)
            if may_leave and len(self.outages) == outages + 1:
                self._gone.update({each.name: "left" for each in nodes})
                self.ledger.note("gone", name="left", nodes=[each.name for each in nodes])
            else:
                await self._restart(nodes, fault.seconds)

    async def _stop(self, nodes: list[SimNode]) -> None:
        """A stop may raise a ``MeshError`` that reports writes which a full disk has refused."""
        processes = [each.process for each in nodes]
        self._stopping.update(processes)
        stops = {each.name: each.begin_stop() for each in nodes}
        await self.until(lambda: not any(each.alive for each in processes))
        for name, stop in stops.items():
            error = stop.exception() if stop.done() else None
            was_full = any(each.kind == "FullDisk" and name in each.nodes for each in self.outages)
            if error is not None and not (was_full and isinstance(error, MeshError)):
                self.ledger.note("broken", process=name, law="no internal error", text=f"stop: {error!r}")

    async def _restart(self, nodes: list[SimNode], after: float) -> None:
        """A node cannot start with a full disk, so that has to end first."""
        await self.sleep(after)
        await self.until(lambda: not any(self._full[each.name] for each in nodes))
        for each in nodes:
            if not each.alive and each.name not in self._gone:
                each.restart()
        await self.until(lambda: all(each.started or not each.alive for each in nodes))

    async def _restore(self, fault: Restore, node: SimNode) -> None:
        def is_promised() -> bool:
            return self.is_calm and self.case.nodes > 1 and not self._gone

        if not is_promised():
            return
        backup = node.machine.disk.copy()
        self.ledger.note("backup", name=node.name)
        await self.sleep(fault.seconds)
        if is_promised():
            self._resync_until = self.world.now + RESYNC_S
            with self._outage("Restore", [node]):
                node.kill()
                node.machine.disk.restore(backup)
                await self._restart([node], 0.0)
