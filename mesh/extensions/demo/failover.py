"""The demo's last chapter: a task that continues when its process is killed."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.demo import agent as demo_agent
from gossamer.mesh.extensions.demo.nodes import Cluster, NodeProcess, eventually

WAIT_S = 60.0
STEPS = 20


class StepReporter(Protocol):
    """Prints the chapters and steps of the demo."""

    def chapter(self, name: str, text: str) -> None: ...
    async def step(self, text: str, claim: Callable[[], Awaitable[Any]]) -> Any: ...


async def failover(reporter: StepReporter, cluster: Cluster, asker: NodeProcess) -> None:
    """Two more processes with an agent; the one that runs ``asker``'s task is killed when half of it is done."""
    workers = [cluster.add_node(name, demo_agent.__name__) for name in ("dan", "eve")]
    reporter.chapter(
        "failover", "dan and eve run an agent. ann submits a task, and the process that runs it is killed."
    )
    await reporter.step("both are ready", lambda: _started(workers, asker))
    task: dict[str, Any] = {}
    owner = await reporter.step(
        "the task is half done on {}, then kill -9", lambda: _kill_at_half(asker, workers, task)
    )
    other = next(each.name for each in workers if each.name != owner)
    await reporter.step(f"{other} takes over and returns the correct result: {{}}", lambda: _ended(asker, task))
    await reporter.step("each of its steps is recorded once, under two owners", lambda: _complete(task))


async def _started(workers: Sequence[NodeProcess], asker: NodeProcess) -> None:
    for each in workers:
        await each.start()

    async def holds() -> bool:
        found = await asker.ask("agents")
        return sum(each["name"] == "counter" and each["ready"] for each in found) == len(workers)

    if not await eventually(holds, WAIT_S):
        raise ControlError(f"{asker.name} does not list the agents of dan and eve")


async def _kill_at_half(asker: NodeProcess, workers: Sequence[NodeProcess], task: dict[str, Any]) -> str:
    task |= await asker.ask("task-submit", name="squares", arguments={"to": STEPS})

    async def holds() -> Any:
        found = await asker.ask("task-show", id=task["id"])
        return found if len(found["steps"]) >= STEPS // 2 else None

    found = await eventually(holds, WAIT_S, 0.05)
    if not found:
        raise ControlError("the task did not reach its halfway point")
    owner = next(each for each in workers if each.name == found["node"])
    await owner.kill()
    return owner.name


async def _ended(asker: NodeProcess, task: dict[str, Any]) -> int:
    async def holds() -> Any:
        found = await asker.ask("task-show", id=task["id"])
        return found if found["state"] in ("completed", "failed") else None

    found = await eventually(holds, WAIT_S, 0.05)
    if not found or found["result"] != sum(number * number for number in range(STEPS)):
        raise ControlError(f"the task returned {found}")
    task |= found
    result: int = found["result"]
    return result


async def _complete(task: dict[str, Any]) -> None:
    if task["epoch"] != 2 or len(task["steps"]) != STEPS:
        raise ControlError(f"the task has {len(task['steps'])} steps of {STEPS}, under epoch {task['epoch']}")
