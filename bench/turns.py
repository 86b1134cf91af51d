"""Times one round of three-step tasks, in the same way for gossamer and for other workflow engines."""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from itertools import count
from statistics import median

Run = Callable[[int], Awaitable[int]]  # runs one task, whose steps each add 1 to the number

STEPS = ("one", "two", "three")
FIGURES = "figures "  # begins a line of standard output with the figures of a turn


async def turn(run: Run, in_flight: int, seconds: float) -> tuple[float, float]:
    """Begin tasks for ``seconds``, ``in_flight`` at a time, and wait for all. Returns how many ended each second, and
    the median of the milliseconds from a submission to its result."""
    numbers = count()
    took: list[float] = []
    first = time.perf_counter()

    async def submit() -> None:
        while (began := time.perf_counter()) < first + seconds or not took:
            number = next(numbers)
            if await run(number) != number + len(STEPS):
                raise AssertionError(f"task {number} returned the wrong result")
            took.append(time.perf_counter() - began)

    await asyncio.gather(*(submit() for _ in range(in_flight)))
    return len(took) / (time.perf_counter() - first), median(took) * 1e3


async def serve_turns(run: Run) -> None:
    """For each line ``IN_FLIGHT SECONDS`` of standard input, take a turn and print its figures."""
    while line := await asyncio.to_thread(sys.stdin.readline):
        in_flight, seconds = line.split()
        print(FIGURES + json.dumps(await turn(run, int(in_flight), float(seconds))), flush=True)
