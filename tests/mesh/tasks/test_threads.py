"""Tasks that are plain functions, on real nodes: the simulator has no threads."""

from __future__ import annotations

from mesh import Agent, Node, TaskContext


async def test_a_plain_function_uses_its_context_without_await() -> None:
    agent = Agent("worker")

    def search(topic: str) -> list[str]:
        return [topic]

    @agent.task("report")
    def report(ctx: TaskContext, topic: str) -> list[str]:
        ctx.progress(0.5, "half")
        found = ctx.step("search", search, topic)
        ctx.checkpoint(found)
        ctx.emit("a part")
        return [*found, ctx.restored[0]]

    async with Node("a", mesh="threads-of-tasks", discovery=False, listen="127.0.0.1:0") as node:
        node.add(agent)
        task = await node.submit("report", {"topic": "tea"})
        assert await task == ["tea", "tea"]
        events = [(each.text, each.value) async for each in task.events()]
    assert ("half", None) in events and any(value == "a part" for _, value in events)
