"""The control requests that only the live page and ``gossamer web`` use."""

import asyncio
import heapq
from dataclasses import asdict
from typing import Any

import msgspec

from gossamer.mesh.base.excerpts import PREVIEW_CHARS, excerpt
from gossamer.mesh.base.extensions import entry_points, load
from gossamer.mesh.control.requests.node_requests import Explain, Members, Status
from gossamer.mesh.control.requests.state_requests import Key, SpaceQuery
from gossamer.mesh.control.server.process import Process
from gossamer.mesh.core.control_request import ControlQuery, ControlRequest, Limit, NotSo
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.mesh.core.extension import UNREACHED
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.observe.web.extension import WebExtension
from gossamer.mesh.state.space import Space

# Measuring a space blocks the node for up to 20 µs an operation. One with more operations than this is
# measured only on request.
MEASURED_OPERATIONS_MAX = 10_000
VALUE_CHARS = 100_000  # length of a value that is shown by itself
PREVIEWED_BYTES_MAX = 64 << 10  # a larger value is read only when it is opened
CONFLICTS_MAX = 100  # in one answer, which also has their number


class PageUrl(ControlRequest, frozen=True, tag="page-url"):
    """The URL of the page that this node serves with its own token, or None."""

    async def answer(self, node: CoreNode) -> Any:
        return WebExtension.of(node).url


class PageToken(ControlRequest, frozen=True, tag="page-token"):
    """The node's ``OwnToken``. The node writes the file, so that it stays that user's if root asks."""

    async def answer(self, node: CoreNode) -> Any:
        return msgspec.structs.asdict(WebExtension.of(node).token(Process.of(node).data))


class Topology(ControlQuery, frozen=True, tag="topology"):
    """The members and the links between them. See ``topology.picture``."""

    async def answer(self, node: CoreNode) -> Any:
        return {"id": str(node.id), **await WebExtension.of(node).survey.picture()}


class Findings(ControlQuery, frozen=True, tag="findings"):
    """What ``gossamer doctor`` prints."""

    async def answer(self, node: CoreNode) -> Any:
        status, members, explained = [await each.answer(node) for each in (Status(), Members(), Explain())]
        groups = []
        for extension, target in entry_points("voters").items():
            request = load(extension, target)()
            groups += await request.answer(node)
        return [asdict(each) for each in diagnose(status, members, explained, groups)]


class Readiness(ControlQuery, frozen=True, tag="readiness"):
    """Why the node should get no work now, or "" if it is ready. With ``agents``, their warm-ups count too."""

    agents: bool = False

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
        if context.joining.awaits("required member"):
            return UNREACHED
        if self.agents:
            for extension, target in entry_points("warm-up").items():
                request = load(extension, target)()
                if await request.answer(node):
                    return "an agent is warming up"
        return ""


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
    """Return a space only if it exists, since ``node.space`` would create it."""
    if name not in node.spaces() or (space := node._held(name)) is None:
        raise NotSo(f"this node has no space {name!r}")
    return space


def _size(space: Space) -> dict[str, Any]:
    clock = space.clock
    return {"name": space.name, "operations": sum(clock.values()), "writers": len(clock)}


class LatestDeadLetters(ControlRequest, frozen=True, tag="latest-dead-letters"):
    """The latest dead letters of this node, without their bodies, and the number of all. It is for admins."""

    for_clients = True

    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        context = WebExtension.of(node).context
        letters = node.dead_letters()
        rows = [
            {
                "id": letter.id,
                "to": context.members.name_of(letter.to),
                "reason": letter.reason,
                "tries": letter.tries,
                "at_ms": letter.created_ms,
            }
            for letter in heapq.nlargest(self.limit, letters, key=lambda letter: letter.created_ms)
        ]
        return {"rows": rows, "count": len(letters)}
