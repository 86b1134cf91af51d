"""Assembles the reply of an A2A agent outside of the mesh from its events."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from hashlib import blake2b
from itertools import takewhile
from typing import Any

from a2a.types import Role, TaskState

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.a2a.parts import doubtful_in, from_a2a
from gossamer.mesh.integrations.a2a.task_view import EMPTIED, OMITTED, OUTPUT, REFUSAL, RESULT, SHAPE, question_id
from gossamer.mesh.integrations.gateway.backends.base import Reply, describe
from gossamer.mesh.messaging.content.part import Part

WORKING = frozenset({TaskState.TASK_STATE_SUBMITTED, TaskState.TASK_STATE_WORKING})
ASKING = frozenset({TaskState.TASK_STATE_INPUT_REQUIRED, TaskState.TASK_STATE_AUTH_REQUIRED})
ERROR_CHARS_MAX = 1000  # length of the artifacts of a failed task, in its error

log = escaping_logger("gossamer.gateway")


class ReplyBuilder:
    """The reply to one turn. ``on_part`` receives each new part, and ``on_void`` those that are replaced.

    ``task_id`` is the task that the turn continues, if any. ``is_mesh``: the agent is a gateway of a mesh.
    """

    def __init__(
        self,
        on_part: Callable[[Part], None] | None,
        task_id: str = "",
        *,
        is_mesh: bool = False,
        on_void: Callable[[Sequence[Part]], None] | None = None,
    ) -> None:
        self._on_part = on_part
        self._on_void = on_void
        self.task_id = task_id
        self._is_mesh = is_mesh
        self._is_answer = bool(task_id)
        self._artifacts: dict[str | int, list[list[Part]]] = {}  # in the order of their beginning, each in pieces
        self._continued: set[str | int] = set()  # those whose beginning may be from an earlier turn
        self._messages: list[Any] = []  # the agent's messages while it worked, which some agents use for their answer
        self._status: Any = None
        self._is_status_old = False  # it may be the question that this turn answers
        self._raw: Any = None
        self._shape = "value" if is_mesh else ""
        self.context = ""  # the id that the agent uses

    def take(self, event: Any) -> None:
        """Add a message, a task, or an update of a task."""
        is_first = self.is_empty
        if self._has_message:
            self._messages.append(self._raw)
        self._raw = event
        self.context = event.context_id or self.context
        match type(event).__name__:
            case "Message":
                self._report(self._read(event.parts))
            case "Task":
                self.task_id = event.id
                self._status = event.status
                self._is_status_old = is_first and self._is_answer and self.asks
                if self._is_mesh and OMITTED in event.metadata:
                    raise RuntimeError(f"the stream broke, and the remaining output is lost: {event.metadata[OMITTED]}")
                if self._is_mesh and SHAPE in event.metadata:
                    self._shape = str(event.metadata[SHAPE])
                for place, artifact in enumerate(event.artifacts):
                    self._put(artifact.artifact_id or place, artifact.parts, are_chunks=True)
                if event.status.state not in WORKING:
                    history = _last_turn(event.history)
                    self._messages = [*history, *(each for each in self._messages if each not in history)]
                elif event.status.message.parts and event.status.message not in self._messages[-1:]:
                    self._messages.append(event.status.message)
            case "TaskArtifactUpdateEvent":
                self.task_id = event.task_id or self.task_id
                key = event.artifact.artifact_id or len(self._artifacts)
                if event.append and key not in self._artifacts:
                    self._continued.add(key)
                self._put(key, event.artifact.parts, appends=event.append, are_chunks=self._is_mesh and key == OUTPUT)
            case "TaskStatusUpdateEvent":
                self.task_id = event.task_id
                self._status = event.status
                self._is_status_old = False
                if event.status.state in WORKING and event.status.message.parts:
                    self._messages.append(event.status.message)
                elif event.status.state == TaskState.TASK_STATE_AUTH_REQUIRED:  # the stream may stay open for long
                    asked = describe(map(from_a2a, event.status.message.parts))
                    log.warning("the task %.100r waits for an authorization: %.1000r", self.task_id, asked)

    def complete(self, task: Any) -> None:
        """Add what only the stored ``task`` has: artifacts of earlier turns, and its history."""
        if task.status.state != TaskState.TASK_STATE_COMPLETED:
            return
        self._on_part = None  # it has already received the earlier turns
        self._on_void = None
        if self.is_bare or self.is_left_open:
            self.take(task)
            return
        own = self._artifacts
        self._artifacts = {}
        unnamed = [_parts_of(pieces) for key, pieces in own.items() if isinstance(key, int)]
        for place, artifact in enumerate(task.artifacts):
            key = artifact.artifact_id or -1 - place
            parts = [*map(from_a2a, artifact.parts)]
            if key in own and (key not in self._continued or parts == _parts_of(own[key])):
                self._artifacts[key] = own[key]
            elif parts not in unnamed:
                self._artifacts[key] = [parts]
        self._artifacts |= {key: pieces for key, pieces in own.items() if key not in self._artifacts}

    def _put(self, key: str | int, given: Iterable[Any], *, appends: bool = False, are_chunks: bool) -> None:
        """The first new part continues the last piece. Each further one begins a piece, unless they ``are_chunks``."""
        pieces = self._artifacts.setdefault(key, [[]])
        new = self._read(given)
        if not appends:
            if self._shape == "value" and str(key).partition("-")[0] == OUTPUT and new == [*EMPTIED]:
                new = []  # a task in a mesh has withdrawn this output
            if new[: len(known := _parts_of(pieces))] == known:  # a task repeats its artifacts
                new = new[len(known) :]
            else:
                pieces[:] = [[]]
                if self._on_void is not None:
                    self._on_void(known)
        pieces[-1] += new if are_chunks else new[:1]
        pieces += [] if are_chunks else [[each] for each in new[1:]]
        self._report(new)

    def _read(self, given: Iterable[Any]) -> list[Part]:
        if rounded := doubtful_in(given):
            log.warning("an A2A agent sent %r, which may have lost digits: have it send a string", max(rounded))
        return [*map(from_a2a, given)]

    def _report(self, parts: list[Part]) -> None:
        if self._on_part is not None:
            for part in parts:
                self._on_part(part)

    @property
    def _has_message(self) -> bool:
        return type(self._raw).__name__ == "Message"

    @property
    def _pieces(self) -> list[list[Part]]:
        return [piece for each in self._artifacts.values() for piece in each if piece]

    @property
    def _is_native(self) -> bool:
        """Whether the artifacts are those of a task in a mesh, and not of an executor that runs there."""
        return self._is_mesh and all(str(id).partition("-")[0] in (OUTPUT, RESULT) for id in self._artifacts)

    @property
    def is_empty(self) -> bool:
        """Whether no event has arrived."""
        return self._raw is None

    @property
    def is_working(self) -> bool:
        """Whether the task continues by itself."""
        return self._status is not None and self._status.state in WORKING and not self._has_message

    @property
    def is_left_open(self) -> bool:
        """Whether a message has come for a task that was working. If nothing follows, it is the answer."""
        return self._status is not None and self._status.state in WORKING and self._has_message

    @property
    def is_settled(self) -> bool:
        """Whether the task has ended or asked for input in this turn. An authorization may come by another way."""
        waits = WORKING | {TaskState.TASK_STATE_AUTH_REQUIRED, TaskState.TASK_STATE_UNSPECIFIED}
        return self._status is not None and self._status.state not in waits and not self._is_status_old

    @property
    def asks(self) -> bool:
        """Whether the task waits for input."""
        return self._status is not None and self._status.state in ASKING

    @property
    def question(self) -> str:
        """A digest that tells the open question from others with the same text, or "" if the task asks nothing."""
        if not self.asks:
            return ""
        message = self._status.message
        digest = blake2b(question_id(message).encode(), digest_size=16)
        for content in message.parts or [self._status.timestamp]:
            digest.update(content.SerializeToString(deterministic=True))
        return digest.hexdigest()

    @property
    def refusal(self) -> str | None:
        """Why a task in a mesh asks its question again after an answer, or None if it does not."""
        if self._is_status_old or not self.asks or REFUSAL not in self._status.message.metadata:
            return None
        return str(self._status.message.metadata[REFUSAL])

    @property
    def is_open(self) -> bool:
        """Whether there is a task that is not known to have ended."""
        return bool(self.task_id) and (self._status is None or self._status.state in WORKING | ASKING)

    @property
    def _is_completed(self) -> bool:
        return self._status is not None and self._status.state == TaskState.TASK_STATE_COMPLETED

    @property
    def is_bare(self) -> bool:
        """Whether the task has completed without an artifact or a last message. Its history may have the answer."""
        return self._is_completed and not (self._status.message.parts or self._pieces or self._has_message)

    @property
    def lacks_earlier(self) -> bool:
        """Whether the task has completed after an answer, and artifacts of earlier turns may belong to its result."""
        is_whole = type(self._raw).__name__ == "Task" or (self._is_native and bool(self._artifacts))
        return self._is_answer and self._is_completed and not is_whole

    def reply(self) -> Reply:
        """Return the reply, once the task has ended or asks something."""
        return replace(self._reply(), shape=self._shape)

    def _reply(self) -> Reply:
        if self.is_empty:
            return Reply(error="the agent sent no response")
        pieces = self._pieces + ([[from_a2a(each)] for each in self._raw.parts] if self._has_message else [])
        if self._status is None:
            return Reply.of_pieces([*([each] for each in self._earlier()), *pieces], self._raw)
        state = self._status.state
        last = [*map(from_a2a, self._status.message.parts)]
        if state not in {TaskState.TASK_STATE_COMPLETED, *ASKING, *WORKING}:
            earlier = self._earlier()
            bare = f"the task is {TaskState.Name(state)}" + (f", after: {describe(earlier[-1:])}" if earlier else "")
            output = Reply.of_pieces([] if self._is_native and last else pieces)
            text = describe([Part(text=output.text), *(each for each in output.parts if each.text is None)])
            more = f"\nIts output was: {text[-ERROR_CHARS_MAX:]}" if text not in describe(last) else ""
            return Reply(self._raw, error=(describe(last) or bare) + more)
        result = _parts_of(pieces)
        if self.asks or not result:
            reply = Reply.of_pieces([*pieces, *([each] for each in last or self._earlier())], self._raw, asks=self.asks)
            return replace(reply, needs_auth=state == TaskState.TASK_STATE_AUTH_REQUIRED, remark=self.refusal or "")
        if self._is_native and not last and RESULT in self._artifacts:
            emitted = [piece for id, each in self._artifacts.items() if id != RESULT for piece in each]
            return Reply.of_task(_parts_of(emitted), _parts_of(self._artifacts[RESULT]), self._raw)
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


def _parts_of(pieces: Iterable[list[Part]]) -> list[Part]:
    return [part for each in pieces for part in each]


def _last_turn(history: Sequence[Any]) -> list[Any]:
    """The messages after the user's last one."""
    return [*takewhile(lambda each: each.role != Role.ROLE_USER, reversed(history))][::-1]
