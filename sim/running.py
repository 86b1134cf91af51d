"""Runs a simulated world: for a time, until a condition holds, or until a coroutine ends."""

from __future__ import annotations

import ast
import asyncio
import inspect
import textwrap
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from mesh.transport.base import SECOND
from sim.base.errors import Deadlock, SimError
from sim.base.plan import Demand, Plan
from sim.idle import Skipper
from sim.loop.loop import SimLoop
from sim.machine.ambient import REPLACEMENTS, Ambient
from sim.machine.machine import Process
from sim.process.scheduler import Scheduler

if TYPE_CHECKING:
    from sim.node import SimNode

T = TypeVar("T")

RUN_WITHIN_S = 3600.0  # how long ``run`` waits,
RUN_STEPS = 20_000  # and longer until so many steps were made: a world that sleeps for years costs nothing
RUN_SKIPPED_NS = 10 * 365 * 86_400 * SECOND  # skipped time counts towards neither, and has this limit
IDLE_LOOKS = 200  # while no code runs, ``run_until`` lets this fraction of its time so far pass between two checks
LOOK_EVERY_NS = (10_000_000, 50_000_000)  # how often ``run_until`` asks its predicate: in the first second, and then


class NodeFailed(SimError):
    """A node raised an unhandled exception, which is the ``__cause__``. The simulation cannot continue."""


class NotReached(SimError, AssertionError):
    """The awaited condition or result was not reached before its deadline."""


class Course:
    """The part of a ``World`` that lets time pass. Between two calls everything stands still.

    Internal: ``waits``, ``stretched``, ``demands``, ``on_step``, ``scheduler``, ``start_hosts``.
    """

    loop: SimLoop
    plan: Plan
    scheduler: Scheduler
    _ambient: Ambient

    def __init__(self) -> None:
        self.waits: list[int] = []  # ns of each ``run_for``, in order, as the story asked for it
        self.stretched: dict[int, int] = {}  # ns of those waits that lasted longer than asked, by number
        self.demands: list[Demand] = []
        self._skipper: Skipper | None = None
        self.on_step: list[Callable[[], None]] = []  # checkers that run after every step
        self._starting: list[SimNode[Any]] = []  # hosts that have not run yet

    def start_hosts(self) -> None:
        """Let new hosts start, before the test uses one. They start together, so that each finds the others."""
        __tracebackhide__ = True
        if self._starting and not self.loop.is_running() and not self.loop.is_closed():
            hosts, self._starting = self._starting, []
            self._drive(None, lambda: all(host.started or not host.alive or host.is_paused for host in hosts))

    @property
    def now(self) -> float:
        """Virtual seconds since the world was created."""
        return self.loop.time()

    def run_for(self, seconds: float) -> None:
        """Advance virtual time by ``seconds``."""
        __tracebackhide__ = True
        self._drive(self.loop.now + self.wait(seconds), None)

    def run_to(self, when: int) -> None:
        """Advance virtual time to ``when``, in nanoseconds. Does nothing if that time has passed."""
        __tracebackhide__ = True
        if when > self.loop.now:
            self._drive(when, None)

    def wait(self, seconds: float) -> int:
        """Record a wait of the scenario, and return its length in nanoseconds. A replay may shorten it."""
        self.waits.append(round(seconds * 1e9))
        return self.plan.waits.get(len(self.waits) - 1, self.waits[-1])

    def run_until(self, predicate: Callable[..., object], within: float = 10.0) -> float:
        """Advance virtual time until ``predicate()`` or ``predicate(world)`` is true. Returns the seconds that passed.

        The predicate is checked every 10 ms, and after a second every 50 ms. Raises ``NotReached`` after ``within``
        seconds. If the predicate has a method ``explain(world)``, the error includes its text. In skipped idle time
        the checks are up to 0.5 % of the wait apart.
        """
        __tracebackhide__ = True
        self.start_hosts()
        began, deadline = self.loop.now, self.loop.now + round(within * 1e9)
        name = _said(predicate)
        demand = Demand(name, began, within)
        self.demands.append(demand)
        takes = [each for each in inspect.signature(predicate).parameters.values() if each.default is each.empty]
        arguments = (self,) if takes and takes[0].kind is not takes[0].VAR_POSITIONAL else ()
        while not predicate(*arguments):
            if self.loop.now >= deadline:
                explain = getattr(predicate, "explain", None)
                demand.held = False
                raise NotReached(f"{name} did not hold within {within:g} s" + (f": {explain(self)}" if explain else ""))
            step = LOOK_EVERY_NS[self.loop.now - began >= SECOND]
            if self._skipper is not None:
                still_ns = self._skipper.still_until() - self.loop.now
                step = max(step, min(still_ns, (self.loop.now - began) // IDLE_LOOKS))
            self._drive(min(deadline, self.loop.now + step), None, goal=deadline)
        demand.held, demand.took = True, (self.loop.now - began) / 1e9
        return demand.took

    def run(self, coroutine: Coroutine[Any, Any, T], within: float | None = None) -> T:
        """Run a coroutine outside of any node, and return its result.

        Raises ``NotReached`` after ``within`` virtual seconds. The default is an hour, or longer if the world is mostly
        idle.
        """
        __tracebackhide__ = True
        self._before(coroutine)
        task = self.loop.create_task(coroutine)
        self._finish(task, within)
        return self._result(task)

    def run_in(self, node: SimNode[Any], coroutine: Coroutine[Any, Any, T], within: float | None = None) -> T:
        """Run a coroutine as part of ``node``'s program, and return its result. A crash raises ``NotReached``."""
        __tracebackhide__ = True
        self._before(coroutine)
        owner = node.owner
        if not owner.alive:
            coroutine.close()
            raise NotReached(f"the program of {node.name} has ended: restart it, or keep its main function running")
        task = owner.event_loop.create_task(coroutine, context=owner.context.copy())
        self._finish(task, within)
        return self._result(task)

    def start(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a coroutine outside of any node, without waiting for it. An exception in it fails the run."""
        return self._start(coroutine, None)

    def start_in(self, node: SimNode[Any], coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Start a coroutine as part of ``node``'s program, without waiting for it. An exception in it fails the run."""
        self._before(coroutine)
        return self._start(coroutine, node.owner)

    def _before(self, coroutine: Coroutine[Any, Any, object]) -> None:
        __tracebackhide__ = True
        try:
            self.start_hosts()
        except BaseException:
            coroutine.close()
            raise

    def _start(self, coroutine: Coroutine[Any, Any, None], process: Process | None) -> asyncio.Task[None]:
        context = None if process is None else process.context
        loop = self.loop if process is None else process.event_loop
        task = loop.create_task(coroutine, context=None if context is None else context.copy())

        def ended(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (wrong := task.exception()) is not None:
                self.loop.failures.append((process, f"in {task.get_name()}", wrong))

        task.add_done_callback(ended, context=context)
        return task

    def _finish(self, task: asyncio.Task[Any], within: float | None) -> None:
        __tracebackhide__ = True
        began, most = self.loop.now, self.loop.steps + RUN_STEPS
        skipped_before = self.loop.skipped

        owner = getattr(task, "owner", None)

        def is_over() -> bool:
            return task.done() or (owner is not None and not owner.alive)

        def is_overdue() -> bool:
            skipped = self.loop.skipped - skipped_before
            simulated_s = (self.loop.now - began - skipped) / SECOND
            return (self.loop.steps > most and simulated_s >= RUN_WITHIN_S) or skipped > RUN_SKIPPED_NS

        self._drive(began + round((RUN_WITHIN_S if within is None else within) * 1e9), is_over)
        if within is None and not is_over():
            try:
                self._drive(None, lambda: is_over() or is_overdue())
            except Deadlock as deadlock:
                deadlock.add_note(_waits_at(task))
                raise
        if not task.done() and owner is not None and not owner.alive:
            raise NotReached(f"{task.get_name()} did not end, because the process {owner.name} has crashed or exited")
        if not task.done():
            task.cancel()
            late = NotReached(f"{task.get_name()} did not end within {(self.loop.now - began) / 1e9:g} s")
            late.add_note(_waits_at(task))
            raise late

    def _result(self, task: asyncio.Task[T]) -> T:
        """Return the result of a task to the test. An error that the test receives is the test's to judge."""
        __tracebackhide__ = True
        if not task.cancelled() and (error := task.exception()) is not None:
            self.loop.tasks.unhandled.excuse(error)
        return task.result()

    def _unhandled(self) -> Iterator[tuple[str, BaseException]]:
        """The errors that did not stop the run and still fail it, each with its description."""
        tasks = self.loop.tasks
        for task, error in tasks.unretrieved():
            tasks.unhandled.add(task.owner, f"{task.get_name()} failed, and nobody looked", error)
        for owner, text, error in tasks.unhandled:
            yield f"{text}: {error!r}" + (f" on {owner.name}" if isinstance(owner, Process) else ""), error

    def _drive(self, until: int | None, done: Callable[[], bool] | None, *, goal: int | None = None) -> bool:
        __tracebackhide__ = True
        drive = self.scheduler.drive if self._skipper is None else partial(self._skipper.drive, goal=goal)
        with self.loop.entered():
            REPLACEMENTS.running = self._ambient
            try:
                reached = drive(until, partial(self._check_step, done) if self.on_step else done)
            finally:
                REPLACEMENTS.running = None
        self._raise_failures()
        return reached

    def _check_step(self, done: Callable[[], bool] | None) -> bool:
        for check in self.on_step:
            check()
        return done is not None and done()

    def _raise_failures(self) -> None:
        __tracebackhide__ = True
        if self.loop.failures:
            owner, text, wrong = self.loop.failures[0]
            if owner is None and isinstance(wrong, AssertionError):
                raise wrong  # an observer of the tester's own saw a law broken
            name = owner.name if isinstance(owner, Process) else "the test"
            said = "" if wrong is None else f": {type(wrong).__name__}: {wrong}"
            notes = "".join(f". {note}" for note in getattr(wrong, "__notes__", ()))
            raise NodeFailed(f"{name} raised {text} at {self.now:.6f} s{said}{notes}") from wrong


def _waits_at(task: asyncio.Task[Any]) -> str:
    """The chain of its awaits."""
    places = []
    awaited: Any = task.get_coro()
    while (frame := getattr(awaited, "cr_frame", None)) is not None:
        places.append(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} in {frame.f_code.co_name}")
        awaited = awaited.cr_await
    return f"it waits at {' > '.join(places)}"


def _said(predicate: Callable[..., object]) -> str:
    """What is demanded, in words: its name, or of a lambda what it says."""
    name = str(getattr(predicate, "name", None) or getattr(predicate, "__name__", repr(predicate)))
    if name != "<lambda>":
        return name.replace("_", " ").strip()
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(predicate)))
    except (OSError, SyntaxError, TypeError):  # no source, or a piece of it that does not stand alone
        return "a condition of the story"
    return next(ast.unparse(each.body) for each in ast.walk(tree) if isinstance(each, ast.Lambda))
