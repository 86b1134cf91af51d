"""A simulated machine that runs an ordinary program: ``world.host``."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.transport.base import SECOND
from sim.base.faults import Fault
from sim.base.place import from_the_app
from sim.machine.machine import Machine, Process
from sim.machine.storage import Fate
from sim.node import Disks, SimNode, WorldServices
from sim.process.entry_point import EntryPoint
from sim.process.modules import Globals, close_log_handlers
from sim.process.open_files import OpenFiles
from sim.process.scheduler import MainThread
from sim.process.signals import Signals
from sim.process.threads import join_all
from sim.running import NotReached

if TYPE_CHECKING:
    from mesh import Node

FIRST_UPTIME_S = (600, 86_400)  # how long a machine has been on when its program first starts
BOOT_S = (5, 60)  # how long it has been on when its program restarts after a power cut
START_POLL_S = 0.001
BUSY_START_S = 0.1  # a program whose threads never all wait counts as started after this time
NODE_START_S = 30.0  # a program whose ``Node`` is still starting counts as started after this time
STOP_WITHIN_S = 90.0  # as long as systemd waits

# The programs that have started in any world. If one fails to start later, a library's globals are a likely cause.
_HAVE_STARTED: set[str] = set()


class Host(SimNode["Node"]):
    """A machine that runs a program at each start. It has all the faults of a ``SimNode``.

    ``exit_code`` is ``None`` while the program runs, and after a crash or kill. It is ``-N`` if signal N has ended it.
    """

    def __init__(
        self, world: WorldServices, machine: Machine, entry: EntryPoint, args: Sequence[str], environ: Mapping[str, str]
    ) -> None:
        super().__init__(world, machine, entry.run, None, {"args": args, "environ": environ})
        self.exit_code: int | None = None
        self._entry = entry
        self._node: Any = None
        self._booted = 0  # the world's time at which the machine was powered on; it may be negative
        self._has_lost_data = False  # whether a power cut has damaged files, which better explains a failed start
        self._signals = Signals()

    @property
    def node(self) -> Node:  # type: ignore[override]
        """The ``Node`` that the program has started. Raises ``AttributeError`` if it has none."""
        self._world.start_hosts()
        if self._node is None:
            raise AttributeError(f"the program of {self.name} has not started a Node so far")
        node: Node = self._node
        return node

    @property
    def answers(self) -> bool:
        """Whether the program has started, and is not paused."""
        self._world.start_hosts()
        return self.alive and not self.is_paused and self.started

    @property
    def is_member(self) -> bool:
        return self.answers and self.inside is not None

    @property
    def inside(self) -> Any:
        return None if self._node is None else self._node._runtime

    @property
    def owner(self) -> Process:
        """The owner of the event loop that runs the host's node, or else of the first running loop."""
        assert self.process is not None
        if self.inside is not None:
            own: Process = self.inside.env.process
            return own
        return next((sibling for sibling in self.process.siblings if sibling.event_loop.is_running()), self.process)

    def path(self, name: str | os.PathLike[str]) -> Path:
        """Return where the test finds the file that this host knows as ``name``. It need not exist yet.

        With ``World(disks=True)`` it is in a temporary folder, which is deleted when the world ends.
        """
        if (files := self.machine.files) is None:
            return Path(name).absolute()
        if self._world.loop.is_closed():
            raise ValueError(f"the disk of {self.name} has ended with its world: read it inside `with World()`")
        return files.real_path(str(Path(files.folder.project, name)))

    # -- start -----------------------------------------------------------------------------------------------------

    def boot(self) -> Coroutine[Any, Any, None]:
        """Create a new process. The returned coroutine ends when the program first has nothing to do."""
        if unknown := self._options.keys() - {"args", "environ"}:
            for name in unknown:
                del self._options[name]
            raise TypeError(f"a host restarts with args=… or environ=…, not with {', '.join(sorted(unknown))}")
        machine = self.machine
        world = self._world
        if not machine.epoch or not machine.powered:
            uptime_range_s = BOOT_S if machine.epoch else FIRST_UPTIME_S
            uptime_s = machine.seed.stream(f"uptime/{self.name}").randint(*uptime_range_s)
            self._booted = world.loop.now - uptime_s * SECOND
        process = self._new_process()
        process.booted = self._booted
        argv = [self._entry.name, *map(str, self._options["args"])]
        process.globals = Globals(self._entry.app, argv, self._options["environ"])
        main = MainThread(world.scheduler, process, partial(self._run, process))
        self._signals = process.locals[Signals] = Signals(main, partial(self._exit, process))
        self._node = None
        self.exit_code = None
        self.started = False
        world.note(f"start {machine.epoch}", self.name)
        main.wake(0)
        return self._wait_for_start(process)

    async def _wait_for_start(self, process: Process) -> None:
        world = self._world
        began = world.now
        while True:
            await asyncio.sleep(START_POLL_S)
            is_busy = any(thread.is_runnable for thread in world.scheduler.threads if thread.process is process)
            is_joining = self._node is not None and self._node._starting is not None
            if is_joining:
                limit_s = NODE_START_S
            elif is_busy:
                limit_s = BUSY_START_S
            else:
                break
            if world.now - began >= limit_s:
                break
        self.started = True
        _HAVE_STARTED.add(self._entry.name)

    def _on_node(self, node: Any, *, has_started: bool) -> None:
        """Adopt a ``Node`` that the program starts as ``self.node``, unless an earlier one is still running."""
        if self._node is None or self._node._env is None:
            self._node = node
        if node is self._node:
            callbacks = self._world.on_start if has_started else self._world.on_boot
            for callback in callbacks:
                callback(self)

    def _run(self, process: Process) -> None:
        """The main thread, from the first line of the program to the end of its process."""
        scheduler = self._world.scheduler
        signals = self._signals
        try:
            status = _status_of(self._entry, signals)
            if not process.alive:
                return
            if status == 0:
                join_all(scheduler)
            while signals.at_exit:
                signals.at_exit.pop()()
            close_log_handlers()
            OpenFiles.of(process).flush()
        except KeyboardInterrupt:
            if signal.SIGINT not in signals.received:
                raise  # the real Ctrl-C
            status = -signal.SIGINT
        except BaseException as error:  # noqa: BLE001 - recorded as a failure of the run
            if not process.alive:
                return
            has_worked = self._entry.name in _HAVE_STARTED and not self._has_lost_data
            if not self.started and has_worked and self._entry.app is not None:
                error.add_note(self._entry.app.advice(error))
            self._world.loop.failures.append((process, f"in {self._entry.name}", from_the_app(error)))
            status = error.code if isinstance(error, SystemExit) and isinstance(error.code, int) else 1
        self._exit(process, status)

    # -- end -------------------------------------------------------------------------------------------------------

    def _exit(self, process: Process, status: int) -> None:
        if process.alive:
            self.exit_code = int(status)
            self.exit()

    def _end(self, *, power: bool, fates: Sequence[Fate], kind: str) -> Fault:
        self._world.start_hosts()
        return super()._end(power=power, fates=fates, kind=kind)

    def _lose_power(self, disk: Disks) -> None:
        super()._lose_power(disk)
        if (files := self.machine.files) is None:
            return
        if disk in ("wiped", "replaced"):
            files.wipe()
        else:
            losses = files.cut_power(None if disk == "drawn" else Fate(disk))
            self._world.count("files.damaged", len(losses))
            self._has_lost_data |= bool(losses)

    def signal(self, number: int) -> None:
        """Send a signal, such as ``signal.SIGHUP``. Its handler runs when time next passes."""
        self._world.start_hosts()
        if not self.alive:
            raise ValueError(f"{self.name} does not run")
        self._world.note(f"signal {signal.Signals(number).name}", self.name)
        self._signals.send(number)

    def stop(self) -> None:
        """Send SIGTERM if the program handles that, else SIGINT as Ctrl-C does, and wait until it has exited.

        Raises ``NotReached`` if that takes more than 90 s.
        """
        if self._world.loop.is_running():
            raise RuntimeError(f"inside `async def`, write `await {self.name}.begin_stop()`")
        self._world.run(self._stop())

    def begin_stop(self) -> asyncio.Task[None]:
        """Like ``stop``, but return at once, so that several programs can stop together."""
        self._world.start_hosts()
        return self._world.loop.create_task(self._stop())

    async def _stop(self) -> None:
        if self.process is None or not self.alive:
            return
        ended = asyncio.Event()
        self.process.on_end[lambda _: ended.set()] = None
        number = signal.SIGTERM if callable(self._signals.handlers.get(signal.SIGTERM)) else signal.SIGINT
        self.signal(number)
        try:
            await asyncio.wait_for(ended.wait(), STOP_WITHIN_S)
        except TimeoutError:
            raise NotReached(f"{self.name} still runs {STOP_WITHIN_S:g} s after {number.name}") from None

    def __repr__(self) -> str:
        return f"Host({self.name}{'' if self.alive else ', dead'})"


def _status_of(entry: EntryPoint, signals: Signals) -> int:
    """Run the program, and return its exit status.

    An exit with a non-zero status raises ``SystemExit``, and so fails the run. After SIGINT or SIGTERM such a status is
    expected, and is returned instead.
    """
    try:
        entry.run()
    except SystemExit as exit:
        if exit.code and not signals.received & {signal.SIGINT, signal.SIGTERM}:
            raise
        return exit.code if isinstance(exit.code, int) else int(exit.code is not None)
    except KeyboardInterrupt:
        if signal.SIGINT not in signals.received:
            raise
        return -signal.SIGINT
    return 0
