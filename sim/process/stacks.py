"""Describes where the tasks and threads of a process wait, for the message of a failed run.

Unlike the places of targeted faults, these include the calls inside libraries, since a program often hangs there.
"""

import gc
import sys
import traceback
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType

from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.core.diagnosis import counted
from gossamer.sim.base.place import is_of_library, is_of_simulator
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.scheduler import MainThread, Scheduler

STACKS_MAX = 20  # different ones of a process
APP_CALLS_MAX = 3  # of one stack, the innermost calls in the app
INNER_CALLS_MAX = 3  # of one stack, the innermost calls in any code
# Python has no attribute that leads from these objects to the coroutine or generator that they drive.
_WRAPPERS = ("coroutine_wrapper", "async_generator_asend", "async_generator_athrow", "anext_awaitable")


def describe_stacks(process: Process, scheduler: Scheduler) -> list[str]:
    """Return a line for each different stack. Those with the app's own code come first."""
    stacks = []
    for kind, frames in _stacks(process, scheduler):
        calls = [frame for frame in frames if not is_of_simulator(frame.f_code.co_filename)]
        if not all(map(_is_runtime, calls)):
            stacks.append((kind, calls))
    stacks.sort(key=lambda stack: not any(map(_is_of_app, stack[1])))
    counts = Counter((kind, _describe_stack(calls)) for kind, calls in stacks)
    lines = []
    for (kind, place), count in counts.items():
        subject = f"{kind} waits" if count == 1 else f"{count} {kind}s wait"
        lines.append(f"{subject} at {place}")
    if len(lines) > STACKS_MAX:
        lines[STACKS_MAX:] = [f"others wait at {counted(len(lines) - STACKS_MAX, 'more place', 'more places')}"]
    return lines


def package_of(frame: FrameType) -> str:
    """Return the name of the top-level package or module whose code runs in ``frame``."""
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _stacks(process: Process, scheduler: Scheduler) -> Iterator[tuple[str, list[FrameType]]]:
    """Yield the kind and the calls of each thread and task, the outermost call first."""
    for thread in scheduler.threads:
        if thread.process is process and (innermost := thread.blocked_at) is not None:
            frames = [frame for frame, _ in traceback.walk_stack(innermost)]
            yield "main thread" if isinstance(thread, MainThread) else "thread", frames[::-1]
    for owner in (process, *process.siblings):
        for task in process.loop.tasks.of(owner):
            coroutine = task.get_coro()
            if not getattr(coroutine, "cr_running", False):  # else it blocks its thread, whose stack includes it
                yield "task", [*_awaited_frames(coroutine)]


def _awaited_frames(awaited: object) -> Iterator[FrameType]:
    """Follow a chain of awaits, also through ``async for`` and ``__await__``."""
    while True:
        frame: FrameType | None = None
        if isinstance(awaited, CoroutineType):
            frame = awaited.cr_frame
            awaited = awaited.cr_await
        elif isinstance(awaited, AsyncGeneratorType):
            frame = awaited.ag_frame
            awaited = awaited.ag_await
        elif isinstance(awaited, GeneratorType):
            frame = awaited.gi_frame
            awaited = awaited.gi_yieldfrom
        elif type(awaited).__name__ in _WRAPPERS:
            awaited = next(iter(gc.get_referents(awaited)), None)
        else:
            return
        if frame is not None:
            yield frame


def _describe_stack(frames: Sequence[FrameType]) -> str:
    """Describe the app's last calls, the function that it has called, each package's last call, and the innermost."""
    calls = _without_python_internals(frames)
    of_app = [depth for depth, frame in enumerate(calls) if _is_of_app(frame)]
    library_entry = of_app[-1] + 1 if of_app else 0
    last_by_package = {package_of(frame): depth for depth, frame in enumerate(calls)}
    shown = {*of_app[-APP_CALLS_MAX:], library_entry, *last_by_package.values(), *range(len(calls))[-INNER_CALLS_MAX:]}
    parts: list[str] = []
    for depth, frame in enumerate(calls):
        if depth in shown:
            parts.append(_describe_call(frame))
        elif parts[-1:] != ["..."]:
            parts.append("...")
    return " > ".join(parts)


def _without_python_internals(frames: Sequence[FrameType]) -> Sequence[FrameType]:
    """Of the standard library, keep only the function that other code waits for, such as ``Queue.get``."""
    others = [frame for frame in frames if _is_of_app(frame) or package_of(frame) not in sys.stdlib_module_names]
    if not others:
        return frames
    called = frames.index(others[-1]) + 1
    return [*others, *frames[called : called + 1]]


def _describe_call(frame: FrameType) -> str:
    # Many packages have a ``client.py``, so a file is named by its path from its top-level package.
    package = frame.f_globals.get("__package__")
    folders = str(package).split(".") if package else []
    file = "/".join([*folders, Path(frame.f_code.co_filename).name])
    return f"{file}:{frame.f_lineno} in {frame.f_code.co_name}"


def _is_of_app(frame: FrameType) -> bool:
    return not is_of_library(frame.f_code.co_filename)


def _is_runtime(frame: FrameType) -> bool:
    """Whether the call is asyncio's or gossamer's. A stack of only such calls is background work, as of a node."""
    return package_of(frame) == "asyncio" or is_own_code(frame)
