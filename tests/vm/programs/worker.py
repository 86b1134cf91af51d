"""The file that the guides call worker.py."""

import subprocess
import time

from gossamer import Agent, TaskContext

RELEASE = "first"

agent = Agent("worker")


@agent.capability("release")
async def release() -> str:
    return RELEASE


@agent.capability("freeze")
async def freeze() -> None:
    time.sleep(3600)  # noqa: ASYNC251


@agent.task("order")
async def order(ctx: TaskContext) -> str:
    await ctx.ask("Ship it?")
    return f"shipped by the {RELEASE} release"


def run_shell(script: str) -> None:
    subprocess.run(["sh", "-c", script], check=True)


@agent.task("shell")
async def shell(ctx: TaskContext, script: str) -> None:
    await ctx.once("run", run_shell, script)
