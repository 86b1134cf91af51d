"""The simulated ``Env``: clock, network and disk of one process on a simulated machine.

A node reaches the outside only through ``Env`` (``transport/base.py``), which is why it runs here unchanged.
"""

import asyncio
from collections.abc import Callable, Container, Coroutine, Sequence
from contextvars import Context
from functools import partial
from random import Random
from typing import Any

from gossamer.mesh.base.waits import wait_until
from gossamer.sim.base.errors import Gone
from gossamer.sim.base.occurrence import OWNER, Occurrence
from gossamer.sim.base.seed import exponential
from gossamer.sim.machine.dial import SimTransport
from gossamer.sim.machine.directories import SimDirectories
from gossamer.sim.machine.lan_multicast import SimLanMulticast
from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.mdns import SimMdns
from gossamer.sim.machine.network import Network
from gossamer.sim.machine.sqlite_functions import simulate_functions
from gossamer.sim.machine.storage import Fate, SimStorage
from gossamer.transport.base import MILLISECOND, Discovery, Elsewhere, Thread, Usage
from gossamer.transport.identity import Suite
from gossamer.transport.spool import Spool, Spools
from gossamer.transport.tasks import cancel_and_wait, unobserved_context
from gossamer.transport.upkeep import CURRENT as UPKEEP

OFFLOAD_LEAST_NS = 100_000  # a thread's hand-over and a small commit on an SSD
OFFLOAD_MEAN_NS = MILLISECOND  # the mean of the random delay that is added to that
CLOSE_POLL_S = 0.001


class SpawnedTask:
    """The handle that ``spawn`` returns. Cancelling it cancels the task, unless that was released."""

    __slots__ = ("_released", "_task")

    def __init__(self, task: asyncio.Task[None], released: Container[asyncio.Task[Any]] = ()) -> None:
        self._task = task
        self._released = released

    def cancel(self) -> None:
        if self._task not in self._released:
            self._task.cancel()


class SimEnv:
    """``transport.base.Env`` for one process. After the process has ended, nothing that it schedules runs."""

    __slots__ = (
        "_booted", "_clock", "_delays", "_entropy", "_loop", "_network", "_released", "_streams", "_thread",
        "default_secret", "process", "suite", "transport",
    )  # fmt: skip

    def __init__(self, process: Process, network: Network, suite: Suite) -> None:
        self.process = process
        self.suite = suite
        self.default_secret: str | None = None  # for a ``Node`` that is given this as ``env=``
        self._thread = process.loop.thread  # the thread that has created this
        self._booted = process.booted
        self._released: set[asyncio.Task[Any]] = set()  # tasks that stop their own node, and so are not cancelled
        self.transport = SimTransport(network, process)
        self._network = network
        self._loop = process.loop
        self._clock = process.machine.clock
        self._streams: dict[str, Random] = {}
        self._entropy = process.stream("entropy")
        self._delays = process.stream("offload")

    def elsewhere(self) -> Elsewhere:
        """Detect a call from another thread of the same process. The test itself may use a node from any thread."""
        if self._loop.thread == self._thread:
            return ""
        caller = OWNER.get()
        return "thread" if isinstance(caller, Process) and caller.leader is self.process.leader else ""

    def now(self) -> int:
        if not self.process.alive:
            # Every write reads the clock. So a test that writes to a crashed node gets an error here.
            raise Gone(self.process.machine.name)
        return self._clock.read(self._loop.now)

    def mono(self) -> int:
        return self._loop.now - self._booted

    @property
    def skipped_ns(self) -> int:
        """The idle time that was skipped, which the ages of heartbeats and leases leave out."""
        return self._loop.skipped

    def busy(self) -> int:
        """Return zero, since a simulated callback takes no time."""
        return 0

    def usage(self) -> Usage:
        """Return zeros, since the figures of the real process would differ in a replay."""
        return Usage(0.0, 0)

    def call_at(self, when_ns: int, callback: Callable[[], None]) -> Occurrence:
        process = self.process
        loop = self._loop
        when_ns += self._booted
        if when_ns <= loop.now:
            return loop.soon(callback, process, process.context)
        return loop.at(when_ns, callback, process.source, process, process.context)

    def rng(self, stream: str) -> Random:
        found = self._streams.get(stream)
        if found is None:
            found = self._streams[stream] = self.process.stream("rng/" + stream)
        return found

    def entropy(self, count: int) -> bytes:
        return self._entropy.randbytes(count)

    def discoveries(self) -> Sequence[Discovery]:
        return [SimLanMulticast(self._network, self.process), SimMdns(self._network, self.process)]

    def machine_ids(self) -> Sequence[str]:
        return [self.process.machine.name]

    def load_seed(self, data: str | None) -> bytes:
        """Return the key seed in the directory ``data``, which is created on first use. ``None`` gives a new one."""
        if data is None:
            return self.entropy(32)
        keys = self.process.machine.disk.keys
        if data not in keys:
            keys[data] = self.entropy(32)
        return keys[data]

    def open_storage(self, data: str | None) -> SimStorage:
        storage = self.process.machine.disk.open(data)
        self.process.leader.locals.setdefault(SimStorage, {})[data] = storage
        return storage

    def offload[T](
        self, work: Callable[[], T], done: Callable[[T | BaseException], None], thread: Thread = Thread.SHORT
    ) -> None:
        """Run ``work`` after a random delay. If the process dies before that, ``settle_disk`` decides its fate."""
        process = self.process
        if not process.alive:
            return
        delay = OFFLOAD_LEAST_NS + exponential(self._delays, OFFLOAD_MEAN_NS) + process.machine.slowness(self._delays)

        def finish() -> None:
            process.offloaded.pop(pending, None)
            result: T | BaseException
            try:
                result = work()
            except Exception as error:  # noqa: BLE001 - the contract: what was raised is handed to ``done``
                result = error
            done(result)

        pending = process.at(process.loop.now + delay, finish)
        process.offloaded[pending] = work

    @property
    def spool(self) -> Spools:
        return Spool

    @property
    def directories(self) -> SimDirectories:
        return SimDirectories(self.process)

    def compute[T](self, size: int, function: Callable[..., T], *arguments: Any) -> T:
        return function(*arguments)

    def adapt_sql(self, connection: Any) -> None:
        simulate_functions(connection)

    def spawn(self, task: Coroutine[Any, Any, None], name: str) -> SpawnedTask:
        return self._spawn(task, name, self.process.context.copy())

    def spawn_handler(self, task: Coroutine[Any, Any, None], name: str) -> SpawnedTask:
        """Like ``spawn``, but as on a real loop: the task copies the current context, and such tasks start in order."""
        process = self.process
        context = unobserved_context()
        if context.get(OWNER) is not process:  # the test itself has called the node
            for variable, value in process.context.items():
                if variable not in context:
                    context.run(variable.set, value)
            context.run(process.adopt_context)
        if context.get(UPKEEP) is not None:  # the handler may have real work, although its caller only polls
            context.run(UPKEEP.set, None)
        with self._loop.in_order():
            return self._spawn(task, name, context)

    def _spawn(self, task: Coroutine[Any, Any, None], name: str, context: Context) -> SpawnedTask:
        process = self.process
        spawned = process.event_loop.create_task(task, name=f"{process.name}/{name}", context=context)
        spawned.add_done_callback(partial(self._on_task_done, name), context=process.context)
        return SpawnedTask(spawned, self._released)

    def release(self, task: asyncio.Task[Any]) -> None:
        self._released.add(task)

    def _on_task_done(self, name: str, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None and self.process.alive:
            self._loop.failures.append((self.process, f"in the task {name}", error))

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        """Wait for at most a second until the connections of the process have closed."""
        await wait_until(lambda: not self.process.conduits, CLOSE_POLL_S, 1.0)


class OwnEnv(SimEnv):
    """The ``Env`` that a node or client creates for itself. Its process outlives it, so ``close`` ends its tasks."""

    __slots__ = ("_tasks",)

    def __init__(self, process: Process, network: Network, suite: Suite) -> None:
        super().__init__(process, network, suite)
        self._tasks: dict[asyncio.Task[None], None] = {}

    def _spawn(self, task: Coroutine[Any, Any, None], name: str, context: Context) -> SpawnedTask:
        timer = super()._spawn(task, name, context)
        self._tasks[timer._task] = None
        timer._task.add_done_callback(self._tasks.pop, context=self.process.context)
        return timer

    async def close(self) -> None:
        await super().close()
        tasks = [task for task in self._tasks if task not in self._released]
        await cancel_and_wait(tasks)


def settle_disk(process: Process, rng: Random, fates: Sequence[Fate]) -> dict[Fate, int]:
    """Draw one of ``fates`` for each piece of work that a dead process had offloaded. Returns the count of each fate.

    Work that is kept or torn runs now, oldest first, but its ``done`` callback is not called.
    """
    counts = dict.fromkeys(Fate, 0)
    disk = process.machine.disk
    # SQLite rolls a torn commit back. Only a test that asks for torn writes gets a damaged record instead.
    disk.tears_records = set(fates) == {Fate.TORN}
    torn: list[object] = []
    for work in list(process.offloaded.values()):
        # A blocked loop queues its commits as equal work, and none of those begins after one that the crash has torn.
        disk.fate = Fate.LOST if work in torn else fates[rng.randrange(len(fates))]
        if disk.fate is Fate.TORN:
            torn.append(work)
        before = disk.commits
        if disk.fate is Fate.LOST:
            counts[Fate.LOST] += 1
        else:
            try:
                work()
            except Exception:  # noqa: BLE001 - the process that would receive the error is dead
                pass
            counts[disk.fate] += disk.commits > before
        disk.fate = None
    return counts
