"""Answers a control request with the rights of a client, or of a caller of the page.

A request names its right in ``need``, or is listed here. All others need the role admin.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from mesh.core.control_request import ControlRequest
from mesh.core.extension import Context
from mesh.transport.identity import NodeId
from mesh.trust.policy import VOTE, WRITE_BLOBS, WRITE_KEYS, Need, space_need

READS = frozenset({
    "status", "members", "explain", "topology", "findings", "readiness", "metrics", "metrics-history", "agent-metrics",
    "agents", "pools", "watch-mesh", "trace", "traces", "history", "questions", "task-list", "client-list",
    "spaces", "subscribe", "blob-get", "blob-list", "consensus.read", "consensus.watch", "voters.list", "voters.status",
    "client-now", "member-rights", "watch-agents", "trust.statements", "trust.cut",
    "trust.publish",  # each statement carries the signature that authorizes it
})  # fmt: skip
SPACE_READS = frozenset({"get", "keys", "text", "dump", "digest", "watch", "space-content", "space-value"})
WRITES = {
    **dict.fromkeys(("blob-upload", "blob-delete"), WRITE_BLOBS),
    **dict.fromkeys(("consensus.transact", "consensus.lease"), WRITE_KEYS),
    **{f"voters.{each}": VOTE for each in ("found", "add", "remove", "replace", "choose", "recover")},
}


def _listed_need(request: ControlRequest) -> Need:
    tag = str(request.__struct_config__.tag)
    if tag in SPACE_READS and (space := getattr(request, "space", None)):
        return space_need(space, "read")
    return WRITES.get(tag) or Need(None, f"send the request {tag!r}", role="reader" if tag in READS else "admin")


@asynccontextmanager
async def authorized(context: Context, request: ControlRequest, who: NodeId | str) -> AsyncIterator[Callable[[], None]]:
    """The block in which ``request`` is answered for ``who``. Raises ``AccessDenied``.

    Call what it yields before each answer, since the right to a private namespace may have ended meanwhile.
    """
    if (guard := context.guard) is None or who == context.id:
        yield lambda: None
        return
    with guard.acting_for(who):
        guard.require(need := await request.need(context.node) or _listed_need(request), who)
        yield lambda: context.require_still_inside(need.namespace, who)
