"""The control requests about tasks that only the live page needs."""

import asyncio
from typing import Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.control_request import ControlQuery, Limit
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.tasks.control import task_fields
from gossamer.mesh.extensions.tasks.extension import TasksExtension


class Questions(ControlQuery, frozen=True, tag="questions"):
    """The newest ``limit`` tasks with open questions, and these questions. A task that cannot be read now has an
    ``error`` instead."""

    limit: Limit = 20

    async def answer(self, node: CoreNode) -> Any:
        engine = TasksExtension.of(node).engine
        listed = await engine.list(is_asking=True, limit=self.limit)

        async def questions_of(id: str) -> dict[str, Any]:
            task = engine.task(id)
            try:
                await task.refresh()
            except MeshError as failed:
                return {"questions": [], "error": str(failed)}
            return {"questions": task_fields(node, task)["questions"], "error": ""}

        asked = await asyncio.gather(*(questions_of(each.id) for each in listed))
        tasks = [
            {"id": task.id, "name": task.name, "namespace": task.namespace, "at_ms": task.at_ms, **each}
            for task, each in zip(listed, asked, strict=True)
        ]
        return {"tasks": tasks, "silent": [each.name for each in listed.silent], "has_more": listed.has_more}
