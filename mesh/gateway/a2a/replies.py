"""Assembles the reply of an A2A agent outside of the mesh from its events."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from a2a.types import TaskState

from mesh.base.loggers import escaping_logger
from mesh.gateway.a2a.parts import doubtful_in, from_a2a
from mesh.gateway.backends.base import Reply
from mesh.messaging.content.part import Part

WORKING = frozenset({TaskState.TASK_STATE_SUBMITTED, TaskState.TASK_STATE_WORKING})
ASKING = frozenset({TaskState.TASK_STATE_INPUT_REQUIRED, TaskState.TASK_STATE_AUTH_REQUIRED})

log = escaping_logger("gossamer.gateway")


class ReplyBuilder:
    """The reply to one turn. ``on_part`` receives each new part, also one that is replaced later.

    ``task_id`` is the task that the turn continues, if any.
    """

    def __init__(self, on_part: Callable[[Part], None] | None, task_id: str = "") -> None:
        self._on_part, self.task_id = on_part, task_id
        self._parts: dict[object, list[Part]] = {}  # of each artifact or message, in the order of their beginning
        self._status: Any = None
        self._raw: Any = None

    def take(self, event: Any) -> None:
        """Add a message, a task, or an update of a task."""
        self._raw = event
        match type(event).__name__:
            case "Message":
                self._put(object(), event.parts)
            case "Task":
                self.task_id, self._status = event.id, event.status
                for place, artifact in enumerate(event.artifacts):
                    self._put(artifact.artifact_id or place, artifact.parts)
            case "TaskArtifactUpdateEvent":
                self.task_id = event.task_id or self.task_id
                self._put(event.artifact.artifact_id or object(), event.artifact.parts, appends=event.append)
            case "TaskStatusUpdateEvent":
                self.task_id, self._status = event.task_id, event.status

    def _put(self, key: object, given: Iterable[Any], *, appends: bool = False) -> None:
        known, new = self._parts.setdefault(key, []), [*map(from_a2a, given)]
        if rounded := doubtful_in(given):
            log.warning("an A2A agent has sent %r, which may have lost digits: have it send a text", max(rounded))
        if not appends:
            if new[: len(known)] == known:  # a task repeats its artifacts
                new = new[len(known) :]
            else:
                known.clear()
        known += new
        if self._on_part is not None:
            for part in new:
                self._on_part(part)

    @property
    def is_empty(self) -> bool:
        """Whether no event has arrived."""
        return self._raw is None

    @property
    def is_working(self) -> bool:
        """Whether the task continues by itself. A message is a last answer."""
        return self._status is not None and self._status.state in WORKING and type(self._raw).__name__ != "Message"

    @property
    def asks(self) -> bool:
        """Whether the task waits for input."""
        return self._status is not None and self._status.state in ASKING

    @property
    def is_open(self) -> bool:
        """Whether there is a task that is not known to have ended."""
        return bool(self.task_id) and (self._status is None or self._status.state in WORKING | ASKING)

    def reply(self) -> Reply:
        """Return the reply, once the task has ended or asks something."""
        if self.is_empty:
            return Reply(error="the agent said nothing")
        parts = [part for each in self._parts.values() for part in each]
        if self._status is not None:
            status_parts = [*map(from_a2a, self._status.message.parts)]
            if self._status.state not in {TaskState.TASK_STATE_COMPLETED, *ASKING, *WORKING}:
                text = "".join(each.text or "" for each in status_parts)
                return Reply(self._raw, error=text or f"the task is {TaskState.Name(self._status.state)}")
            if self.asks or not parts:
                parts += status_parts
        return Reply.of(parts, self._raw, asks=self.asks)
