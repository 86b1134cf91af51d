"""Runs a simulated world: for a time, until a condition holds, or until a coroutine ends."""

import ast
import asyncio
import inspect
import sys
import textwrap
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from gossamer.crdt.typed.hints import signature_of
from gossamer.sim.base.errors import Deadlock, SimError
from gossamer.sim.base.interrupts import interruptible
from gossamer.sim.base.plan import Demand, Plan
from gossamer.sim.idle import IdleSkipper
from gossamer.sim.loop.loop import SimLoop
from gossamer.sim.machine.ambient import REPLACEMENTS, Ambient
from gossamer.sim.machine.machine import Process
from gossamer.sim.node import SimNode
from gossamer.sim.process.file_guard import FileGuard
from gossamer.sim.process.real_sockets import IN_NATIVE_CODE, RealSockets
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.streams import ReplacedStreams
from gossamer.transport.base import SECOND
from gossamer.transport.tasks import awaiting_frames

# By default ``run`` gives up only after both this time and this many steps, since a long sleep costs nothing.
RUN_WITHIN_S = 3600.0
RUN_STEPS = 20_000
# Skipped idle time does not count towards ``RUN_WITHIN_S``. ``run`` also gives up once it has skipped this much.
RUN_SKIPPED_NS = 10 * 365 * 86_400 * SECOND
FIRST_POLL_NS = 10_000_000  # between two checks of ``run_until``, in its first second
LATER_POLL_NS = 50_000_000
IDLE_POLLS = 200  # while no code runs, the interval may grow to the time waited so far divided by this
COSTLY_POLLS = 20  # the same for a predicate that starts a real process, up to a second


class NodeFailed(SimError):
    """A node raised an unhandled exception, which is the ``__cause__``. The simulation cannot continue."""


class NotReached(SimError, AssertionError):
    """The awaited condition or result was not reached before its deadline."""


class TimeControl:
    """The part of a ``World`` that lets time pass. Between two calls everything stands still.

    Internal: ``waits``, ``stretched``, ``demands``, ``on_step``, ``scheduler``, ``start_hosts``.
    """

    loop: SimLoop
    plan: Plan
    scheduler: Scheduler
    _ambient: Ambient

    def __init__(self) -> None:
        self.waits: list[int] = []  # ns of each ``run_for``, in order, as the scenario asked for it
        self.stretched: dict[int, int] = {}  # ns of those waits that lasted longer than asked, by number
        self.demands: list[Demand] = []  # the conditions that were waited for
        self._skipper: IdleSkipper | None = None  # None unless idle time is skipped
        self.on_step: list[Callable[[], None]] = []  # checkers that run after every step
        self._starting: list[SimNode[Any]] = []  # hosts that have not run yet
        self._streams = ReplacedStreams()
        self._costly_queries = 0  # the test's queries for which a server has started a process

    @cached_property
    def _real_sockets(self) -> RealSockets:
        return RealSockets(self.scheduler)

    @cached_property
    def _file_guard(self) -> FileGuard:
        return FileGuard(self._real_sockets.shared_paths)

    @contextmanager
    def guarded(self) -> Iterator[None]:
        """Keep compiled code from real servers and files, as while time passes."""
        with self._real_sockets, self._file_guard:
            yield

    def start_hosts(self) -> None:
        """Let new hosts start, before the test uses one. They start together, so that each finds the others."""
        __tracebackhide__ = True
        if self._starting and not self.loop.is_running() and not self.loop.is_closed():
            hosts = self._starting
            self._starting = []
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
        the checks are up to 0.5 % of the wait apart. Those that query a ``Postgres`` are 5 % apart, and at most 1 s.
        """
        __tracebackhide__ = True
        self.start_hosts()
        began = self.loop.now
        deadline = began + round(within * 1e9)
        name = _describe_predicate(predicate)
        demand = Demand(name, began, within)
        self.demands.append(demand)
        arguments = (self,) if _takes_world(predicate) else ()
        queries_before = self._costly_queries
        while not predicate(*arguments):
            if self.loop.now >= deadline:
                explain = getattr(predicate, "explain", None)
                demand.held = False
                raise NotReached(f"{name} did not hold within {within:g} s" + (f": {explain(self)}" if explain else ""))
            step = FIRST_POLL_NS if self.loop.now - began < SECOND else LATER_POLL_NS
            if self._costly_queries > queries_before:
                step = max(step, min(SECOND, (self.loop.now - began) // COSTLY_POLLS))
            if self._skipper is not None:
                still_ns = self._skipper.still_until() - self.loop.now
                step = max(step, min(still_ns, (self.loop.now - began) // IDLE_POLLS))
            self._drive(min(deadline, self.loop.now + step), None, goal=deadline)
        demand.held = True
        demand.took = (self.loop.now - began) / 1e9
        return demand.took

    def run[T](self, coroutine: Coroutine[Any, Any, T], within: float | None = None) -> T:
        """Run a coroutine outside of any node, and return its result.

        Raises ``NotReached`` after ``within`` virtual seconds. The default is an hour, or longer if the world is mostly
        idle.
        """
        __tracebackhide__ = True
        self._start_hosts_for(coroutine)
        task = self.loop.create_task(coroutine)
        self._finish(task, within)
        return self._result(task)

    def run_in[T](self, node: SimNode[Any], coroutine: Coroutine[Any, Any, T], within: float | None = None) -> T:
        """Run a coroutine as part of ``node``'s program, and return its result. A crash raises ``NotReached``."""
        __tracebackhide__ = True
        self._start_hosts_for(coroutine)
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
        self._start_hosts_for(coroutine)
        return self._start(coroutine, node.owner)

    def _start_hosts_for(self, coroutine: Coroutine[Any, Any, object]) -> None:
        __tracebackhide__ = True
        try:
            self.start_hosts()
        except BaseException:
            coroutine.close()  # or Python would warn that it was never awaited
            raise

    def _start(self, coroutine: Coroutine[Any, Any, None], process: Process | None) -> asyncio.Task[None]:
        context = None if process is None else process.context
        loop = self.loop if process is None else process.event_loop
        task = loop.create_task(coroutine, context=None if context is None else context.copy())

        def ended(task: asyncio.Task[None]) -> None:
            error = None if task.cancelled() else task.exception()
            if error is not None:
                self.loop.failures.append((process, f"in {task.get_name()}", error))

        task.add_done_callback(ended, context=context)
        return task

    def _finish(self, task: asyncio.Task[Any], within: float | None) -> None:
        """Advance time until ``task`` is done. Raises ``NotReached`` if it is too late, or if its process ends."""
        __tracebackhide__ = True
        began = self.loop.now
        steps_max = self.loop.steps + RUN_STEPS
        skipped_before = self.loop.skipped
        owner = getattr(task, "owner", None)

        def is_over() -> bool:
            return task.done() or (owner is not None and not owner.alive)

        def is_overdue() -> bool:
            skipped = self.loop.skipped - skipped_before
            simulated_s = (self.loop.now - began - skipped) / SECOND
            return (self.loop.steps > steps_max and simulated_s >= RUN_WITHIN_S) or skipped > RUN_SKIPPED_NS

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

    def _result[T](self, task: asyncio.Task[T]) -> T:
        """Return the result of a task, or raise its error. The test may expect that, so it no longer fails the run."""
        __tracebackhide__ = True
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.loop.tasks.unhandled.excuse(error)
        return task.result()

    def _unhandled(self) -> Iterator[tuple[str, BaseException]]:
        """The errors that did not stop the run and still fail it, each with its description."""
        tasks = self.loop.tasks
        tasks.keep_unretrieved()
        for owner, text, error in tasks.unhandled:
            yield f"{text}: {error!r}" + (f" on {owner.name}" if isinstance(owner, Process) else ""), error

    def _drive(self, until: int | None, done: Callable[[], bool] | None, *, goal: int | None = None) -> bool:
        __tracebackhide__ = True
        drive = self.scheduler.drive if self._skipper is None else partial(self._skipper.drive, goal=goal)
        stdout = sys.stdout
        stderr = sys.stderr
        is_still = self._is_still_until(until)
        sockets = nullcontext() if is_still else self._real_sockets
        files = nullcontext() if is_still else self._file_guard
        # The sockets come first, since they gain the privileges for both.
        with interruptible(self.loop.failures), self.loop.entered(), sockets, files:
            REPLACEMENTS.running = self._ambient
            try:
                reached = drive(until, partial(self._check_step, done) if self.on_step else done)
            finally:
                REPLACEMENTS.running = None
                self._streams.compare(stdout=stdout, stderr=stderr)
        self._raise_failures()
        return reached

    def _is_still_until(self, until: int | None) -> bool:
        """Whether certainly no code runs until then, as between most checks of ``run_until``."""
        if until is None or self._skipper is not None or self.loop.has_ready:
            return False
        due = self.loop.calendar.earliest()
        return due is None or due > until

    def _check_step(self, done: Callable[[], bool] | None) -> bool:
        for check in self.on_step:
            check()
        return done is not None and done()

    def _raise_failures(self) -> None:
        __tracebackhide__ = True
        if self.loop.failures:
            owner, text, error = self.loop.failures[0]
            if owner is None and isinstance(error, AssertionError):
                raise error  # an assertion of the test or of a checker is no failure of a node
            unnamed = "a program" if text == IN_NATIVE_CODE else "the test"
            name = owner.name if isinstance(owner, Process) else unnamed
            details = "" if error is None else f": {type(error).__name__}: {error}"
            notes = "".join(f". {note}" for note in getattr(error, "__notes__", ()))
            raise NodeFailed(f"{name} raised {text} at {self.now:.6f} s{details}{notes}") from error


def _waits_at(task: asyncio.Task[Any]) -> str:
    """Describe the chain of awaits in which ``task`` is suspended."""
    places = []
    for frame in awaiting_frames(task):
        places.append(f"{Path(frame.f_code.co_filename).name}:{frame.f_lineno} in {frame.f_code.co_name}")
    return f"it waits at {' > '.join(places)}"


def _takes_world(predicate: Callable[..., object]) -> bool:
    """Whether ``predicate`` has a required parameter."""
    for parameter in signature_of(predicate).parameters.values():
        if parameter.default is parameter.empty:
            return parameter.kind is not parameter.VAR_POSITIONAL
    return False


def _describe_predicate(predicate: Callable[..., object]) -> str:
    """Return the name of ``predicate`` in words, or its source if it is a lambda."""
    name = str(getattr(predicate, "name", None) or getattr(predicate, "__name__", repr(predicate)))
    if name != "<lambda>":
        return name.replace("_", " ").strip()
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(predicate)))
    except OSError, SyntaxError, TypeError:  # no source, or a piece of it that does not stand alone
        return "an unnamed condition"
    return next(ast.unparse(node.body) for node in ast.walk(tree) if isinstance(node, ast.Lambda))
