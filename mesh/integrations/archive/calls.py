"""Turns the calls that this node's agents answer into items of its archive."""

from asyncio import CancelledError
from itertools import count
from typing import Any

from gossamer.mesh.base.error_texts import message_of
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.call import Answered
from gossamer.mesh.extensions.tasks.journal.large_values import INLINE_BYTES_MAX
from gossamer.mesh.integrations.archive.collector import Collector
from gossamer.mesh.integrations.archive.interface import valid_time
from gossamer.mesh.integrations.archive.items import Item, encode, holders_of
from gossamer.mesh.messaging.content.spans import ACTIVE

ERROR_CHARS_MAX = 1000


class Calls:
    """Archives calls. ``with_bodies`` adds arguments and results; a large one is replaced by its size, as for tasks."""

    def __init__(self, context: Context, collector: Collector, *, with_bodies: bool) -> None:
        self._context, self._collector, self._with_bodies = context, collector, with_bodies
        self._holders, self._numbers = holders_of([bytes(context.id)]), count()
        self._run = f"{context.id.short}.{context.peers[context.id].incarnation}"

    def record(self, call: Answered) -> None:
        """Archive a finished call, unless its namespace is private: every member can search the archive."""
        if self._context.rights.is_private(call.namespace):
            return
        context, span, error = self._context, ACTIVE.get(), call.error
        at_ms, trace_id = valid_time(context.now_ms()), "" if span is None else span.trace_id
        state, caller = "completed" if error is None else "failed", context.peers.get(call.sender)
        text = "" if error is None else f"{type(error).__name__}: {message_of(error)}".removesuffix(": ")
        if isinstance(error, CancelledError):
            text = "CancelledError: the call timed out, its caller gave up, or its node stopped"
        details = {
            "id": trace_id,
            "name": call.function,
            "namespace": call.namespace,
            "agent": call.agent,
            "state": state,
            "error": text[:ERROR_CHARS_MAX].encode(errors="backslashreplace").decode(),
            "ended_ms": at_ms,
            "duration_ms": round(1000 * call.took_s, 3),
            "caller": call.sender.short if caller is None else caller.name,
            "node": context.node.name,
        }
        if self._with_bodies:
            details |= {"arguments": _bounded(call.arguments), "result": _bounded(call.result)}
        row_id = f"{at_ms << 16:016x}/{trace_id}/{self._run}.{next(self._numbers):012d}"
        node, body = context.node.name, encode(details)
        self._collector.add(Item(row_id, "call", 1, at_ms, call.function, state, self._holders, node, body))


def _bounded(value: Any) -> Any:
    try:
        size = len(encode(value))
    except OverflowError, RecursionError, TypeError, ValueError:  # the call itself fails with it
        return None
    return value if size <= INLINE_BYTES_MAX else {"$large": size}
