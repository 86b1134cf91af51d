"""The test's handle on one simulated machine: start, stop, crash, and the faults of its process, clock and disk."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, Protocol

from gossamer.mesh.base.simulated_process import SIMULATED, WORLD_SECRET
from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.base.faults import Fault, Overrides
from gossamer.sim.base.occurrence import OWNER
from gossamer.sim.base.process_globals import ProcessGlobals
from gossamer.sim.base.seed import Source, chance, exponential
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.ambient import Ambient
from gossamer.sim.machine.directories import SimDirectories
from gossamer.sim.machine.env import OwnEnv, SimEnv, settle_disk
from gossamer.sim.machine.machine import Machine, Process
from gossamer.sim.machine.network import Network
from gossamer.sim.machine.storage import Fate, SimStorage
from gossamer.sim.process.app_modules import AppModules
from gossamer.sim.process.entry_point import module_of_arguments, reloading
from gossamer.sim.process.file_calls import using_files_of
from gossamer.sim.process.libraries import adapt_libraries
from gossamer.sim.process.modules import AppGlobals
from gossamer.sim.process.real_sockets import RealSockets
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.shutdown import run_exit_handlers
from gossamer.sim.program import Factory, detach_agents, mesh_node
from gossamer.transport.identity import Suite

if TYPE_CHECKING:
    from gossamer.mesh.node import Node

Disks = Literal["drawn", "kept", "lost", "torn", "wiped", "replaced"]
DiskFate = Literal["wiped", "replaced", "lying", "rotted", "dead"]

POWER_CUT = (Fate.LOST, Fate.LOST, Fate.KEPT, Fate.KEPT, Fate.TORN)  # one is drawn for each unfinished write
KILLED = (Fate.LOST, Fate.KEPT)  # the kernel survives a kill, so no write is torn
SECRET = WORLD_SECRET  # the default for a node that is spawned without a secret, ``open`` or ``invite``


class DiskDamage:
    """The data that faults have destroyed for good. Checkers must not report its loss as a bug.

    Nodes are identified by name. An epoch is the number of a process on its machine.
    """

    def __init__(self) -> None:
        self.lost_epochs: dict[str, int] = {}  # the last epoch in which a node's disk was wiped, or began to lie
        self.lost_programs: dict[str, list[Any]] = {}  # the programs of all such epochs
        self.rotted: set[str] = set()  # the nodes on whose disk a record was damaged
        self.dead: set[str] = set()  # the nodes that never restart
        self.ended_programs: dict[str, list[tuple[int, Any]]] = {}  # those that ran on a damaged disk, with epochs
        # By space and log: the sequence number up to which a node with a damaged disk has replaced the log by a
        # snapshot. Such a node need not wait for the others (``checkers/stability.py``).
        self.bridged: dict[tuple[str, object], int] = {}
        self.on_loss: list[Callable[[SimNode[Any], DiskFate], None]] = []

    def record(self, node: SimNode[Any], fate: DiskFate) -> None:
        match fate:
            case "rotted":
                self.rotted.add(node.name)
            case "dead":
                self.dead.add(node.name)
            case _:
                self.lost_epochs[node.name] = node.machine.epoch
                if hasattr(node, "node"):
                    self.lost_programs.setdefault(node.name, []).append(node.node)
        for callback in self.on_loss:
            callback(node, fate)

    def on_program_end(self, node: SimNode[Any]) -> None:
        if node.name in self.rotted or node.name in self.lost_epochs:
            self.ended_programs.setdefault(node.name, []).append((node.machine.epoch, node.node))


class WorldServices(Protocol):
    """The members of ``World`` that its nodes and hosts use."""

    _ambient: Ambient
    network: Network
    scheduler: Scheduler
    source: Source
    suite: Suite
    damage: DiskDamage
    faults: list[Fault]
    is_resealed: bool
    on_boot: list[Callable[[SimNode[Any]], None]]
    on_start: list[Callable[[SimNode[Any]], None]]

    @property
    def _real_sockets(self) -> RealSockets: ...

    @property
    def _shared_modules(self) -> Sequence[str]: ...
    @property
    def loop(self) -> SimLoop: ...
    @property
    def now(self) -> float: ...
    def note(self, text: str, source: str) -> None: ...
    def count(self, what: str, by: int = 1) -> None: ...
    def fault(self, kind: str, text: str) -> Fault: ...
    def lost_disk(self, node: SimNode[Any], fate: DiskFate) -> None: ...
    def launch(self, nodes: Sequence[SimNode[Any]]) -> None: ...
    def _boot(self, node: SimNode[Any]) -> asyncio.Task[None]: ...
    def guarded(self) -> AbstractContextManager[None]: ...
    def start_hosts(self) -> None: ...
    def run(self, coroutine: Coroutine[Any, Any, None]) -> None: ...
    def run_in(self, node: SimNode[Any], coroutine: Coroutine[Any, Any, None]) -> None: ...


class _Settings:
    """The settings of a machine that faults change."""

    def __init__(self, machine: Machine) -> None:
        self.skews = Overrides(lambda offset: setattr(machine.clock, "offset", offset), 0)
        self.drifts = Overrides(lambda ppm: machine.clock.drift(ppm, machine.loop.now), 0)
        self.slowness = Overrides(lambda delay: setattr(machine, "slowness", delay), lambda rng: 0)
        self.steps = Overrides(machine.work_at, None)
        self.refusals = Overrides(lambda refusal: setattr(machine.disk, "refusal", refusal), lambda: None)


class SimNode[P = Node]:
    """A simulated machine and its program. ``node`` is the running program; a restart creates a new one.

    Internal: ``programs``.
    """

    def __init__(
        self,
        world: WorldServices,
        machine: Machine,
        factory: Factory,
        data: str | None,
        options: dict[str, Any],
        app: AppModules | None = None,
    ) -> None:
        self._world = world
        self.machine = machine
        self.name = machine.name
        self._label = machine.name  # names the program in faults and errors
        self._process: Process | None = None
        self._factory = factory
        self._app = app  # the rules for its modules, if each start loads the program anew
        self._data = data  # the program's directory on the simulated disk
        self._options = options  # the program's other arguments
        self.node: P
        self._env: SimEnv
        self._down: Fault | None = None  # the last crash or kill
        self._is_crash_muted = False  # if a replay omits the last crash, it omits the restart too
        self.started = False
        self._settings = _Settings(machine)

    @property
    def process(self) -> Process | None:
        """The current process, or the last one."""
        return self._process

    @property
    def programs(self) -> Sequence[SimNode[Any]]:
        """The machine's first program, and those that ``Host.spawn`` has added."""
        return [self]

    @property
    def alive(self) -> bool:
        """Whether the program is running or paused."""
        process = self._process
        return process is not None and process.alive

    @property
    def answers(self) -> bool:
        """Whether the program has finished starting, and is neither paused nor stopping."""
        process = self._process
        is_up = process is not None and process.alive and not process.stops and self.started
        return is_up and getattr(self.node, "_runtime", self) is not None  # a node that is leaving has none

    @property
    def inside(self) -> Any:
        """The internal runtime of the ``Node``, for checkers and faults. It is not a stable interface."""
        return self.node._runtime  # type: ignore[attr-defined]

    @property
    def is_paused(self) -> bool:
        """Whether a fault has frozen the program."""
        return self.process is not None and self.process.stops > 0

    @property
    def is_member(self) -> bool:
        """Whether the program is a responsive node of the mesh. A host may run a program without a node."""
        return self.answers

    @property
    def owner(self) -> Process:
        """The process in which ``World.run_in`` runs its coroutine. It is not a stable interface."""
        assert self.process is not None
        return self.process

    def path(self, name: str | os.PathLike[str]) -> Path:
        """Return where the test finds the file that this machine knows as ``name``. It need not exist yet.

        It is in a temporary folder, which is deleted when the world ends.
        """
        if self._world.loop.is_closed():
            raise ValueError(f"the disk of {self.name} was closed with its world: read it inside `with World()`")
        files = self.machine.files
        return files.real_path(str(Path(files.folder.project, name)))

    # -- start and end -----------------------------------------------------------------------------------------------

    def _new_process(self, *, is_additional: bool = False) -> Process:
        adapt_libraries()
        process = self._process = self.machine.boot(is_additional=is_additional)
        self._give_machine(process)
        return process

    def _give_machine(self, process: Process) -> None:
        process.context.run(SIMULATED.set, _OwnNodes(self._world, process, self._on_node))

    def _processes(self) -> list[Process]:
        """The running process of the program, and then its descendants."""
        return [self._process] if self._process is not None and self._process.alive else []

    def _on_node(self, node: Any, *, has_started: bool) -> None:
        """Called when the program starts a node that it has created itself. ``Host`` overrides this."""

    def boot(self) -> Coroutine[Any, Any, None]:
        """Create a new process and program. The returned coroutine starts the program."""
        process = self._new_process()
        env = self._env = SimEnv(process, self._world.network, self._world.suite)
        if not self._options.keys() & {"secret", "open", "invite"}:
            env.default_secret = SECRET
        is_between_runs = not self._world.loop.is_running()
        with self._world.guarded() if is_between_runs and self._factory is not mesh_node else nullcontext():
            build = partial(self._program_for(process), self.name, env=env, data=self._data)
            with using_files_of(self._world.scheduler, process) if is_between_runs else nullcontext():
                self.node = process.context.run(build)
        self._world.note(f"start {self.machine.epoch}", self.name)
        for callback in self._world.on_boot:
            callback(self)

        self.started = False

        async def start(node: Any = self.node) -> None:
            await node.start()
            if self.node is not node:
                return  # the machine has crashed and restarted meanwhile
            self.started = True
            for callback in self._world.on_start:
                callback(self)

        return start()

    def _program_for(self, process: Process) -> Factory:
        """Return the program with its options. One that is loaded anew gives ``process`` modules of its own."""
        program = partial(self._factory, **self._options)
        if self._app is None:
            return program
        before = ProcessGlobals.switch(None)  # another process may be restarting this one
        try:
            # The options may have changed, and one that is a class of the app is replaced by its new copy too.
            found = reloading(program, self._app)
            if module := module_of_arguments(program, self._app):
                raise NotSimulated(
                    f"the program of {self.name} is given an object of the test's copy of {module}, but loads that "
                    f'module anew, with other classes and globals. Pass plain values, or World(share=["{module}"])'
                )
        finally:
            ProcessGlobals.switch(before)
        if found is None:
            return program
        own_program, app = found
        own = process.globals = process.callback_globals = AppGlobals(self._world.loop, app)
        process.on_end[lambda _: own.disarm_finalizers()] = None
        return lambda *args, **options: own.call(partial(own_program, *args, **options))

    def crash(self, disk: Disks = "drawn") -> Fault:
        """Cut the machine's power. No ``finally`` block runs, and its peers are not notified.

        ``disk`` decides what happens to writes that were not synced: they are all "kept", "lost" or "torn", or this is
        "drawn" from the seed. "wiped" loses all records but keeps the key, and "replaced" loses both. Removing the
        returned fault restarts the machine, if it is still down.
        """
        fates: Sequence[Fate] = POWER_CUT if disk in ("drawn", "wiped", "replaced") else (Fate(disk),)
        fault = self._end(power=True, fates=fates, kind="crash")
        if not fault.muted:
            self._lose_power(disk)
        return fault

    def _lose_power(self, disk: Disks) -> None:
        self.machine.disk.power_cut()
        if disk in ("wiped", "replaced"):
            self._world.lost_disk(self, disk)  # before the wipe, so that checkers can still see what is lost
            self.machine.disk.wipe(keep_keys=disk == "wiped")
            self.machine.files.wipe()
            self._world.count(f"disk.{disk}")
        else:
            losses = self.machine.files.cut_power(None if disk == "drawn" else Fate(disk))
            self._world.count("files.damaged", len(losses))

    def kill(self) -> Fault:
        """Kill the process, like ``kill -9``. The kernel closes its connections, and no ``finally`` block runs."""
        fault = self._end(power=False, fates=KILLED, kind="kill")
        if not fault.muted:
            self._close_storages()
        return fault

    def _close_storages(self) -> None:
        """Release the data directories of the ended process. Other processes of the machine keep theirs."""
        assert self.process is not None
        if not self.machine.processes:
            self.machine.disk.close_all()
            return
        for storage in self.process.locals.get(SimStorage, {}).values():
            storage.close()

    def _end(self, *, power: bool, fates: Sequence[Fate], kind: str) -> Fault:
        """End the process abruptly. ``power`` is true for a power cut, and false for a kill.

        Each disk write that is in progress gets one of ``fates``.
        """
        victims = self._victims(power=power)
        if not victims:
            raise ValueError(f"{self._label} is not running")
        fault = self._world.fault(kind, self._label)
        if fault.muted:
            self._is_crash_muted = True
            return fault
        fault.fire()
        fault.undo_with(self._undo_end)
        self._down = fault
        for victim in victims:
            victim._halt(power=power, fates=fates)
        self._world.note(kind, self.name)
        self._world.count(kind)
        return fault

    def _victims(self, *, power: bool) -> Sequence[SimNode[Any]]:
        """The programs that a power cut, or else a kill, would end now."""
        return [self] if self.alive else []

    def _halt(self, *, power: bool, fates: Sequence[Fate]) -> None:
        process = self.process
        assert process is not None
        self._halt_process(process, power=power, fates=fates)
        self._keep_ended_program()

    def _halt_process(self, process: Process, *, power: bool, fates: Sequence[Fate]) -> None:
        process.alive = False
        # The disk is settled first, because ``process.end`` discards the list of unfinished writes.
        rng = self.machine.seed.stream(f"crash/{process.name}")
        with using_files_of(self._world.scheduler, process):
            settled = settle_disk(process, rng, fates)
        for fate, count in settled.items():
            self._world.count(f"disk.{fate.value}", count)
        process.end()
        self.machine.powered = not power
        self._world.network.process_ended(process, power)

    def _keep_ended_program(self) -> None:
        """Keep the ended program in memory, so that no ``finally`` block runs and checkers can read its state."""
        world = self._world
        if not hasattr(self, "node"):
            return
        world.loop.graveyard.append(self.node)
        detach_agents(self.node)
        world.damage.on_program_end(self)

    def _undo_end(self) -> None:
        if not self.alive:
            self.restart()

    def restart(self, **options: Any) -> None:
        """Start the program again, with its current disk.

        It has started when this returns, except inside a running coroutine, where this returns at once. ``options``
        replace arguments of the program from now on, such as ``secret`` with ``merge=True``.
        """
        self._options.update(options)
        self._world.is_resealed |= "secret" in options
        if self._is_crash_muted and self.alive:
            self._is_crash_muted = False  # the replay left its crash out
            return
        self._launch(self._to_restart())

    def _to_restart(self) -> Sequence[SimNode[Any]]:
        return [self]

    def _launch(self, programs: Sequence[SimNode[Any]]) -> None:
        """Start programs of this machine again, and end the faults that have stopped them."""
        faults = [program._down for program in (self, *programs) if program._down is not None]
        self._world.launch(programs)
        for down in dict.fromkeys(faults):
            # Removing a crash normally restarts a machine that is down. Another fault may have ended the new process
            # while it started, and that must not be undone here.
            down.undo_with(lambda: None)
            down.remove()
        self._world.count("restart")

    def stop(self) -> None:
        """Stop the program gracefully, then end its process."""
        self._world.run_in(self, _stop_program(self.node, self._env))
        self.exit()

    def begin_stop(self) -> asyncio.Task[None]:
        """Like ``stop``, but return at once, so that several nodes can stop together.

        The process ends with the returned task, also if that raises. After a kill, the task never ends.
        """
        assert self.process is not None
        task = self._world.loop.create_task(_stop_program(self.node, self._env), context=self.process.context.copy())
        task.add_done_callback(lambda _: self.exit())
        return task

    def exit(self) -> None:
        """End the process, as if the program had exited."""
        process = self.process
        if process is not None and process.alive:
            process.end()
            self._world.network.process_ended(process, power=False)
            self._close_storages()
            self._keep_ended_program()
            self._world.note("exit", self.name)

    # -- faults of the process ---------------------------------------------------------------------------------------

    def pause(self, seconds: float | None = None) -> Fault:
        """Freeze the program, like SIGSTOP, for the given time or until the fault is removed. Then everything that
        became due runs."""
        process = self.process
        if process is None or not process.alive:
            raise ValueError(f"{self._label} is not running")
        return self._pause(self._processes(), self._label, "", seconds)

    def _pause(self, processes: Sequence[Process], label: str, prefix: str, seconds: float | None) -> Fault:
        """Freeze these processes. ``prefix`` begins their lines in the trace."""
        world = self._world
        fault = world.fault("pause", label if seconds is None else f"{label} for {seconds:g} s")
        if fault.muted:
            return fault
        before = sum(process.missed for process in processes)
        fault.gauge = lambda: sum(process.missed + len(process.held or ()) for process in processes) - before
        for process in processes:
            process.pause()

        def resume() -> None:
            world.note(f"{prefix}resume", self.name)
            for process in processes:
                process.resume()

        fault.undo_with(resume)
        world.note(f"{prefix}pause" if seconds is None else f"{prefix}pause {seconds:g}", self.name)
        if seconds is not None:
            world.loop.at(world.loop.now + round(seconds * 1e9), fault.remove, world.source)
        return fault

    def stutter(self, stall: float, every: float) -> Fault:
        """Freeze the program for ``stall`` seconds, every ``every`` seconds."""
        process = self.process
        world = self._world
        if process is None or not process.alive:
            raise ValueError(f"{self._label} is not running")
        if not 0.0 < stall < every:
            raise ValueError(f"a stall must be positive and shorter than its period, got stall={stall}, every={every}")
        fault = world.fault("stutter", f"{self._label} for {stall:g} of {every:g} s")
        if fault.muted:
            return fault
        before = process.missed
        fault.gauge = lambda: process.missed + len(process.held or ()) - before
        stalled: list[Process] = []

        def stop() -> None:
            if fault.active and process.alive:
                stalled.extend(self._processes())
                for frozen in stalled:
                    frozen.pause()
                world.loop.at(world.loop.now + round(stall * 1e9), resume, world.source)
                world.loop.at(world.loop.now + round(every * 1e9), stop, world.source)

        def resume() -> None:
            while stalled:
                stalled.pop(0).resume()

        fault.undo_with(resume)
        world.note(f"stutter {stall:g} {every:g}", self.name)
        stop()
        return fault

    def busy(self, mean: float = 0.001) -> Fault:
        """Make each step of the program take a random time, with the given mean in seconds.

        Without this, steps take no time, so no message arrives between two steps of a task unless it sleeps.
        """
        if mean <= 0.0:
            raise ValueError(f"the mean step time must be positive, got {mean} s")
        fault = self._world.fault("busy", f"{self.name}, {mean * 1e3:g} ms a step")
        if fault.muted:
            return fault
        rng = self.machine.seed.stream(f"busy/{fault.key}")

        def step() -> int:
            fault.fire()
            return exponential(rng, round(mean * 1e9))

        self._settings.steps.begin(fault, step)
        self._world.note(f"busy {mean:g}", self.name)
        return fault

    # -- faults of the clock -----------------------------------------------------------------------------------------

    def skew(self, seconds: float) -> Fault:
        """Shift the wall clock by the given seconds, which may be negative. ``remove`` corrects it."""
        return self._clock_fault("skew", f"{self.name} by {seconds:g} s", self._settings.skews, round(seconds * 1e9))

    def strobe(self, seconds: float, every: float = 0.1) -> Fault:
        """Make the wall clock jump back and forth between the right time and a shifted one, at a fixed interval."""
        if every <= 0.0:
            raise ValueError(f"the interval between clock jumps must be positive, got {every} s")
        fault = self._clock_fault("strobe", f"{self.name} by {seconds:g} s", self._settings.skews, round(seconds * 1e9))
        if fault.muted:
            return fault
        world = self._world
        offsets = itertools.cycle((0, round(seconds * 1e9)))

        def jump() -> None:
            if fault.active:
                self._settings.skews.change(fault, next(offsets))
                world.loop.at(world.loop.now + round(every * 1e9), jump, world.source)

        world.loop.at(world.loop.now + round(every * 1e9), jump, world.source)
        return fault

    def drift(self, parts_per_million: int) -> Fault:
        """Make the wall clock run fast or slow. ``remove`` restores its speed, but the error so far remains."""
        return self._clock_fault(
            "drift", f"{self.name} by {parts_per_million} ppm", self._settings.drifts, parts_per_million
        )

    def _clock_fault(self, kind: str, text: str, setting: Overrides, value: int) -> Fault:
        clock = self.machine.clock
        fault = self._world.fault(kind, text)
        if fault.muted:
            return fault
        before = clock.reads_wrong
        fault.gauge = lambda: clock.reads_wrong - before
        setting.begin(fault, value)
        self._world.note(f"{kind} {text}", self.name)
        if clock.offset == 0 and clock.drift_ppm == 0:
            fault.asked = False  # the clock is right, so this fault cannot fire
        return fault

    # -- faults of the disk ------------------------------------------------------------------------------------------

    def slow_disk(self, mean: float) -> Fault:
        """Delay disk operations and other offloaded work by a random time, with the given mean in seconds."""
        fault = self._world.fault("slow_disk", f"{self.name} by {mean:g} s")
        if fault.muted:
            return fault

        def delay(rng: Any) -> int:
            fault.fire()
            return exponential(rng, round(mean * 1e9))

        self._settings.slowness.begin(fault, delay)
        return fault

    def failing_disk(self, probability: float = 1.0, reason: str = "no space left on device") -> Fault:
        """Make each commit to disk fail with the given probability."""
        fault = self._world.fault("failing_disk", f"{self.name} {probability:.0%}")
        if fault.muted:
            return fault
        rng = self.machine.seed.stream(f"disk/{self.name}/{fault.key}")

        def refusal() -> str | None:
            if chance(rng, probability):
                fault.fire()
                return reason
            return None

        self._settings.refusals.begin(fault, refusal)
        return fault

    def lying_disk(self) -> Fault:
        """Make the disk acknowledge commits that are only cached. The next power cut loses them."""
        disk = self.machine.disk
        fault = self._world.fault("lying_disk", self.name)
        if fault.muted:
            return fault
        self._world.lost_disk(self, "lying")
        disk.lying = True
        disk.on_lie = fault.fire
        fault.undo_with(lambda: setattr(disk, "lying", False))
        return fault

    def rot(self, records: int = 1, spare: Callable[[str, bytes], bool] = lambda table, key: False) -> int:
        """Corrupt up to ``records`` records on disk, so that their checksums fail, and return their number.

        Records for which ``spare(table, key)`` is true are not touched.
        """
        fault = self._world.fault("rot", self.name)
        fault.asked = False  # the caller learns from the result whether there was an effect
        if fault.muted:
            return 0
        broken = self.machine.disk.rot(records, spare)
        fault.gauge = lambda: broken
        fault.remove()
        if broken:
            self._world.lost_disk(self, "rotted")
        self._world.count("disk.rot", broken)
        self._world.note(f"rot {broken}", self.name)
        return broken

    def __repr__(self) -> str:
        return f"SimNode({self.name}{'' if self.alive else ', dead'})"


class _OwnNodes:
    """Gives this machine to the nodes and clients that its program creates without ``env=``."""

    def __init__(self, world: WorldServices, process: Process, on_node: Callable[..., None]) -> None:
        self._world = world
        self.suite = world.suite
        self.locals = process.locals
        self.on_node = on_node
        self.directories = SimDirectories(process)

    def new_env(self) -> SimEnv:
        owner = OWNER.get()
        assert isinstance(owner, Process)
        return OwnEnv(owner, self._world.network, self._world.suite)


async def _stop_program(program: Any, env: SimEnv) -> None:
    await program.stop()
    await env.close()
    run_exit_handlers(env.process)
