"""A simulated machine and the node on it: start, stop, kill. ``node_faults.py`` has its other faults."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Generic, Literal

from mesh.base.simulated_process import SIMULATED
from sim.base.faults import Fault
from sim.base.occurrence import OWNER
from sim.machine.env import OwnEnv, SimEnv, settle_disk
from sim.machine.machine import Machine, Process
from sim.machine.storage import Fate
from sim.node_faults import NodeFaults
from sim.process.libraries import adapt_libraries
from sim.program import Factory, P, detach_agents

if TYPE_CHECKING:
    from sim.world import World

Disks = Literal["drawn", "kept", "lost", "torn", "wiped", "replaced"]
POWER_CUT = (Fate.LOST, Fate.LOST, Fate.KEPT, Fate.KEPT, Fate.TORN)
SECRET = "the secret of a world"  # of the spawned nodes that are given no other way to admit members
KILLED = (Fate.LOST, Fate.KEPT)


class SimNode(NodeFaults, Generic[P]):
    """A simulated machine and its program. ``node`` is the running program; a restart creates a new one."""

    def __init__(
        self, world: World[Any], machine: Machine, factory: Factory, data: str | None, options: dict[str, Any]
    ) -> None:
        super().__init__(world, machine)
        self._factory = factory
        self._data = data
        self._options = options
        self.node: P
        self._env: SimEnv
        self._down: Fault | None = None  # what ended it last
        self._spared = False  # a replay left its last crash out
        self.started = False

    @property
    def alive(self) -> bool:
        """Whether the program is running or paused."""
        process = self.machine.process
        return process is not None and process.alive

    @property
    def answers(self) -> bool:
        """Whether the program has finished starting, and is neither paused nor stopping."""
        process = self.machine.process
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
        """Whether it ``answers`` as a node of the mesh. A host may run a program without one."""
        return self.answers

    @property
    def owner(self) -> Process:
        """What ``run_in`` adds its coroutine to. It is not a stable interface."""
        assert self.process is not None
        return self.process

    def _new_process(self) -> Process:
        adapt_libraries()
        process = self.machine.boot()
        process.context.run(SIMULATED.set, _OwnNodes(self._world, process, self._on_node))
        return process

    def _on_node(self, node: Any, *, has_started: bool) -> None:
        """The program starts a node of its own."""

    def boot(self) -> Coroutine[Any, Any, None]:
        """Create a new process and program. The returned coroutine starts the program."""
        process = self._new_process()
        env = self._env = SimEnv(process, self._world.network, self._world.suite)
        if not self._options.keys() & {"secret", "open", "invite"}:
            env.default_secret = SECRET
        build = lambda: self._factory(self.name, env=env, data=self._data, **self._options)  # noqa: E731
        self.node = process.context.run(build)
        self._world.note(f"start {self.machine.epoch}", self.name)
        for told in self._world.on_boot:
            told(self)

        self.started = False

        async def start(node: Any = self.node) -> None:
            await node.start()
            if self.node is not node:
                return  # its power went at that very moment, and another one runs
            self.started = True
            for told in self._world.on_start:
                told(self)

        return start()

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
            self._world.lost_disk(self, disk)  # first: an oracle looks at what is lost with it
            self.machine.disk.wipe(keep_keys=disk == "wiped")
            self._world.count(f"disk.{disk}")

    def kill(self) -> Fault:
        """Kill the process, like ``kill -9``. The kernel closes its connections, and no ``finally`` block runs."""
        fault = self._end(power=False, fates=KILLED, kind="kill")
        if not fault.muted:
            self.machine.disk.close_all()
        return fault

    def _end(self, *, power: bool, fates: Sequence[Fate], kind: str) -> Fault:
        process = self.process
        if process is None or not process.alive:
            raise ValueError(f"{self.name} does not run")
        fault = self._world.fault(kind, self.name)
        if fault.muted:
            self._spared = True
            return fault
        fault.fire()
        fault.undo_with(self._undo_end)
        self._down = fault
        process.alive = False
        for fate, count in settle_disk(process, self.machine.seed.stream(f"crash/{process.name}"), fates).items():
            self._world.count(f"disk.{fate.value}", count)
        process.end()
        self.machine.powered = not power
        self._world.network.process_ended(process, power)
        self._bury()
        self._world.note(kind, self.name)
        self._world.count(kind)
        return fault

    def _bury(self) -> None:
        """Keep the program that ended: no ``finally`` of it runs; and whoever checks may ask what it knew."""
        world = self._world
        if not hasattr(self, "node"):
            return
        world.loop.graveyard.append(self.node)
        detach_agents(self.node)
        if self.name in world.rotted or self.name in world.forgetful:
            world.scarred_lives.setdefault(self.name, []).append((self.machine.epoch, self.node))

    def _undo_end(self) -> None:
        if not self.alive:
            self.restart()

    def restart(self, **options: Any) -> None:
        """Start the program again, with its current disk.

        It has started when this returns, except inside a running coroutine, where this returns at once. ``options``
        replace arguments of the program from now on, such as ``secret``.
        """
        self._options.update(options)
        self._world.is_resealed |= "secret" in options
        if self._spared and self.alive:
            self._spared = False  # the replay left its crash out
            return
        down = self._down
        self._world.launch([self])
        if down is not None:
            down.undo_with(lambda: None)  # another fault may have ended the new process while it started
            down.remove()
        self._world.count("restart")

    def stop(self) -> None:
        """Stop the program gracefully, then end its process."""
        self._world.run_in(self, _leave(self.node, self._env))
        self.exit()

    def begin_stop(self) -> asyncio.Task[None]:
        """Like ``stop``, but return at once, so that several nodes can stop together.

        The process ends with the returned task, also if that raises. After a kill, the task never ends.
        """
        assert self.process is not None
        task = self._world.loop.create_task(_leave(self.node, self._env), context=self.process.context.copy())
        task.add_done_callback(lambda _: self.exit())
        return task

    def exit(self) -> None:
        """End the process, as if the program had exited."""
        process = self.process
        if process is not None and process.alive:
            process.end()
            self._world.network.process_ended(process, power=False)
            self.machine.disk.close_all()
            self._bury()
            self._world.note("exit", self.name)

    def __repr__(self) -> str:
        return f"SimNode({self.name}{'' if self.alive else ', dead'})"


class _OwnNodes:
    """Gives this machine to the nodes and clients that its program creates without ``env=``."""

    def __init__(self, world: World[Any], process: Process, on_node: Callable[..., None]) -> None:
        self._world = world
        self.suite = world.suite
        self.locals = process.locals
        self.on_node = on_node

    def new_env(self) -> SimEnv:
        owner = OWNER.get()
        assert isinstance(owner, Process)
        return OwnEnv(owner, self._world.network, self._world.suite)


async def _leave(program: Any, env: SimEnv) -> None:
    await program.stop()
    await env.close()
