"""Faults of a simulated node: pauses, wrong clocks, and a slow, full or damaged disk."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from sim.base.faults import Fault, Latest
from sim.base.seed import chance, exponential
from sim.machine.machine import Machine, Process

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World


class NodeFaults:
    """The faults of one machine and its program. Each method begins one, and returns it: ``remove`` ends it."""

    def __init__(self, world: World[Any], machine: Machine) -> None:
        self._world = world
        self.machine = machine
        self.name = machine.name
        loop, clock = world.loop, machine.clock
        self._skews = Latest(lambda offset: setattr(clock, "offset", offset), 0)
        self._drifts = Latest(lambda ppm: clock.drift(ppm, loop.now), 0)
        self._slowness = Latest(lambda delay: setattr(machine, "slowness", delay), lambda rng: 0)
        self._steps = Latest(machine.work_at, None)
        self._refusals = Latest(lambda refusal: setattr(machine.disk, "refusal", refusal), lambda: None)

    @property
    def process(self) -> Process | None:
        """The current process, or the last one."""
        return self.machine.process

    def pause(self, seconds: float | None = None) -> Fault:
        """Freeze the program, like SIGSTOP, for the given time or until the fault is removed. Then everything that
        became due runs."""
        process = self.process
        if process is None or not process.alive:
            raise ValueError(f"{self.name} does not run")
        world = self._world
        fault = world.fault("pause", self.name if seconds is None else f"{self.name} for {seconds:g} s")
        if fault.muted:
            return fault
        before = process.missed
        fault.gauge = lambda: process.missed + len(process.held or ()) - before
        process.pause()

        def resume() -> None:
            world.note("resume", self.name)
            process.resume()

        fault.undo_with(resume)
        world.note("pause" if seconds is None else f"pause {seconds:g}", self.name)
        if seconds is not None:
            world.loop.at(world.loop.now + round(seconds * 1e9), fault.remove, world.source)
        return fault

    def stutter(self, stall: float, every: float) -> Fault:
        """Freeze the program for ``stall`` seconds, every ``every`` seconds."""
        process, world = self.process, self._world
        if process is None or not process.alive:
            raise ValueError(f"{self.name} does not run")
        if not 0.0 < stall < every:
            raise ValueError(f"a program stands still for a part of the time, got {stall} of {every} s")
        fault = world.fault("stutter", f"{self.name} for {stall:g} of {every:g} s")
        if fault.muted:
            return fault
        before = process.missed
        fault.gauge = lambda: process.missed + len(process.held or ()) - before
        stalled = False

        def stop() -> None:
            nonlocal stalled
            if fault.active and process.alive:
                stalled = True
                process.pause()
                world.loop.at(world.loop.now + round(stall * 1e9), go_on, world.source)
                world.loop.at(world.loop.now + round(every * 1e9), stop, world.source)

        def go_on() -> None:
            nonlocal stalled
            if stalled:
                stalled = False
                process.resume()

        fault.undo_with(go_on)
        world.note(f"stutter {stall:g} {every:g}", self.name)
        stop()
        return fault

    def busy(self, mean: float = 0.001) -> Fault:
        """Make each step of the program take a random time, with the given mean in seconds.

        Without this, steps take no time, so no message arrives between two steps of a task unless it sleeps.
        """
        if mean <= 0.0:
            raise ValueError(f"a step takes some time, got {mean} s")
        fault = self._world.fault("busy", f"{self.name}, {mean * 1e3:g} ms a step")
        if fault.muted:
            return fault
        rng = self.machine.seed.stream(f"busy/{fault.key}")

        def step() -> int:
            fault.fire()
            return exponential(rng, round(mean * 1e9))

        self._steps.begin(fault, step)
        self._world.note(f"busy {mean:g}", self.name)
        return fault

    def skew(self, seconds: float) -> Fault:
        """Shift the wall clock by the given seconds, which may be negative. ``remove`` corrects it."""
        return self._clock_fault("skew", f"{self.name} by {seconds:g} s", self._skews, round(seconds * 1e9))

    def strobe(self, seconds: float, every: float = 0.1) -> Fault:
        """Make the wall clock jump back and forth between the right time and a shifted one, at a fixed interval."""
        if every <= 0.0:
            raise ValueError(f"a clock jumps after a time, got {every} s")
        fault = self._clock_fault("strobe", f"{self.name} by {seconds:g} s", self._skews, round(seconds * 1e9))
        if fault.muted:
            return fault
        world, off = self._world, [round(seconds * 1e9), 0]

        def jump() -> None:
            if fault.active:
                off.reverse()
                self._skews.change(fault, off[0])
                world.loop.at(world.loop.now + round(every * 1e9), jump, world.source)

        world.loop.at(world.loop.now + round(every * 1e9), jump, world.source)
        return fault

    def drift(self, parts_per_million: int) -> Fault:
        """Make the wall clock run fast or slow."""
        return self._clock_fault("drift", f"{self.name} by {parts_per_million} ppm", self._drifts, parts_per_million)

    def _clock_fault(self, kind: str, text: str, setting: Latest, value: int) -> Fault:
        clock = self.machine.clock
        fault = self._world.fault(kind, text)
        if fault.muted:
            return fault
        before = clock.reads_wrong
        fault.gauge = lambda: clock.reads_wrong - before
        setting.begin(fault, value)
        self._world.note(f"{kind} {text}", self.name)
        if clock.offset == 0 and clock.drift_ppm == 0:
            fault.asked = False  # it was set right: nothing to demand
        return fault

    def slow_disk(self, mean: float) -> Fault:
        """Delay disk operations and other offloaded work by a random time, with the given mean in seconds."""
        fault = self._world.fault("slow_disk", f"{self.name} by {mean:g} s")
        if fault.muted:
            return fault

        def delay(rng: Any) -> int:
            fault.fire()
            return exponential(rng, round(mean * 1e9))

        self._slowness.begin(fault, delay)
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

        self._refusals.begin(fault, refusal)
        return fault

    def lying_disk(self) -> Fault:
        """Make the disk acknowledge commits that are only cached. The next power cut loses them."""
        disk = self.machine.disk
        fault = self._world.fault("lying_disk", self.name)
        if fault.muted:
            return fault
        self._world.lost_disk(cast("SimNode[Any]", self), "lying")
        disk.lying, disk.on_lie = True, fault.fire
        fault.undo_with(lambda: setattr(disk, "lying", False))
        return fault

    def rot(self, records: int = 1, spare: Callable[[str, bytes], bool] = lambda table, key: False) -> int:
        """Corrupt up to ``records`` records on disk, so that their checksums fail, and return their number.

        Records for which ``spare(table, key)`` is true are not touched.
        """
        fault = self._world.fault("rot", self.name)
        fault.asked = False  # how many there were to break is the answer
        if fault.muted:
            return 0
        broken = self.machine.disk.rot(records, spare)
        fault.gauge = lambda: broken
        fault.remove()
        if broken:
            self._world.lost_disk(cast("SimNode[Any]", self), "rotted")
        self._world.count("disk.rot", broken)
        self._world.note(f"rot {broken}", self.name)
        return broken
