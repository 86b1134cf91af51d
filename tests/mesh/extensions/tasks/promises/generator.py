"""Draws cases. A seed and Hypothesis use the same code; in each choice the first option is the simplest."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from itertools import count
from random import Random
from typing import Any, TypeVar

from tests.mesh.extensions.tasks.promises import values
from tests.mesh.extensions.tasks.promises.case import (
    DAY,
    HOUR,
    Cancel,
    Case,
    CrashLoop,
    Cut,
    Fault,
    Freeze,
    FullDisk,
    Job,
    Kill,
    Pause,
    PowerCut,
    Restore,
    Resubmit,
    Stop,
    WrongClock,
)
from tests.mesh.extensions.tasks.promises.program import (
    Answer,
    Ask,
    Child,
    Data,
    Emit,
    Glitch,
    Loop,
    Once,
    Operation,
    Options,
    Parallel,
    Program,
    Progress,
    Sleep,
    Step,
    Try,
    Within,
    walk,
)

T = TypeVar("T")


class Programs:
    """``below(n)`` chooses a number from 0 to n - 1.

    ``simple``: one operation after the other, with plain values, no uncaught error and no late or unfit answer.
    ``plain``: for a plain ``def`` on a real node, so without asyncio and without long waits.
    """

    def __init__(self, below: Callable[[int], int], *, simple: bool = False, plain: bool = False) -> None:
        self.below, self.simple, self.plain = below, simple, plain
        self._numbers = count(1)

    def pick(self, *options: T) -> T:
        return options[self.below(len(options))]

    def chance(self, percent: int) -> bool:
        return self.below(100) >= 100 - percent

    def some(self, draw: Callable[[], T], least: int, most: int, percent: int = 55) -> tuple[T, ...]:
        found = [draw() for _ in range(least)]
        while len(found) < most and self.chance(percent):
            found.append(draw())
        return tuple(found)

    def name(self, letter: str) -> str:
        return f"{letter}{next(self._numbers)}"

    def seconds(self, *options: float) -> float:
        return min(self.pick(*options), 2.0) / 10 if self.plain else self.pick(*options)

    def value(self, *also: str) -> str:
        if not self.chance(20):
            return "small"
        return self.pick(*values.PLAIN) if self.simple else self.pick(*values.PLAIN, *values.AWKWARD, *also)

    def program(self) -> Program:
        """Most end with a ``once``, which commits all outcomes before it. Some handle the error of a step, and are
        then replayed in a second attempt."""
        body = self.some(lambda: self.loop(0, self.value()) if self.chance(10) else self.operation(0), 1, 5, 65)
        if not self.simple and not self.plain and self.chance(4):
            failing = Step(self.name("s"), fails=3)
            body = (*body, Try((failing,), handler=self.branch(1), otherwise=self.branch(1)), Glitch())
        return (*body, self.once()) if self.chance(70) else body

    def block(self, depth: int) -> Program:
        return self.some(lambda: self.operation(depth), 1, 3, 40)

    def operation(self, depth: int) -> Operation:
        if depth < 2 and self.chance(40 - 15 * depth):
            if self.simple or self.plain:
                return self.pick(self.attempt, self.attempt, self.loop)(depth)
            return self.pick(self.attempt, self.attempt, self.parallel, self.within, self.loop)(depth)
        if self.chance(20):
            return self.pick(self.emit, self.progress, self.emit if self.simple else Glitch)()
        return self.recorded(0 if self.simple else 5)

    def recorded(self, failing: int) -> Operation:
        """An operation with an outcome. ``failing``: the chance of an error, in percent."""
        return self.pick(self.step, self.step, self.once, self.ask, self.sleep)(failing)

    def step(self, failing: int = 0, kind: type[Step] = Step, nests: bool = True) -> Step:
        name, options = self.name(kind.__name__[0].lower()), dict[str, Any]()
        if self.chance(failing):
            if not self.simple and self.chance(15):
                return kind(name, value=self.pick(*values.REFUSABLE))
            options = {"fails": self.pick(3, 3, 99), "error": self.pick("Declined", "Declined", "Fatal")}
        elif kind is Step and self.chance(10):
            options = {"fails": self.pick(1, 2)}
        if self.chance(10):
            return kind(name, plain=True, **options)
        if kind is Step and nests and not self.simple and self.chance(10):
            options["body"] = self.some(self.inner, 1, 2)
        seconds = self.seconds(0.0, 0.0, 0.05, 0.5, 2.0, 2.0, 7.0, 40.0)
        return kind(name, seconds, self.value("dataclass", "dataclass", "400 KB", "400 KB"), **options)

    def inner(self) -> Operation:
        return self.sleep() if self.chance(25) else self.step(0, self.pick(Step, Once), nests=False)

    def once(self, failing: int = 0) -> Step:
        return self.step(failing, Once)

    def ask(self, failing: int = 0) -> Ask:
        def answer() -> Answer:
            after = self.pick(1.0, 1.0, 0.0, 2.0, 5.0, 12.0, 50.0)
            return Answer(after, self.below(4), fits=self.simple or not self.chance(15))

        timeout = self.seconds(2.0, 2.0, 10.0, 45.0, HOUR) if self.chance(2 * failing) else None
        answers = () if self.simple and timeout else self.some(answer, 0, 3, 65)
        return Ask(self.name("q"), self.pick(*values.ANSWERS), timeout, answers)

    def sleep(self, failing: int = 0) -> Sleep:
        return Sleep(self.name("z"), self.seconds(2.0, 2.0, 0.3, 5.0, 5.0, 20.0, 60.0, HOUR))

    def emit(self) -> Emit:
        burst = not self.simple and not self.plain and self.chance(15)
        return Emit(self.name("e"), self.pick(300, 3500) if burst else self.pick(1, 5), self.chance(50))

    def progress(self) -> Progress:
        return Progress(20_000 if not self.simple and self.chance(15) else 10)

    def branch(self, depth: int) -> Program:
        """One of two exclusive branches: a refund, or a shipment."""
        return (self.once(),) if self.chance(70) else self.some(lambda: self.operation(depth), 0, 2)

    def attempt(self, depth: int) -> Try:
        body = (*self.some(lambda: self.operation(depth + 1), 0, 2, 35), self.recorded(60))
        catch = self.pick("Exception", "Exception", "Exception", "Declined", "Fatal", "TimeoutError")
        if self.simple or any(isinstance(each, Parallel) for each in walk(body)):
            catch = "Exception"
        cleanup = self.some(lambda: self.pick(Step, Once)(self.name("c"), self.seconds(0.0, 12.0)), 0, 2, 35)
        return Try(body, catch, self.branch(depth + 1), self.branch(depth + 1), cleanup)

    def loop(self, depth: int, checkpoint: str | None = None) -> Loop:
        return Loop(self.name("l"), self.block(depth + 1), self.pick(2, 3, 4), checkpoint)

    def parallel(self, depth: int) -> Parallel | Try:
        """Some have a branch that is likely to fail, and then a handler."""
        branches, how = self.some(lambda: self.block(depth + 1), 2, 4, 25), self.pick("gather", "TaskGroup")
        if not self.chance(35):
            return Parallel(self.name("p"), branches, how)
        failing = Parallel(self.name("p"), (*branches[1:], (self.recorded(80),)), how)
        return Try((failing,), handler=self.branch(2), otherwise=self.branch(2))

    def within(self, depth: int) -> Within:
        seconds, body = self.pick(1.0, 2.0, 0.2, 4.0, 30.0), self.some(lambda: self.recorded(5), 1, 2, 25)
        handler, otherwise = self.branch(depth + 1), self.branch(depth + 1)
        return Within(self.name("w"), seconds, body, handler, otherwise, self.pick("wait_for", "timeout"))

    def child(self, meanwhile: Program = ()) -> Operation:
        """One that is neither awaited nor detached is mostly still open when its parent ends."""
        name, detached, awaited = self.name("k"), self.chance(20), not self.chance(25)
        seconds = self.seconds(0.0, 0.0, 0.5, 3.0, 12.0) if awaited or detached else self.seconds(0.0, DAY, DAY)
        delay = self.seconds(0.5, 4.0) if self.chance(15) else None
        child = Child(name, seconds, self.chance(25), delay, detached, awaited, meanwhile)
        if meanwhile or not self.chance(50):
            return child
        if not self.plain and self.chance(30):
            others = self.some(lambda: (Child(self.name("k"), self.seconds(0.0, 2.0, 7.0)),), 1, 3)
            group = Parallel(self.name("p"), ((child,), *others), self.pick("gather", "TaskGroup"))
            return Try((group,), handler=(self.once(),), otherwise=(self.once(),))
        if not self.plain and self.chance(30):
            return Within(self.name("w"), self.pick(1.0, 4.0), (child,), (self.once(),), (self.once(),))
        return Try((child,), handler=(self.once(),), otherwise=(self.once(),))

    def with_children(self, program: Program) -> Program:
        """The same program with children between its operations, or around one of them."""
        found = list[Operation]()
        for each in program:
            if isinstance(each, Sleep | Ask | Try) and self.chance(25):
                found.append(self.child((each,)))
            else:
                found += [self.child(), each] if self.chance(40) else [each]
        return tuple(found)

    def with_options(self, value: Any) -> Any:
        """The same program, or part of it, with options for some steps."""
        if isinstance(value, tuple):
            return tuple(map(self.with_options, value))
        if not isinstance(value, Data):
            return value
        value = replace(value, **{name: self.with_options(each) for name, each in vars(value).items()})
        if type(value) is not Step or not self.chance(60 if value.fails else 20):
            return value
        can_expire = not (self.plain or value.plain or value.body) and self.chance(40)
        timeout, backoff = self.pick(1.0, 10.0) if can_expire else None, self.seconds(1.0, 0.0, 3.0)
        return replace(value, options=Options(self.pick(None, 0, 1, 4), timeout, backoff, self.chance(20)))

    def extended(self, program: Program) -> Program:
        return self.with_options(self.with_children(program))


class Cases(Programs):
    """Draws programs, and all that surrounds them."""

    def case(self) -> Case:
        nodes = 10 if self.chance(5) else self.pick(3, 3, 3, 3, 1, 2, 2, 5, 5, 5)
        case = Case(
            jobs=self.some(self.job, 3, 6) if nodes == 10 else self.some(self.job, 1, 5, 45),
            nodes=nodes,
            faults=self.some(lambda: self.fault(nodes), 1, 5) if self.chance(90) else (),
            keep=self.pick(30 * DAY, HOUR, 60.0),
            max_concurrency=self.pick(None, None, 1, 2),
            seed=self.below(1000),
        )
        if not self.simple and self.chance(50):
            case = replace(case, jobs=tuple(replace(each, program=self.extended(each.program)) for each in case.jobs))
        case = replace(case, faults=tuple(self.with_kill_at_heal(each, nodes) for each in case.faults))
        return self.with_cancel_in_outage(case) if not self.simple and self.chance(30) else case

    def with_cancel_in_outage(self, case: Case) -> Case:
        """The first task has a slow clean-up around all of it, and its cancel comes at about the time of a fault."""
        job, fault = case.jobs[0], self.fault(case.nodes)
        if any(isinstance(each, Loop) and each.checkpoint for each in job.program):
            return case
        cleanup = (Step(self.name("c"), self.pick(0.5, 12.0), fails=self.pick(0, 2)), Once(self.name("c")))
        cancel = Cancel(fault.mark, self.pick(0.0, 0.002, 0.3, 1.0, 4.0), self.below(4))
        job = replace(job, program=(Try(job.program, "Fatal", cleanup=cleanup),), actions=(cancel,), retry=False)
        return replace(case, jobs=(job, *case.jobs[1:]), faults=(fault, *case.faults[1:]))

    def with_kill_at_heal(self, fault: Fault, size: int) -> Fault:
        if not isinstance(fault, Cut) or not self.chance(30):
            return fault
        after = self.pick(0.002, 0.01, 0.05, 0.2, 0.5, 1.0, 2.0) * (1 + self.below(100) / 100)
        return replace(fault, then=Kill(0, after, (self.below(size),), self.pick(1.0, 8.0, 40.0)))

    def job(self) -> Job:
        keyed = self.pick(1, 2, 3) if self.chance(25) else 0
        actions = self.some(self.action, 0, 0 if self.simple else 2, 28)
        resubmits = self.some(lambda: Resubmit(*self.moment(), self.below(4)), 0, 2 if keyed else 0)
        return Job(
            program=self.program(),
            at=self.pick(0.0, 0.0, 0.0, 0.5, 3.0, 15.0),
            via=self.below(4),
            client=self.pick("memory", "disk") if not self.simple and self.chance(12) else None,
            argument=self.value(),
            result=self.value(*values.REFUSABLE),
            exclusive=self.chance(25),
            actions=(*actions, *resubmits),
            keyed=keyed,
            retry=not actions and self.chance(50),
        )

    def moment(self) -> tuple[int, float]:
        """The fields of ``Timed``."""
        return self.below(self.pick(8, 16, 40)), self.pick(0.0, 0.0, 0.0005, 0.002, 0.005, 0.02, 0.3, 1.0, 4.0, 12.0)

    def action(self) -> Cancel | Pause:
        if self.chance(35):
            return Pause(*self.moment(), self.below(4), self.pick(1.0, 0.0, 10.0, 50.0))
        return Cancel(*self.moment(), self.below(4))

    def fault(self, size: int) -> Fault:
        kind = self.pick(
            Kill, Kill, Cut, Cut, Cut, Cut, Freeze, Freeze, Stop, Stop, PowerCut, Restore, Restore, FullDisk, WrongClock
        )
        if size == 10 and self.chance(40):
            return Stop(*self.moment(), nodes=tuple(range(8)), for_good=True)
        if self.chance(5):
            return CrashLoop(*self.moment(), seconds=self.pick(1.0, 3.0, 12.0))
        first = self.below(size) if self.chance(35) else 0
        several = 1 + self.below(size) if self.chance(60 if kind is Stop else 30) else 1
        nodes = tuple(range(first, first + several))
        seconds = self.pick(1.0, 3.0, 8.0, 8.0, 12.0, 25.0, 40.0, 40.0, 70.0, 100.0, 2 * HOUR, DAY, 2 * DAY)
        options: dict[str, Any] = {}
        if kind in (Kill, Stop):
            options = {"for_good": self.chance(40)}
        elif kind is PowerCut:
            options = {"disk": self.pick("lost", "kept", "torn" if size >= 3 and several == 1 else "lost")}
        elif kind is WrongClock:
            options = {"by": self.pick(DAY, -DAY, 90.0, -90.0, 365 * DAY)}
        return kind(*self.moment(), nodes, seconds, **options)


def case_of(seed: int, *, simple: bool = False) -> Case:
    """The case of a seed."""
    return Cases(Random(seed).randrange, simple=simple).case()


def plain_program_of(seed: int) -> Program:
    """The program of a seed, for real processes."""
    programs = Programs(Random(seed).randrange, plain=True)
    program = programs.program()
    return programs.extended(program) if programs.chance(50) else program
