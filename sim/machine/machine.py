"""A simulated computer: its address, clock, disk, power, and the process that runs on it."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from random import Random
from typing import TYPE_CHECKING, Any, TypeVarTuple
from weakref import WeakKeyDictionary

from mesh.base.simulated_process import SIMULATED
from sim.base.occurrence import OWNER, Occurrence
from sim.base.seed import Seed, Source
from sim.loop.clock import Readings, WallClock
from sim.loop.loop import SimLoop
from sim.machine.file_system import FileSystem
from sim.machine.storage import Disk

if TYPE_CHECKING:
    from sim.machine.dial import Door
    from sim.machine.stream import SimConduit

Ts = TypeVarTuple("Ts")

FIRST_FREE_PORT = 49_152


class Machine:
    """What stays when its process dies. ``address`` is its only interface beside loopback."""

    __slots__ = (
        "_next_port", "address", "clock", "disk", "doors", "epoch", "files", "loop", "name", "powered",
        "process", "readings", "seed", "slowness", "step",
    )  # fmt: skip

    def __init__(self, name: str, address: str, loop: SimLoop, seed: Seed) -> None:
        self.name = name
        self.address = address
        self.loop = loop
        self.seed = seed
        self.clock = WallClock()
        self.readings = Readings()
        self.disk = Disk(seed.stream(f"disk/{name}"))
        self.files: FileSystem | None = None  # of a host in a world with disks
        self.powered = True
        self.epoch = 0  # processes started so far
        self.process: Process | None = None
        self.doors: dict[int, Door] = {}
        self.slowness: Callable[[Random], int] = lambda rng: 0  # ns that each offloaded work takes longer
        self.step: Callable[[], int] | None = None  # while busy: ns that the next step of its program takes
        self._next_port = FIRST_FREE_PORT

    def boot(self) -> Process:
        """Start a process (the one before must be dead)."""
        if self.process is not None and self.process.alive:
            raise ValueError(f"{self.name} already runs")
        self.powered = True
        self.epoch += 1
        self.process = Process(self)
        if self.step is not None:
            self.process.work_at(self.step)
        return self.process

    def work_at(self, step: Callable[[], int] | None) -> None:
        """Let each step of its program take so many ns, from now on; ``None``: none again."""
        self.step = step
        if self.process is not None and self.process.alive:
            self.process.work_at(step)

    def free_port(self) -> int:
        port = self._next_port
        self._next_port = port + 1 if port < 0xFFFF else FIRST_FREE_PORT
        return port

    def __repr__(self) -> str:
        return f"Machine({self.name} {self.address})"


class Waiting(list[Any]):
    """What is due to a program that does not run; ``told`` of each."""

    def __init__(self, told: Callable[[], None]) -> None:
        super().__init__()
        self._told = told

    def append(self, what: Any) -> None:
        super().append(what)
        self._told()


class Process:
    """One run of a program on a machine. After it ends, none of its code runs again, not even finalizers.

    Each event loop that the program creates is a ``sibling`` of its ``leader``, so that events find their loop.

    Internal: ``held``, ``missed``, ``stops``, ``source``, ``ambient``, ``context``, ``conduits``, ``offloaded``,
    ``leader``, ``siblings``, ``sibling``, ``event_loop``, ``adopt_context``, ``booted``, ``globals``, ``locals``,
    ``on_end``, ``after_pause``, ``block``, ``unblock``.
    """

    __slots__ = (
        "__weakref__", "_is_blocked", "_paused_threads", "_takes", "_turn", "_turns", "alive", "ambient", "booted",
        "conduits", "context", "event_loop", "globals", "held", "leader", "locals", "loop", "machine", "missed", "name",
        "offloaded", "on_end", "running", "siblings", "source", "stops",
    )  # fmt: skip

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.name = f"{machine.name}/{machine.epoch}"
        self.loop = machine.loop
        self.alive = self.running = True
        self.held: list[Any] | None = None  # while paused or busy: what is due and has not happened
        self.missed = 0  # how much was held in all
        self.stops = 0  # pauses that overlap: it goes on when the last one ends
        self._takes: Callable[[], int] | None = None  # while busy: ns that its next step takes
        self._turn: Occurrence | None = None  # when it makes that
        self._turns: Source
        self.source: Source = machine.seed.source(self.name)
        self.ambient = self.stream("ambient")  # what ``random`` and its kin draw from in this process
        self.context = contextvars.copy_context()
        self.context.run(OWNER.set, self)
        self.conduits: dict[SimConduit, None] = {}
        self.offloaded: dict[Occurrence, Callable[[], object]] = {}  # work in flight: the power may go meanwhile
        self.leader = self
        self.siblings: WeakKeyDictionary[Process, None] = WeakKeyDictionary()  # a loop that is dropped is freed
        self.event_loop: asyncio.AbstractEventLoop = self.loop
        self.booted = 0  # the world's time at which its monotonic clock was zero
        self.globals: AbstractContextManager[object] = nullcontext()  # entered for each turn of its threads
        self.locals: dict[object, Any] = {}  # what libraries would keep in globals, which all machines share
        self.on_end: dict[Callable[[Process], object], None] = {}
        self._is_blocked = False
        self._paused_threads: list[Callable[[], None]] = []

    def sibling(self, on_due: Callable[[], None]) -> Process:
        """Return another owner of events in this process. They are put in its ``held``, and ``on_due`` is called."""
        sibling = Process(self.machine)
        sibling.leader = self
        sibling.booted = self.booted
        sibling.source = self.source
        sibling.conduits, sibling.offloaded = self.conduits, self.offloaded
        sibling.held, sibling.running = Waiting(on_due), False
        sibling.context = self.context.copy()
        sibling.context.run(OWNER.set, sibling)
        self.siblings[sibling] = None
        return sibling

    @property
    def is_hosted(self) -> bool:
        """Whether ``world.host`` has started it."""
        return not isinstance(self.leader.globals, nullcontext)

    def adopt_context(self) -> None:
        """Make the current context one of this process."""
        OWNER.set(self)
        SIMULATED.set(self.context.get(SIMULATED))

    def stream(self, name: str) -> Random:
        """A stream of this life: another one draws anew, so that it never repeats its predecessor's entropy."""
        return self.machine.seed.stream(f"node/{self.name}/{name}")

    def at(self, when: int, callback: Callable[[], object]) -> Occurrence:
        """Let ``callback`` happen to this process at ``when``: late if paused, never once it is dead."""
        return self.loop.at(when, callback, self.source, self, self.context)

    def soon(self, callback: Callable[[], object]) -> Occurrence:
        """Let ``callback`` happen to this process now, after what is going on."""
        return self.loop.soon(callback, self, self.context)

    def call(self, callback: Callable[[*Ts], object], *args: *Ts) -> None:
        """It happens to this process, before this returns: late if paused, never once it is dead."""
        self.loop.happen(self, self.context, callback, args)

    def pause(self) -> None:
        """Stop in mid-step (a garbage collection, SIGSTOP): its machine's kernel goes on."""
        self.stops += 1
        self._hold()

    def resume(self) -> None:
        """One pause is over: after the last one what was due happens now, in a burst (if busy, one by one)."""
        self.stops -= 1
        self._let_go()
        if not self.stops:
            for take_turn in self._paused_threads:
                self.loop.at(self.loop.now, take_turn, self.source)
            self._paused_threads.clear()

    def after_pause(self, take_turn: Callable[[], None]) -> None:
        """One of its threads could run, but for the pause."""
        self.missed += 1
        self._paused_threads.append(take_turn)

    def block(self) -> None:
        """A callback on the world's loop blocks. The others wait for ``unblock``, and threads go on."""
        self._is_blocked, self.running = True, False
        self._hold()

    def unblock(self) -> None:
        self._is_blocked = False
        self._let_go()

    def work_at(self, step: Callable[[], int] | None) -> None:
        """Let each of its steps take so many ns, as those of a real program do; ``None``: none again.

        A program is one thread: what is due while it makes a step waits for its turn. So a message can arrive between
        two steps of a task, which never happens to one whose steps take no time.
        """
        self._takes = step
        if step is None:
            self._let_go()
        else:
            self._turns = self.machine.seed.source(f"{self.name}/turns")
            self._hold()

    def _hold(self) -> None:
        if self.held is None and self.alive:
            self.held, self.running = Waiting(self._next_turn), False

    def _let_go(self) -> None:
        if self.held is None or self.stops or self._is_blocked:
            return
        self.missed += len(self.held)
        if self._takes is not None:
            self._next_turn()
            return
        held, self.held, self.running = self.held, None, True
        self.loop.resume(held)

    def _next_turn(self) -> None:
        """Something waits: its turn comes when the step before is done."""
        if self.held and self._takes is not None and self._turn is None and not self.stops:
            self._turn = self.loop.at(self.loop.now + self._takes(), self._step, self._turns)

    def _step(self) -> None:
        self._turn = None
        if not self.held or self.stops or self._is_blocked or self._takes is None:
            return
        self.running = True
        self.loop.let(self.held.pop(0))
        self.running = self.alive and self.held is None
        self._next_turn()

    def end(self) -> None:
        """Never step it again. Its tasks, timers and objects stay referenced until the world ends."""
        self.alive = self.running = False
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
