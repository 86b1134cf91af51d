"""What gateways keep with a task: who sent it from outside, and in which conversation."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
from a2a.types import Message

from mesh.gateway.http.callers import Caller

if TYPE_CHECKING:
    from mesh.tasks.handle import TaskHandle

SPACE = "mesh.a2a"  # what all gateways share beside that
USED = "a2a/used"  # a note in a task's record: its caller has named it by its id, so the answer with it has arrived
MESSAGE_BYTES_MAX = 16 << 10  # a longer one is left out of the task's history


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """Of one task. ``message``: the one that began it, as protobuf."""

    caller: str
    namespace: str
    context: str
    message: bytes = b""

    @property
    def history(self) -> list[Any]:
        return [Message.FromString(self.message)] if self.message else []


def kept_origin(caller: Caller, context: str, message: Any) -> Any:
    """What is kept with a task that this message begins."""
    raw = message.SerializeToString()
    origin = Origin(caller.name, caller.namespace, context, raw if len(raw) <= MESSAGE_BYTES_MAX else b"")
    return msgspec.to_builtins(origin, builtin_types=(bytes,))


def origin_of(task: TaskHandle) -> Origin | None:
    """Where a task came from; None if a member sent it."""
    with suppress(msgspec.ValidationError):
        return msgspec.convert(task.about, Origin)
    return None
