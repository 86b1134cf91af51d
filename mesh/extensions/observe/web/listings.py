"""The control requests that list locks, keys, blobs and dead letters for people. Each answer has a bounded size."""

from __future__ import annotations

import heapq
from collections import defaultdict
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Meta

from mesh.base.errors import ValueRefused
from mesh.core.control_request import ControlQuery, ControlRequest
from mesh.core.node import CoreNode
from mesh.extensions.blobs.control import BlobList
from mesh.extensions.consensus.extension import ConsensusExtension
from mesh.extensions.observe.web.control import PREVIEW_CHARS, Limit
from mesh.extensions.observe.web.excerpts import excerpt
from mesh.extensions.observe.web.extension import WebExtension

if TYPE_CHECKING:
    from mesh.extensions.consensus.base.backend import Entry, Page

CALLERS_MAX = 5000  # holders and waiters that are read of all locks, and as many of all leaders

Prefix = Annotated[str, Meta(max_length=1024)]


class Locks(ControlQuery, frozen=True, tag="locks"):
    """The leaders and locks whose names begin with ``prefix``, each with its holder and the callers that wait."""

    prefix: Prefix = ""

    async def answer(self, node: CoreNode) -> Any:
        rows = []
        has_more = False
        for kind in ("leader", "lock"):
            page = await _read(node, f"{kind}/{self.prefix}", CALLERS_MAX)
            queues: dict[str, list[Entry]] = defaultdict(list)
            for entry in page.entries:
                name, _ = _split(entry)
                queues[name].append(entry)
            if page.has_more:
                has_more = True
                queues.popitem()  # its holder may be among the callers that were not read
            for name, queue in queues.items():
                queue.sort(key=lambda entry: entry.created)
                holder, *waiters = map(_caller, queue)
                token = queue[0].created
                rows.append({"kind": kind, "name": name, "holder": holder, "token": token, "waiters": waiters})
        return {"locks": rows, "has_more": has_more}


class Keys(ControlQuery, frozen=True, tag="kv-keys"):
    """The first linearizable keys, with the beginning of their values. ``prefix`` applies within a ``store``."""

    store: Prefix = ""
    prefix: Prefix = ""
    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        page = await _read(node, f"kv/{self.store}\0{self.prefix}" if self.store else "kv/", self.limit)
        rows = []
        for entry in page.entries:
            store, key = _split(entry)
            value, _ = excerpt(_value(entry), PREVIEW_CHARS)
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
            if context.may_see(namespace) and context.may_see(namespace, context.id)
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
                "to": context.name_of(letter.to),
                "reason": letter.reason,
                "tries": letter.tries,
                "at_ms": letter.created_ms,
            }
            for letter in heapq.nlargest(self.limit, letters, key=lambda letter: letter.created_ms)
        ]
        return {"rows": rows, "count": len(letters)}


async def _read(node: CoreNode, prefix: str, limit: int) -> Page:
    """Return the first entries with this prefix. A mesh without consensus has none. Raises ``NoQuorum``."""
    from mesh.extensions.consensus.base.backend import TIMEOUT_S, Page, Range
    from mesh.extensions.consensus.coordination import CoordinationExtension
    from mesh.extensions.consensus.recipes.listing import read_all

    consensus = ConsensusExtension.of(node)
    await consensus.context.catch_up()
    if not consensus.has_consensus:
        return Page((), 0, False)
    backend = CoordinationExtension.of(node).service.backend
    return await read_all(backend, Range.of_prefix(prefix.encode()), limit=limit, timeout=TIMEOUT_S)


def _split(entry: Entry) -> tuple[str, str]:
    """Return the name of the lock or store, and the rest of the key. See ``prefix_of``."""
    _, _, path = entry.key.decode(errors="replace").partition("/")
    name, _, rest = path.partition("\0")
    return name, rest


def _value(entry: Entry) -> Any:
    from mesh.extensions.consensus.recipes.values import decode_value

    try:
        return decode_value("", entry.value)
    except ValueRefused:
        return entry.value  # another program has written it to etcd


def _caller(entry: Entry) -> str:
    match _value(entry):
        case [str(name), _]:
            return name
    return "?"
