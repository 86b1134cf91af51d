"""Explains the failure of a world: how each program has ended, or where it waits."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from gossamer.mesh.base.escaping import escape
from gossamer.sim.host import Host
from gossamer.sim.node import SimNode
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stacks import describe_stacks


class ProgramState(NamedTuple):
    """A program at the moment of a failure. ``details`` has its last error, and the places where it waits."""

    name: str
    status: str
    details: list[str]


def states_of(programs: Iterable[SimNode[Any]], scheduler: Scheduler) -> list[ProgramState]:
    """Describe each program, those with an error first. Call this before closing the world unwinds the stacks."""
    states = []
    first_names: dict[tuple[str, ...], str] = {}  # by stacks, which replicas often have in common
    for program in sorted(programs, key=lambda program: not _last_error(program)):
        details = []
        if error := _last_error(program):
            details.append(error)
        if program.process is not None and program.process.alive:
            stacks = tuple(describe_stacks(program.process, scheduler))
            if len(stacks) > 1 and stacks in first_names:
                details.append(f"waits at the same places as {first_names[stacks]}")
            else:
                first_names[stacks] = program._label
                details += stacks
        if isinstance(program, Host):
            details += _children_of(program, scheduler)
        states.append(ProgramState(program._label, _status_of(program), details))
    return states


def _children_of(program: Host, scheduler: Scheduler) -> list[str]:
    """Describe the children that have failed last, and those that run. The lines of each are indented."""
    lines = []
    first_names: dict[tuple[str, ...], str] = {}
    for child in (*program._family.failed, *program._family.running):
        status = child.history.last_exit or ("paused" if child.process.stops else "running")
        details = [child.history.last_error] if child.history.last_error else []
        stacks = tuple(describe_stacks(child.process, scheduler)) if child.process.alive else ()
        if stacks and stacks in first_names:
            details.append(f"waits at the same places as {first_names[stacks]}")
        else:
            first_names[stacks] = child.name
            details += stacks
        lines += [f"{child.name} ({child.title}): {status}", *(f"  {detail}" for detail in details)]
    return lines


def _last_error(program: SimNode[Any]) -> str:
    return program._history.last_error if isinstance(program, Host) else ""


def _status_of(program: SimNode[Any]) -> str:
    history = program._history if isinstance(program, Host) else None
    is_alive = program.process is not None and program.process.alive
    status = "not running"
    if is_alive:
        status = "paused" if program.is_paused else "running"
    if history is None or not history.count:
        return status
    if is_alive:
        return f"{status}, started {history.count + 1} times; previous process {history.last_exit}"
    return history.last_exit + (f", started {history.count} times" if history.count > 1 else "")


def format_states(states: Iterable[ProgramState]) -> str:
    """Return the list as text for a terminal."""
    lines = ["programs at the failure:"]
    for state in states:
        lines.append(f"  {state.name}: {state.status}")
        lines += [f"    {detail}" for detail in state.details]
    return "\n".join(map(escape, lines))
