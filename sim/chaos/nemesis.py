"""Carries out the planned faults of a run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from heapq import heappop, heappush
from typing import TYPE_CHECKING

from mesh.transport.base import SECOND, StorageFault
from sim.base import shapes
from sim.base.plan import Planned
from sim.chaos.awaits import Trap, Traps, Visit
from sim.chaos.crash_points import arm
from sim.chaos.draws import AIM_WITHIN_NS, CLASSES, MAY_MISS, OF_CONNECTIONS, is_about
from sim.host import Host

if TYPE_CHECKING:
    from sim.base.faults import Fault
    from sim.machine.stream import Flow
    from sim.node import SimNode
    from sim.world import World

RETRY_NS = SECOND  # a node whose start failed is started again
AGAIN_NS = SECOND // 4  # a fault that could not begin, or has not bitten when its time is over, is looked at again
GRACE_NS = 15 * SECOND  # and so much longer than the faults' time at most
QUIET_NS = 2 * SECOND  # after a long pause no aimed fault strikes, so that a late write can do its damage
OVERTIME_NS = QUIET_NS + 4 * SECOND  # after the first long pause, for the aimed faults that it has kept from their turn
WITNESS_NS = 2 * SECOND  # after a restart no aimed crash ends another machine, which may be about to see the damage
LONG_PAUSE_S = 5.0  # of the aimed pauses beyond this, one lasts at a time: the others must be able to take over


class Nemesis:
    """Injects the faults of a plan.

    A fault that was drawn from the seed waits until its node runs, and lasts until it has had an effect. If it never
    has one, it is only counted. Faults from a replay or a test happen exactly as planned.
    """

    def __init__(self, world: World, plan: Sequence[Planned]) -> None:
        self._world = world
        self.plan = list(plan)
        self._drawn = {each.name for each in world.planned}
        self._faults: list[Fault] = []
        self._lives: dict[str, Callable[[], bool]] = {}  # whether the program that a fault holds up still runs
        self._pending: list[tuple[int, int, Callable[[], None]]] = []  # a heap of (ns of the world, number, act)
        self._recovering: dict[SimNode, int] = {}  # the end of ``WITNESS_NS`` for each
        self._failing_disks: dict[SimNode, list[Fault]] = {}
        self._number = 0
        self._began = 0
        self._traps = Traps(world.seed, world.loop.now)
        self._connection_traps = Traps(world.seed, world.loop.now)
        self._overtime = 0  # the end of ``OVERTIME_NS``
        self._aimed_pauses: dict[Fault, float] = {}  # with their seconds
        # A host may use no disk, clock or datagram. Waiting for those faults to bite would only prolong each run.
        self._is_patient = not any(isinstance(node, Host) for node in world.nodes)

    def _at(self, when: int, act: Callable[[], None]) -> None:
        self._number += 1
        heappush(self._pending, (when, self._number, act))

    def run(self, seconds: float) -> None:
        """Advance virtual time and inject the planned faults.

        This takes longer if a drawn fault has had no effect yet, or a pause at an ``await`` is not over.
        """
        if self._world.loop.is_running():
            raise RuntimeError("a Nemesis lets time pass: make the scenario a plain `def`, and use world.start(…)")
        world = self._world
        world.start_hosts()
        began = self._began = world.loop.now
        until = began + world.wait(seconds)
        number = len(world.waits) - 1
        for each in self.plan:
            if each.is_aimed:
                self._aim(each)
            else:
                self._at(began + each.begin, partial(self._begin, each, began + each.begin))
        try:
            self._run_to(until)
            while self._is_unfinished(until):
                world.stretched[number] = world.loop.now + AGAIN_NS - began  # also if the run fails meanwhile
                self._run_to(world.loop.now + AGAIN_NS)
                world.stretched[number] = world.loop.now - began
        finally:
            world.loop.on_wait = world.loop.on_send = world.loop.on_call = None

    def _is_unfinished(self, until: int) -> bool:
        now = self._world.loop.now
        if now < max(self._paused_until(), self._overtime) or self._is_quiet():
            return True
        return now < until + GRACE_NS and bool(self._waits())

    def _is_quiet(self) -> bool:
        """Whether a long pause has just ended."""
        ends = (fault.ended for fault, seconds in self._aimed_pauses.items() if seconds > LONG_PAUSE_S)
        return any(end is not None and self._world.loop.now < end + QUIET_NS for end in ends)

    def _run_to(self, until: int) -> None:
        world = self._world
        while True:
            is_due = bool(self._pending) and self._pending[0][0] <= until
            stop = self._pending[0][0] if is_due else until
            if world.loop.on_wait is not None and stop > world.loop.now + AGAIN_NS:
                world.run_to(world.loop.now + AGAIN_NS)  # an aimed crash may add its restart meanwhile
                continue
            world.run_to(stop)
            if not is_due:
                return
            _, _, act = heappop(self._pending)
            act()

    def _paused_until(self, longer_than: float = 0.0) -> int:
        """When the aimed pauses end that hold up a program now, or 0 without any."""
        ends = (
            fault.began + round(seconds * 1e9)
            for fault, seconds in self._aimed_pauses.items()
            if seconds > longer_than and fault.active and self._lives[fault.key]()
        )
        return max(ends, default=0)

    def _waits(self) -> list[str]:
        """The drawn faults that have not begun or not bitten, and are worth waiting for."""
        if not self._is_patient:
            return []
        begun = {each.key: each for each in self._world.faults}
        due = [each for each in self.plan if each.name in self._drawn and each.kind not in MAY_MISS]
        idle = [each for each in due if each.name not in begun or not begun[each.name].fired]
        return [each.name for each in idle if not each.is_aimed and not self._is_excused(each)]

    def _is_excused(self, planned: Planned) -> bool:
        """Whether it can bite no more: a node it needs is dead for good, or a program it held up ended first."""
        dead = [each for each in self.plan if each.kind == "death" and each.parameters[0] in self._world.dead]
        return any(is_about(planned, each) for each in dead) or not self._lives.get(planned.name, lambda: True)()

    def end(self) -> None:
        """Remove all faults, and restart the nodes that are down, except those that died permanently.

        Drawn faults that had no effect are counted in ``world.stats``.
        """
        fired = {fault.key for fault in self._world.faults if fault.fired}
        self._world.count("drawn in vain", len({each.name for each in self.plan} & self._drawn - fired))
        for fault in self._faults:
            fault.remove()
        self._pending.clear()
        for node in self._world.nodes:
            if self._is_down(node):
                node.restart()

    def _is_down(self, node: SimNode) -> bool:
        """Whether it is to be started again. A program that has finished by itself is not."""
        has_finished = isinstance(node, Host) and node.exit_code is not None
        return not node.alive and not has_finished and node.name not in self._world.dead

    def _restart(self, node: SimNode) -> None:
        if not self._is_down(node):
            return
        if isinstance(node, Host) and any(fault.active for fault in self._failing_disks.get(node, ())):
            # No program can be expected to start then, and the error would end its ``main``.
            self._at(self._world.loop.now + RETRY_NS, lambda: self._restart(node))
            return
        try:
            node.restart()
        except StorageFault:  # its disk is one of the faults: again, when somebody has looked after it
            self._at(self._world.loop.now + RETRY_NS, lambda: self._restart(node))

    def _begin(self, planned: Planned, due: int) -> None:
        """``due``: when it was to begin; it may be a little later, since a restart takes its time."""
        world, is_drawn = self._world, planned.name in self._drawn
        node = world.named(planned.parameters[0]) if planned.kind in _OF_A_NODE else None
        if node is not None and not _can_begin(planned.kind, node):
            if is_drawn and node.name not in world.dead:
                again = world.loop.now + AGAIN_NS
                self._at(again, lambda: self._begin(planned, again))
            return
        if is_drawn:
            self._record(replace(planned, begin=due - self._began))
        with world.naming(planned.name):
            fault = self._of_a_node(planned, node, due) if node is not None else self._of_the_network(planned)
        if fault is None:
            return
        fault.asked = False
        self._faults.append(fault)
        if node is not None and planned.kind in _HOLDS_UP:
            process = node.process
            self._lives[planned.name] = lambda: process is not None and process.alive
        over = due + planned.length
        self._at(over, lambda: self._over(planned, fault, over))

    def _aim(self, planned: Planned) -> None:
        """Let it wait for its place. The record then has that place and time, or no length if it never strikes."""
        if not planned.length:
            return
        world = self._world
        name, mark, wanted, seconds = planned.parameters
        node = world.named(name)
        is_of_connection = planned.kind in OF_CONNECTIONS
        act = self._break_at if is_of_connection else self._pause_at if planned.kind == "pause" else self._crash_at

        def strike(visit: Visit) -> bool:
            if self._is_quiet() or not act(planned, node, seconds, visit):
                return False
            begin = world.loop.now - self._began
            parameters = (name, mark, visit.place, seconds)
            self._record(replace(planned, begin=begin, length=AIM_WITHIN_NS, parameters=parameters))
            return True

        self._record(replace(planned, length=0))
        begin = self._began + planned.begin
        traps = self._connection_traps if is_of_connection else self._traps
        traps.add(name, Trap(begin, begin + planned.length, wanted, strike))
        world.loop.on_wait = self._traps.on_wait
        world.loop.on_call = self._traps.on_call
        world.loop.on_send = self._on_send

    def _on_send(self, flow: Flow) -> None:
        self._connection_traps.on_connection(flow)
        self._traps.on_send(flow)

    def _break_at(self, planned: Planned, node: SimNode, seconds: float, visit: Visit) -> bool:
        """Reset or stall the connection on which the app has just sent."""
        world, flow = self._world, visit.flow
        assert flow is not None
        if flow.stall is not None or flow.halted or not flow.near.is_established or planned.name in world.plan.left_out:
            return False
        with world.naming(planned.name):
            fault = world.fault(planned.kind, flow.path.name + (f" for {seconds:g} s" if seconds else ""))
        fault.text += f" {visit}"
        fault.source_line = visit.source_line
        fault.asked = False
        self._faults.append(fault)
        world.note(f"{fault.key} {flow.label}")
        if planned.kind == "stall":
            flow.hold_back(fault)
        else:
            fault.fire()
            flow.near.reset()
        world.loop.at(world.loop.now + round(seconds * 1e9), fault.remove, world.source)
        return True

    def _pause_at(self, planned: Planned, node: SimNode, seconds: float, visit: Visit) -> bool:
        process = node.process
        if process is None or not node.answers or not visit.may_pause:
            return False
        if seconds > LONG_PAUSE_S and self._paused_until(LONG_PAUSE_S):
            return False
        with self._world.naming(planned.name):
            fault = node.pause(seconds)
        fault.text += f" {visit}"
        fault.source_line = visit.source_line
        fault.asked = False
        self._faults.append(fault)
        self._aimed_pauses[fault] = seconds
        self._lives[fault.key] = lambda: process.alive
        if seconds > LONG_PAUSE_S and not self._overtime:
            self._overtime = fault.began + round(seconds * 1e9) + OVERTIME_NS
            self._traps.extend(fault.began, self._overtime)
        return True

    def _crash_at(self, planned: Planned, node: SimNode, seconds: float, visit: Visit) -> bool:
        world, process = self._world, node.process
        is_recovering = visit.is_call and isinstance(node, Host)  # a program may also crash while it starts
        if process is None or not (node.answers or is_recovering) or planned.name in world.plan.left_out:
            return False

        if any(other is not node and world.loop.now < until for other, until in self._recovering.items()):
            return False
        if planned.kind == "crash" and planned.name in self._drawn and self._has_nothing_to_lose(node):
            return False
        down_ns = max(AGAIN_NS, round(seconds * 1e9))
        self._recovering[node] = world.loop.now + down_ns + WITNESS_NS
        place, source_line = str(visit), visit.source_line

        def crash() -> None:
            if process.alive:
                with world.naming(planned.name):
                    fault = node.kill() if planned.kind == "kill" else node.crash()
                fault.text += f" {place}"
                fault.source_line = source_line
                self._at(world.loop.now + down_ns, lambda: self._restart(node))

        if visit.is_answer:
            world.loop.at(world.loop.now + 1, crash, world.source)  # the answer leaves first
        else:
            process.pause()  # it makes no further step, and ends as soon as none of its code is on the stack
            world.loop.soon(crash)
        return True

    def _has_nothing_to_lose(self, node: SimNode) -> bool:
        """Whether only other hosts have written files. A power cut here would use up the time of one there."""
        writers = [host for host in self._world.nodes if host.machine.files and host.machine.files.cache.is_used]
        return bool(writers) and node not in writers and not node.machine.disk.commits

    def _over(self, planned: Planned, fault: Fault, due: int) -> None:
        """Its time is over: it ends now, or when it has bitten."""
        if not fault.muted and planned.name in self._waits():
            again = self._world.loop.now + AGAIN_NS
            self._at(again, lambda: self._over(planned, fault, again))
            begun = next(each for each in self._world.planned if each.name == planned.name)
            self._record(replace(begun, length=again - self._began - begun.begin))
            return
        fault.remove()

    def _record(self, planned: Planned) -> None:
        """What really happened, so that a replay does exactly that."""
        self._world.planned[:] = [planned if each.name == planned.name else each for each in self._world.planned]

    def _of_the_network(self, planned: Planned) -> Fault:
        world, values = self._world, planned.parameters
        match planned.kind:
            case "partition":
                return world.partition(shapes.planned(values))
            case "one_way":
                return world.one_way(*values)
            case "flapping":
                return world.flapping(*values[:2], down=values[2], up=values[3])
            case "clog":
                return world.clog(*values)
            case "reset":
                return world.reset_connections(*values)
            case "stall":
                return self._stall_one(*values)
            case "swizzle":
                return world.swizzle(planned.length / 1e9)
            case "loss":
                return world.loss(values[0], burst=values[1] if len(values) > 1 else 0.0)
            case "duplicates":
                return world.duplicates(*values)
            case "latency":
                return world.latency(values[0], tail=values[1])
            case "bandwidth":
                return world.bandwidth(values[0], queue_bytes=values[1] if len(values) > 1 else None)
            case _:
                raise ValueError(f"there is no fault called {planned.kind}")

    def _stall_one(self, sender: str, receiver: str) -> Fault:
        """Hold back what one of the open connections sends, if there is any."""
        world = self._world
        fault = world.fault("stall", f"{sender}>{receiver}")
        flows = [conduit.flow for conduit in world.connections(sender, receiver) if conduit.flow.stall is None]
        if flows and not fault.muted:
            flow = world.seed.stream(f"stall/{fault.key}").choice(flows)
            world.note(f"{fault.key} {flow.label}")
            flow.hold_back(fault)
        return fault

    def _of_a_node(self, planned: Planned, node: SimNode, due: int) -> Fault | None:
        """``None``: it is over as soon as it has begun, but for a restart."""
        world, values = self._world, planned.parameters
        match planned.kind:
            case "crash" | "wipe" | "kill":
                node.kill() if planned.kind == "kill" else node.crash("wiped" if planned.kind == "wipe" else "drawn")
                self._at(due + planned.length, lambda: self._restart(node))
                return None
            case "death":
                if not node.crash().muted:
                    world.lost_disk(node, "dead")
                return None
            case "rot":
                node.rot(1)
                return None
            case "point":
                self._at(due + planned.length, lambda: self._restart(node))
                return arm(world, node, values[1])
            case "pause":
                return node.pause()
            case "stutter":
                return node.stutter(values[1], values[2])
            case "busy":
                return node.busy(values[1])
            case "skew":
                return node.skew(values[1])
            case "strobe":
                return node.strobe(values[1], values[2])
            case "drift":
                return node.drift(values[1])
            case "slow_disk":
                return node.slow_disk(values[1])
            case _:
                fault = node.failing_disk(values[1])
                self._failing_disks.setdefault(node, []).append(fault)
                return fault


_OF_A_NODE = frozenset(CLASSES) - {
    "partition", "one_way", "flapping", "clog", "swizzle", "loss", "duplicates", "latency",
    "bandwidth", *OF_CONNECTIONS,
}  # fmt: skip


_HOLDS_UP = frozenset({"point", "pause", "stutter"})


def _can_begin(kind: str, node: SimNode) -> bool:
    """What ends a program, or holds it up, needs one."""
    if kind in ("crash", "wipe", "kill", "death"):
        return node.alive
    if kind == "point":
        return node.is_member and hasattr(node.node, "_runtime")
    return kind not in _HOLDS_UP or node.answers
