"""The task of three steps in Temporal, set up as in its quick start: the development server, which keeps its state in
memory, and one process with a worker and a client.

``python -m bench.temporal_steps DIRECTORY`` serves turns for ``bench.tasks``.
"""

import asyncio
import os
import socket
import subprocess
import sys
from datetime import timedelta
from itertools import count

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():  # else its sandbox imports them again for each workflow
    from temporalio.client import Client
    from temporalio.worker import Worker

    from bench.turns import STEPS, serve_turns

QUEUE = "bench"
START_S = 60.0


@activity.defn
async def add_one(number: int) -> int:
    return number + 1


@workflow.defn
class Steps:
    @workflow.run
    async def run(self, number: int) -> int:
        for _ in STEPS:
            number = await workflow.execute_activity(add_one, number, start_to_close_timeout=timedelta(seconds=60))
        return number


async def connect(server: subprocess.Popen[bytes], address: str) -> Client:
    """Wait until the server answers."""
    async with asyncio.timeout(START_S):
        while server.poll() is None:
            try:
                return await Client.connect(address)
            except RuntimeError:
                await asyncio.sleep(0.2)
    raise RuntimeError(f"Temporal's development server exited with status {server.returncode}")


async def serve(server: subprocess.Popen[bytes], address: str) -> None:
    client = await connect(server, address)
    ids = count()

    async def run(number: int) -> int:
        result: int = await client.execute_workflow(Steps.run, number, id=f"steps-{next(ids)}", task_queue=QUEUE)
        return result

    async with Worker(client, task_queue=QUEUE, workflows=[Steps], activities=[add_one]):
        await serve_turns(run)


def main(data: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["temporal", "server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", str(port)]
    command += ["--log-level", "error", "--dynamic-config-value", "frontend.enableServerVersionCheck=false"]
    env = {**os.environ, "HOME": data, "TEMPORAL_VERSION_CHECK_DISABLED": "1"}
    with subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as server:
        try:
            asyncio.run(serve(server, f"127.0.0.1:{port}"))
        finally:
            server.terminate()


if __name__ == "__main__":
    main(sys.argv[1])
