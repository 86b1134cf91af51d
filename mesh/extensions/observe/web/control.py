"""The control requests that only the page needs. None of them changes anything."""

from __future__ import annotations

import asyncio
import heapq
from dataclasses import asdict
from typing import Annotated, Any

from msgspec import Meta

from mesh.base.errors import MeshError
from mesh.control.node_requests import Explain, Members, Status
from mesh.control.state_requests import Key, SpaceQuery
from mesh.core.control_request import ControlQuery, NotSo
from mesh.core.diagnosis import diagnose
from mesh.core.extension import UNREACHED
from mesh.core.node import CoreNode
from mesh.extensions.consensus.voter_requests import VotersStatus
from mesh.extensions.observe.web.excerpts import excerpt
from mesh.extensions.observe.web.extension import WebExtension
from mesh.extensions.tasks.control import task_fields
from mesh.extensions.tasks.extension import TasksExtension
from mesh.state.space import Space

# Measuring a space blocks the node for up to 20 µs an operation. One with more operations than this is
# measured only on request.
MEASURED_OPERATIONS_MAX = 10_000
PREVIEW_CHARS = 200  # of a value in a list
VALUE_CHARS = 100_000  # of a value that is shown by itself
PREVIEWED_BYTES_MAX = 64 << 10  # a larger value is read only when it is opened
CONFLICTS_MAX = 100  # in one answer, which also has their number

Limit = Annotated[int, Meta(ge=1, le=1000)]


class Topology(ControlQuery, frozen=True, tag="topology"):
    """The members and the links between them. See ``topology.picture``."""

    async def answer(self, node: CoreNode) -> Any:
        return {"id": str(node.id), **await WebExtension.of(node).survey.picture()}


class Findings(ControlQuery, frozen=True, tag="findings"):
    """What ``gossamer doctor`` prints."""

    async def answer(self, node: CoreNode) -> Any:
        status, members, explained = [await each.answer(node) for each in (Status(), Members(), Explain())]
        groups = await VotersStatus().answer(node)
        return [asdict(each) for each in diagnose(status, members, explained, groups)]


class Readiness(ControlQuery, frozen=True, tag="readiness"):
    """Why the node should get no work now, or "" if it is ready."""

    async def answer(self, node: CoreNode) -> Any:
        context = WebExtension.of(node).context
        status = context.peers[context.id].status
        if status == "stopping":
            return "the node is stopping"
        if context.rights.guard is not None and context.rights.guard.is_out:
            return "the node was revoked"
        if context.rights.admission is not None and context.rights.admission.has_certificate_ended(context.id):
            return "the node's certificate has expired"
        if not context.disk.can_write:
            return "the node cannot write to its disk"
        if context.joining.awaits("first member"):
            return "the node is looking for other members"
        return UNREACHED if context.joining.awaits("required member") else ""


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


class Spaces(ControlQuery, frozen=True, tag="spaces"):
    """The first ``limit`` spaces by name. Those that are too large to measure have only their ``operations``."""

    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        names = sorted(node.spaces())
        rows = []
        for name in names[: self.limit]:
            await asyncio.sleep(0)
            if (space := node._held(name)) is not None:
                row = _size(space)
                if row["operations"] <= MEASURED_OPERATIONS_MAX:
                    row |= {"keys": len(space.live_keys()), "bytes": space.stats()["bytes"]}
                    row |= {"conflicts": len(space.conflicts())}
                rows.append(row)
        partial = node._partial_spaces()
        found = {"spaces": rows, "has_more": max(len(names), len(partial)) > self.limit}
        if joins := node._joins():
            found["joins"] = joins[: self.limit]
        return found | ({"partial": partial[: self.limit]} if partial else {})


class SpaceContent(SpaceQuery, frozen=True, tag="space-content"):
    """The first ``limit`` keys that contain ``search``, with the beginning of their values, and the conflicts.

    Of a space that is too large to measure it has only the names of the keys, unless ``measure`` is set.
    """

    search: Key = ""
    limit: Limit = 100
    measure: bool = False

    async def answer(self, node: CoreNode) -> Any:
        space = existing_space(node, self.space)
        keys = space.live_keys()
        found = _size(space)
        matching = [each for each in keys if self.search in each]
        rows: list[dict[str, Any]] = [{"key": each} for each in heapq.nsmallest(self.limit, matching)]
        found |= {"keys": len(keys), "rows": rows, "has_more": len(matching) > self.limit}
        if not self.measure and found["operations"] > MEASURED_OPERATIONS_MAX:
            return found
        stats = space.stats()
        conflicts = space.conflicts()
        for row in rows:
            row |= stats["keys"][row["key"]]
            if row["bytes"] <= PREVIEWED_BYTES_MAX:
                row["value"], row["is_cut"] = excerpt(space.get(row["key"]), PREVIEW_CHARS)
        shown = [
            {
                "path": [*each.path],
                "types": [*each.types],
                "shown": excerpt(each.shown, PREVIEW_CHARS)[0],
                "others": [excerpt(other, PREVIEW_CHARS)[0] for other in each.others],
            }
            for each in conflicts[:CONFLICTS_MAX]
        ]
        return found | {"bytes": stats["bytes"], "conflicts": len(conflicts), "conflict_rows": shown}


class SpaceValue(SpaceQuery, frozen=True, tag="space-value"):
    """The value of one key, or its beginning."""

    key: Key

    async def answer(self, node: CoreNode) -> Any:
        missing = object()
        if (value := existing_space(node, self.space).get(self.key, missing)) is missing:
            raise NotSo(f"the space {self.space!r} has no key {self.key!r}")
        shown, is_cut = excerpt(value, VALUE_CHARS)
        return {"value": shown, "is_cut": is_cut}


def existing_space(node: CoreNode, name: str) -> Space:
    """``node.space`` alone would create it."""
    if name not in node.spaces() or (space := node._held(name)) is None:
        raise NotSo(f"this node has no space {name!r}")
    return space


def _size(space: Space) -> dict[str, Any]:
    clock = space.clock
    return {"name": space.name, "operations": sum(clock.values()), "writers": len(clock)}
