"""A simulated computer, and the processes that run on it.

A ``Machine`` has what survives a crash: the address, the clock and the disk. Each start creates a new ``Process``,
which owns the callbacks of that run. A pause holds these callbacks back, and after a crash they never run.
"""

import asyncio
import contextvars
import decimal
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from random import Random
from typing import Any, Protocol
from weakref import WeakKeyDictionary

from gossamer.mesh.base.simulated_process import SIMULATED
from gossamer.sim.base.occurrence import OWNER, Occurrence
from gossamer.sim.base.process_globals import ProcessGlobals
from gossamer.sim.base.seed import Seed, Source
from gossamer.sim.base.sharing import Shared
from gossamer.sim.loop.clock import Readings, WallClock
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.file_system import FileSystem
from gossamer.sim.machine.folder import Folder
from gossamer.sim.machine.storage import Disk
from gossamer.transport.base import Conduit

FIRST_FREE_PORT = 49_152


class OpenConnection(Protocol):
    """One end of a connection, which has to be closed when its process ends."""

    def abandon(self, power: bool) -> None: ...


class ListeningPort:
    """``transport.base.Listener``: a port on which a process accepts connections."""

    def __init__(self, process: Process, port: int, loopback_only: bool, on_conduit: Callable[[Conduit], None]) -> None:
        self.process = process
        self.port = port
        self.loopback_only = loopback_only
        self.on_conduit = on_conduit
        process.machine.listeners[port] = self

    @property
    def addresses(self) -> tuple[str, ...]:
        host = "127.0.0.1" if self.loopback_only else self.process.machine.address
        return (f"{host}:{self.port}",)

    async def close(self) -> None:
        if self.process.machine.listeners.get(self.port) is self:
            del self.process.machine.listeners[self.port]


class LockState:
    """A file lock in a data directory. It is free once its holder has ended."""

    def __init__(self) -> None:
        self.holder: Process | None = None
        self.number = 0

    @property
    def is_held(self) -> bool:
        return self.holder is not None and self.holder.alive


class Machine:
    """A computer. ``address`` is its only interface besides loopback.

    Internal: ``booted``, ``locks``, ``processes``, ``shared``.
    """

    __slots__ = (
        "_next_port",
        "address",
        "booted",
        "clock",
        "disk",
        "epoch",
        "files",
        "listeners",
        "locks",
        "loop",
        "name",
        "powered",
        "process",
        "processes",
        "readings",
        "seed",
        "shared",
        "slowness",
        "step",
    )  # fmt: skip

    def __init__(self, name: str, address: str, loop: SimLoop, seed: Seed, trace: Callable[[str], None]) -> None:
        self.name = name
        self.address = address
        self.loop = loop
        self.seed = seed
        self.clock = WallClock()
        self.readings = Readings()
        self.disk = Disk(seed.stream(f"disk/{name}"), trace)
        self.shared = Shared()  # the real files and servers that it may use
        folder = Folder(os.path.realpath("."), self.shared.paths, self.clock.read(0), lambda: self.clock.read(loop.now))
        self.files = FileSystem(name, loop, folder, lambda: seed.stream(f"files/{name}"))
        self.powered = True
        self.epoch = 0  # processes started so far
        self.process: Process | None = None  # the current one of its first program, or the last
        self.processes: list[Process] = []  # all that are alive
        self.booted = 0  # the world's time at which a host was powered on; it may be negative
        self.listeners: dict[int, ListeningPort] = {}  # by port
        self.locks: dict[str, LockState] = {}  # by path
        # The faults in ``sim/node.py`` set these two.
        self.slowness: Callable[[Random], int] = lambda rng: 0  # draws the ns that ``slow_disk`` adds to an operation
        self.step: Callable[[], int] | None = None  # draws the ns that a step takes under the fault ``busy``
        self._next_port = FIRST_FREE_PORT

    def boot(self, *, is_additional: bool = False) -> Process:
        """Start a new process. Raises ``ValueError`` if it would replace one that is still alive."""
        if not is_additional and self.process is not None and self.process.alive:
            raise ValueError(f"{self.name} is already running")
        self.powered = True
        self.epoch += 1
        process = Process(self)
        self.processes.append(process)
        if not is_additional:
            self.process = process
        if self.step is not None:
            process.work_at(self.step)
        return process

    def work_at(self, step: Callable[[], int] | None) -> None:
        """Make each step of this and later processes take ``step()`` ns. With ``None``, steps take no time."""
        self.step = step
        for process in self.processes:
            process.work_at(step)

    def free_port(self) -> int:
        port = self._next_port
        self._next_port = port + 1 if port < 0xFFFF else FIRST_FREE_PORT
        return port

    def __repr__(self) -> str:
        return f"Machine({self.name} {self.address})"


class HeldCallbacks(list[Any]):
    """The callbacks that became due while their process could not run. Calls ``on_append`` for each new one."""

    def __init__(self, on_append: Callable[[], None]) -> None:
        super().__init__()
        self._on_append = on_append

    def append(self, callback: Any) -> None:
        super().append(callback)
        self._on_append()


class Process:
    """One run of a program on a machine. After it ends, none of its code runs again, not even finalizers.

    Its callbacks are held back in three cases. A fault has paused it. It is blocked, because one callback waits in
    a call such as ``time.sleep``. Or it is busy, which means that each step takes time.

    Each event loop that the program creates gets a further ``Process`` object, a sibling, which owns the events of
    that loop. The ``leader`` of a sibling is the process itself.

    Internal: ``held``, ``missed``, ``stops``, ``source``, ``ambient``, ``context``, ``conduits``, ``offloaded``,
    ``leader``, ``siblings``, ``sibling``, ``event_loop``, ``adopt_context``, ``booted``, ``globals``, ``locals``,
    ``on_end``, ``pid``, ``parent``, ``group``, ``session``, ``after_pause``, ``block``, ``unblock``,
    ``callback_globals``.
    """

    __slots__ = (
        "__weakref__", "_is_blocked", "_next_step", "_paused_threads", "_step_ns", "_step_source", "alive", "ambient",
        "booted", "callback_globals", "conduits", "context", "event_loop", "globals", "group", "held", "leader",
        "locals", "loop", "machine", "missed", "name", "offloaded", "on_end", "parent", "pid", "running", "session",
        "siblings", "source", "stops",
    )  # fmt: skip

    def __init__(self, machine: Machine, name: str = "") -> None:
        self.machine = machine
        self.name = name or f"{machine.name}/{machine.epoch}"
        self.loop = machine.loop
        self.pid = 0  # only the processes of hosts have simulated ones
        self.parent: Process | None = None  # of a child process
        self.group = 0  # the id of its process group
        self.session = 0
        self.alive = True
        self.running = True  # whether its callbacks may run now
        self.held: list[Any] | None = None  # the due callbacks, while it is paused, blocked or busy
        self.missed = 0  # callbacks that were held; a pause counts these as its effects
        self.stops = 0  # the number of active pauses, which may overlap
        self._step_ns: Callable[[], int] | None = None  # while it is busy, draws the duration of a step
        self._next_step: Occurrence | None = None  # the timer for the next such step
        self._step_source: Source
        self.source: Source = machine.seed.source(self.name)
        self.ambient = self.stream("ambient")  # the generator behind the module ``random`` in this process
        self.context = contextvars.copy_context()
        self.context.run(OWNER.set, self)
        self.context.run(decimal.setcontext, decimal.getcontext().copy())  # programs change this object in place
        self.conduits: dict[OpenConnection, None] = {}
        self.offloaded: dict[Occurrence, Callable[[], object]] = {}  # unfinished work, by the timer that finishes it
        self.leader = self
        self.siblings: WeakKeyDictionary[Process, None] = WeakKeyDictionary()  # a loop that is dropped is freed
        self.event_loop: asyncio.AbstractEventLoop = self.loop
        self.booted = 0  # the world's time at which its monotonic clock was zero
        self.globals: AbstractContextManager[object] = nullcontext()  # entered for each turn of its threads
        self.callback_globals: ProcessGlobals | None = None  # the same, if its app runs on the world's loop
        self.locals: dict[object, Any] = {}  # what libraries would keep in globals, which all machines share
        self.on_end: dict[Callable[[Process], object], None] = {}  # an ordered set of the callbacks for ``end``
        self._is_blocked = False
        self._paused_threads: list[Callable[[], None]] = []  # the turns of threads that wait for ``resume``

    def sibling(self, on_due: Callable[[], None]) -> Process:
        """Create the owner for an event loop of this process.

        The world's loop does not run its events. It appends each due event to ``held``, and calls ``on_due``.
        """
        sibling = Process(self.machine, self.name)
        sibling.leader = self
        sibling.booted = self.booted
        sibling.source = self.source
        sibling.conduits = self.conduits
        sibling.offloaded = self.offloaded
        # A sibling never counts as running, so the world's loop hands over each event instead of calling it.
        sibling.held = HeldCallbacks(on_due)
        sibling.running = False
        sibling.context = self.context.copy()
        sibling.context.run(OWNER.set, sibling)
        self.siblings[sibling] = None
        return sibling

    @property
    def is_hosted(self) -> bool:
        """Whether ``world.host`` has started it."""
        return self.leader.pid != 0

    def adopt_context(self) -> None:
        """Make the current context one of this process."""
        OWNER.set(self)
        SIMULATED.set(self.context.get(SIMULATED))

    def stream(self, name: str) -> Random:
        """Return a random stream of this process. It differs after a restart, so entropy is never repeated."""
        return self.machine.seed.stream(f"node/{self.name}/{name}")

    def at(self, when: int, callback: Callable[[], object]) -> Occurrence:
        """Schedule ``callback`` for ``when``. It runs later if the process is paused, and never if it is dead."""
        return self.loop.at(when, callback, self.source, self, self.context)

    def soon(self, callback: Callable[[], object]) -> Occurrence:
        """Schedule ``callback`` for now, after the current step."""
        return self.loop.soon(callback, self, self.context)

    def call[*Ts](self, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        """Call ``callback`` at once, later if the process is paused, or never if it is dead."""
        self.loop.happen(self, self.context, callback, args)

    def pause(self) -> None:
        """Freeze the process, as SIGSTOP or a long garbage collection does. The machine's kernel keeps working."""
        self.stops += 1
        self._hold()

    def resume(self) -> None:
        """End one pause. After the last one, the held callbacks run in a burst, or one by one in a busy process."""
        self.stops -= 1
        self._release_held()
        if not self.stops:
            for take_turn in self._paused_threads:
                self.loop.at(self.loop.now, take_turn, self.source)
            self._paused_threads.clear()

    def after_pause(self, take_turn: Callable[[], None]) -> None:
        """Postpone the turn of a thread until the process resumes."""
        self.missed += 1
        self._paused_threads.append(take_turn)

    def block(self) -> None:
        """Hold all callbacks until ``unblock``, because one of them blocks on the world's loop. Threads continue."""
        self._is_blocked = True
        self.running = False
        self._hold()

    def unblock(self) -> None:
        self._is_blocked = False
        self._release_held()

    def work_at(self, step: Callable[[], int] | None) -> None:
        """Make each step take ``step()`` ns, as in a real program. With ``None``, steps take no time.

        Callbacks that become due during a step wait for their turn. So a message can arrive between two steps of a
        task, which never happens if steps take no time.
        """
        self._step_ns = step
        if step is None:
            self._release_held()
        else:
            self._step_source = self.machine.seed.source(f"{self.name}/turns")
            self._hold()

    def _hold(self) -> None:
        if self.held is None and self.alive:
            self.held = HeldCallbacks(self._schedule_step)
            self.running = False

    def _release_held(self) -> None:
        """Let the held callbacks run, unless the process is still paused or blocked."""
        if self.held is None or self.stops or self._is_blocked:
            return
        self.missed += len(self.held)
        if self._step_ns is not None:
            self._schedule_step()
            return
        held = self.held
        self.held = None
        self.running = True
        self.loop.resume(held)

    def _schedule_step(self) -> None:
        """In a busy process, set the timer that runs the oldest held callback."""
        if self.held and self._step_ns is not None and self._next_step is None and not self.stops:
            self._next_step = self.loop.at(self.loop.now + self._step_ns(), self._step, self._step_source)

    def _step(self) -> None:
        self._next_step = None
        if not self.held or self.stops or self._is_blocked or self._step_ns is None:
            return
        self.running = True
        self.loop.let(self.held.pop(0))
        self.running = self.alive and self.held is None  # the callback may have ended the process, or the fault
        self._schedule_step()

    def end(self) -> None:
        """End the process. Its tasks and timers stay referenced, since freeing them would run ``finally`` blocks."""
        self.alive = False
        self.running = False
        if self in self.machine.processes:
            self.machine.processes.remove(self)
        self.loop.keep_errors(self, self.event_loop)
        self.loop.graveyard += [self.held, dict(self.offloaded), *self.loop.tasks.of(self)]
        self.held = None
        self.offloaded.clear()
        for sibling in [*self.siblings]:
            sibling.end()
        for callback in self.on_end:
            callback(self)

    def __repr__(self) -> str:
        return f"Process({self.name})"


def current_machine() -> str:
    """The name of the machine whose code runs, or "" for the test."""
    owner = OWNER.get()
    return owner.machine.name if isinstance(owner, Process) else ""
