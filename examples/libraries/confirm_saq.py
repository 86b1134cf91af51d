"""Without the simulator: SAQ loses a job if a worker is killed while it recovers that job."""

import asyncio
import sys

from saq import Queue, Status, Worker


async def run(context: dict) -> None:
    await asyncio.sleep(2)


async def work(url: str) -> None:
    await Worker(Queue.from_url(url), [("run", run)], timers={"sweep": 5}).start()


async def kill_workers(url: str, statuses: list[Status]) -> None:
    """Kill one worker at each of these statuses of a job, and then let a healthy one run."""
    queue = Queue.from_url(url)
    job = await queue.enqueue("run", retries=100)
    for status in statuses:
        worker = await asyncio.create_subprocess_exec(sys.executable, __file__, url)
        while job.status != status:
            await asyncio.sleep(0.1)
            await job.refresh()
        await asyncio.sleep(1)
        worker.kill()
    worker = await asyncio.create_subprocess_exec(sys.executable, __file__, url)
    await asyncio.sleep(45)
    worker.kill()
    await worker.wait()
    await job.refresh()
    print(f"kills: {len(statuses)}, status: {job.status.value}, attempts: {job.attempts}")
    print("unfinished jobs that the queue knows of:", await queue.count("incomplete"))


if len(sys.argv) > 1:
    asyncio.run(work(sys.argv[1]))
else:
    from real import REDIS_URL, redis_server  # the workers must stay in this network namespace

    with redis_server():
        asyncio.run(kill_workers(f"{REDIS_URL}/0", [Status.ACTIVE]))
        asyncio.run(kill_workers(f"{REDIS_URL}/1", [Status.ACTIVE, Status.ABORTING]))
