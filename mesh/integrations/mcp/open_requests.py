"""Matches an MCP response with a missing or unknown id to its request, which the SDK would wait for forever."""

from typing import Any

import mcp_types as types

from gossamer.mesh.integrations.mcp.replies import invalid_reply
from gossamer.transport.bounded_dict import BoundedDict

REMEMBERED_MAX = 10_000  # ids of open requests, and as many of closed ones; beyond it, the oldest is forgotten
LISTEN = "subscriptions/listen"  # a request that stays open


class OpenRequests:
    """The requests of one connection. A stray reply belongs to the one that is left when the others have theirs.

    Some servers also reply to notifications. Such a reply is expected until a later request has its answer.
    """

    def __init__(self) -> None:
        self._open: dict[str, tuple[Any, int]] = {}  # the id as it was sent, and the notifications before it
        self._closed: BoundedDict[str, None] = BoundedDict(REMEMBERED_MAX)
        self._notified = self._passed = 0  # notifications that were sent, and those that can get no reply any more
        self._suspects: set[str] = set()  # were open when a stray reply came, and still are
        self._strays: list[types.ErrorData] = []

    def note_sent(self, message: Any) -> None:
        if not isinstance(message, types.JSONRPCRequest):
            self._notified += 1
            if getattr(message, "method", "") == "notifications/cancelled":
                id = str((message.params or {}).get("requestId"))
                if id in self._suspects:
                    del self._strays[:1]  # it may have been the one
                self._close(id)
        elif message.method == LISTEN:
            self._close(str(message.id))
        else:
            self._open[str(message.id)] = message.id, self._notified
            if len(self._open) > REMEMBERED_MAX:
                self._close(next(iter(self._open)))

    def receive(self, reply: types.JSONRPCResponse | types.JSONRPCError) -> list[types.JSONRPCError]:
        """Note a reply. Returns an error for each request that is now known to get no other."""
        id = str(reply.id)
        if id in self._open:
            self._passed = max(self._passed, self._open[id][1])
            self._close(id)
        elif reply.id is None and self._passed < self._notified:
            self._passed += 1
        elif id not in self._closed and self._open:
            self._suspects.update(self._open)
            stray = reply if isinstance(reply, types.JSONRPCError) else invalid_reply(None, reply.model_dump_json())
            self._strays.append(stray.error)
        if len(self._suspects) > len(self._strays):
            return []
        left = [self._open[each][0] for each in self._open if each in self._suspects] if self._suspects else []
        errors = [
            types.JSONRPCError(jsonrpc="2.0", id=each, error=error)
            for each, error in zip(left, self._strays, strict=False)
        ]
        for each in left:
            self._close(str(each))
        self._strays.clear()
        return errors

    def _close(self, id: str) -> None:
        self._open.pop(id, None)
        self._suspects.discard(id)
        self._closed[id] = None
