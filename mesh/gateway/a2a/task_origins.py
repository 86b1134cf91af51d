"""The data that gateways store with a task: its external caller, and its conversation."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

import msgspec
from a2a.types import Message

from mesh.gateway.http.callers import Caller

if TYPE_CHECKING:
    from mesh.tasks.handle import TaskHandle

SPACE = "mesh.a2a"  # the other state that all gateways share
USED = "a2a/used"  # a note in a task's record: its caller has used its id, so the answer with that id has arrived
MESSAGE_BYTES_MAX = 16 << 10  # a longer one is left out of the task's history


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """The origin of one task. ``message`` is the message that started it, as protobuf."""

    caller: str
    namespace: str
    context: str
    message: bytes = b""

    @property
    def history(self) -> list[Any]:
        return [Message.FromString(self.message)] if self.message else []


def encode_origin(caller: Caller, context: str, message: Any) -> Any:
    """Return the origin to store with the task that ``message`` starts."""
    raw = message.SerializeToString()
    origin = Origin(caller.name, caller.namespace, context, raw if len(raw) <= MESSAGE_BYTES_MAX else b"")
    return msgspec.to_builtins(origin, builtin_types=(bytes,))


def origin_of(task: TaskHandle) -> Origin | None:
    """Return the origin of a task, or None if a member submitted it."""
    with suppress(msgspec.ValidationError):
        return msgspec.convert(task.about, Origin)
    return None
