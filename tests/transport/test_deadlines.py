"""Blocks that share one timer end as those of ``asyncio.timeout`` do."""

import asyncio
import selectors
import tracemalloc

from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.transport.runtime.deadlines import Deadlines


class VirtualLoop(asyncio.SelectorEventLoop):
    """Advances its clock instead of waiting."""

    def __init__(self):
        self.now = 0.0
        self.timers_set = 0
        selector = selectors.DefaultSelector()
        selector.select = self.advance
        super().__init__(selector)

    def advance(self, seconds):
        self.now += seconds
        return []

    def time(self):
        return self.now

    def call_at(self, *args, **options):
        self.timers_set += 1
        return super().call_at(*args, **options)


def run(main):
    loop = VirtualLoop()
    try:
        return loop.run_until_complete(main(loop))
    finally:
        loop.close()


async def outcome(timeout, start, outer, inner, work, clean_up, cancel_after, quick_blocks):
    """The fractions keep the events of one task apart, since asyncio leaves the order of equal timers open."""
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    seen = []
    await asyncio.sleep(start)
    loop.call_later(cancel_after + 1 / 8, task.cancel)
    try:
        async with timeout(None if outer is None else outer + 1 / 4):
            for _ in range(quick_blocks):
                async with timeout(3):
                    pass
            try:
                async with timeout(inner + 1 / 2):
                    try:
                        await asyncio.sleep(work)
                    finally:
                        await asyncio.sleep(clean_up)
            except TimeoutError:
                seen.append(("inner", loop.time()))
            await asyncio.sleep(2)
    except (TimeoutError, asyncio.CancelledError) as error:
        seen.append(type(error))
    return seen, loop.time(), task.cancelling()


seconds = st.integers(0, 6)
tasks = st.tuples(
    seconds, st.none() | seconds, st.integers(-1, 6), seconds, seconds, st.integers(0, 20), st.sampled_from([0, 150])
)


@settings(deadline=None)
@given(program=st.lists(tasks, min_size=1, max_size=8))
def test_blocks_end_as_with_the_timeout_of_asyncio(program):
    async def outcomes(timeout):
        return await asyncio.gather(*(outcome(timeout, *steps) for steps in program))

    assert run(lambda loop: outcomes(Deadlines(loop).timeout)) == run(lambda loop: outcomes(asyncio.timeout))


@given(lift_after=seconds, new_deadline=st.none() | seconds)
def test_a_deadline_is_moved_as_with_the_timeout_of_asyncio(lift_after, new_deadline):
    async def moved(loop, timeout):
        seen = []

        def move():
            seen.append(limit.expired())
            if not limit.expired():
                limit.reschedule(None if new_deadline is None else loop.time() + new_deadline + 1 / 4)

        try:
            async with timeout(3.5) as limit:
                loop.call_later(lift_after, move)
                try:
                    await asyncio.sleep(10)
                finally:
                    await asyncio.sleep(10)
        except TimeoutError:
            seen.append("timed out")
        return seen, loop.time()

    assert run(lambda loop: moved(loop, Deadlines(loop).timeout)) == run(lambda loop: moved(loop, asyncio.timeout))


def test_blocks_that_end_in_time_share_a_timer_and_keep_no_memory():
    async def main(loop):
        deadlines = Deadlines(loop)
        tracemalloc.start()
        for _ in range(10_000):
            async with deadlines.timeout(300):
                loop.now += 0.001
        snapshot = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*deadlines.py")])
        tracemalloc.stop()
        assert sum(trace.size for trace in snapshot.traces) < 100_000
        assert loop.timers_set == 1

    run(main)
