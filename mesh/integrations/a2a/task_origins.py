"""Writes and reads the A2A metadata of a task: its conversation id, its first message, and the gateways' notes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from a2a.types import Message

from gossamer.mesh.integrations.gateway.base.task_owners import origin_in

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle

SPACE = "mesh.a2a"  # the other state that all gateways share
USED = "a2a/used"  # a note in a task's record: its caller has used its id, so the answer with that id has arrived
MESSAGE_BYTES_MAX = 16 << 10  # a longer one is left out of the task's history


def to_store(message: Any) -> bytes:
    """Return ``message`` as it is stored with the task that it starts."""
    raw: bytes = message.SerializeToString()
    return raw if len(raw) <= MESSAGE_BYTES_MAX else b""


def context_of(task: TaskHandle) -> str:
    """Return the id of a task's conversation. A task that no A2A client has sent is a conversation of its own."""
    origin = origin_in(task.about)
    return (origin.context if origin else "") or task.id


def history_of(task: TaskHandle) -> list[Any]:
    """Return the messages with which the history of a task begins."""
    origin = origin_in(task.about)
    return [Message.FromString(origin.message)] if origin and origin.message else []
