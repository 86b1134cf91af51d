"""Assembles the reply of an A2A agent outside of the mesh from its events."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Any

from a2a.types import Role, TaskState

from mesh.base.loggers import escaping_logger
from mesh.gateway.a2a.parts import doubtful_in, from_a2a
from mesh.gateway.a2a.task_view import OUTPUT, RESULT
from mesh.gateway.backends.base import Reply, describe
from mesh.messaging.content.part import Part

WORKING = frozenset({TaskState.TASK_STATE_SUBMITTED, TaskState.TASK_STATE_WORKING})
ASKING = frozenset({TaskState.TASK_STATE_INPUT_REQUIRED, TaskState.TASK_STATE_AUTH_REQUIRED})

log = escaping_logger("gossamer.gateway")


class ReplyBuilder:
    """The reply to one turn. ``on_part`` receives each new part, also one that is replaced later.

    ``task_id`` is the task that the turn continues, if any. ``is_mesh``: the agent is a gateway of a mesh.
    """

    def __init__(self, on_part: Callable[[Part], None] | None, task_id: str = "", *, is_mesh: bool = False) -> None:
        self._on_part, self.task_id, self._is_mesh = on_part, task_id, is_mesh
        self._parts: dict[object, list[Part]] = {}  # of each artifact or message, in the order of their beginning
        self._messages: list[Any] = []  # the agent's messages while it worked, which some agents use for their answer
        self._status: Any = None
        self._raw: Any = None
        self.context = ""  # the id that the agent uses

    def take(self, event: Any) -> None:
        """Add a message, a task, or an update of a task."""
        self._raw, self.context = event, event.context_id or self.context
        match type(event).__name__:
            case "Message":
                for part in event.parts:  # they are no chunks
                    self._put(object(), [part])
            case "Task":
                self.task_id, self._status = event.id, event.status
                for place, artifact in enumerate(event.artifacts):
                    self._put(artifact.artifact_id or place, artifact.parts)
                if event.status.state not in WORKING:
                    history = _last_turn(event.history)
                    self._messages = [*history, *(each for each in self._messages if each not in history)]
                elif event.status.message.parts and event.status.message not in self._messages[-1:]:
                    self._messages.append(event.status.message)
            case "TaskArtifactUpdateEvent":
                self.task_id = event.task_id or self.task_id
                self._put(event.artifact.artifact_id or object(), event.artifact.parts, appends=event.append)
            case "TaskStatusUpdateEvent":
                self.task_id, self._status = event.task_id, event.status
                if event.status.state in WORKING and event.status.message.parts:
                    self._messages.append(event.status.message)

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

    @property
    def is_bare(self) -> bool:
        """Whether the task has completed without an artifact or a last message. Its history may have the answer."""
        is_completed = self._status is not None and self._status.state == TaskState.TASK_STATE_COMPLETED
        return is_completed and not self._status.message.parts and not any(self._parts.values())

    def reply(self) -> Reply:
        """Return the reply, once the task has ended or asks something."""
        if self.is_empty:
            return Reply(error="the agent said nothing")
        pieces = [each for each in self._parts.values() if each]
        if self._status is None:
            return Reply.of_pieces(pieces, self._raw)
        state, last = self._status.state, [*map(from_a2a, self._status.message.parts)]
        if state not in {TaskState.TASK_STATE_COMPLETED, *ASKING, *WORKING}:
            earlier = self._earlier()
            bare = f"the task is {TaskState.Name(state)}" + (f", after: {describe(earlier[-1:])}" if earlier else "")
            return Reply(self._raw, error=describe(last) or bare)
        result = [part for each in pieces for part in each]
        if self.asks or not result:
            reply = Reply.of_pieces([*pieces, *([each] for each in last or self._earlier())], self._raw, asks=self.asks)
            return replace(reply, needs_auth=state == TaskState.TASK_STATE_AUTH_REQUIRED)
        if self._is_mesh and not last and RESULT in self._parts:
            emitted = [each for id, each in self._parts.items() if id != RESULT]
            if all(str(id).partition("-")[0] in (OUTPUT, RESULT) for id in self._parts):  # else an executor named them
                return Reply.of_task([part for each in emitted for part in each], self._parts[RESULT], self._raw)
        reply = Reply.of_pieces(pieces, self._raw)
        new = [each for each in last if each not in result and each.text not in ("", reply.text)]
        # Callers rely on a result of text or data, which a closing "Done" must not change.
        if is_plain(result) and all(each.text is not None for each in new):
            return replace(reply, remark=describe(new))
        return Reply.of_pieces([*pieces, *([each] for each in new)], self._raw)

    def _earlier(self) -> list[Part]:
        """What the agent has sent during this turn. The progress of a task in a mesh is never its answer."""
        own = (
            each for each in self._messages if not (self._is_mesh and each.message_id.startswith(f"{self.task_id}-"))
        )
        return [from_a2a(part) for each in own for part in each.parts]


def is_plain(parts: Sequence[Part]) -> bool:
    """Whether one text or one value holds all that is in ``parts``. Several files of text would lose their names."""
    if all(each.text is not None for each in parts):
        return len({each.filename for each in parts}) <= 1
    return len(parts) == 1 and parts[0].data is not None


def _last_turn(history: Sequence[Any]) -> list[Any]:
    """The messages after the user's last one."""
    return [*takewhile(lambda each: each.role != Role.ROLE_USER, reversed(history))][::-1]
