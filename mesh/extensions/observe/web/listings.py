"""The control requests that list keys, blobs and dead letters for people. Each answer has a bounded size."""

from __future__ import annotations

import heapq
from typing import Any

from mesh.core.control_request import ControlQuery, ControlRequest
from mesh.core.node import CoreNode
from mesh.extensions.blobs.control import BlobList
from mesh.extensions.consensus.control import Prefix, read_prefix, split_key, value_of
from mesh.extensions.observe.web.control import PREVIEW_CHARS, Limit
from mesh.extensions.observe.web.excerpts import excerpt
from mesh.extensions.observe.web.extension import WebExtension


class Keys(ControlQuery, frozen=True, tag="kv-keys"):
    """The first linearizable keys, with the beginning of their values. ``prefix`` applies within a ``store``."""

    store: Prefix = ""
    prefix: Prefix = ""
    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        page = await read_prefix(node, f"kv/{self.store}\0{self.prefix}" if self.store else "kv/", self.limit)
        rows = []
        for entry in page.entries:
            store, key = split_key(entry)
            value, _ = excerpt(value_of(entry), PREVIEW_CHARS)
            rows.append({"store": store, "key": key, "version": entry.modified, "value": value})
        return {"rows": rows, "has_more": page.has_more}


class LargestBlobs(ControlQuery, frozen=True, tag="largest-blobs"):
    """The largest blobs that the caller may see, and the number and size of all."""

    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        context = WebExtension.of(node).context
        rows = [
            {"ref": ref, "bytes": size, "namespace": namespace}
            for namespace in dict.fromkeys(("default", *context.private))
            if context.rights.may_see(namespace) and context.rights.may_see(namespace, context.id)
            async for ref, size in BlobList(namespace=namespace).items(node)
        ]
        largest = heapq.nlargest(self.limit, rows, key=lambda row: row["bytes"])
        return {"rows": largest, "count": len(rows), "bytes": sum(row["bytes"] for row in rows)}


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
