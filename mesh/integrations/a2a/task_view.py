"""Converts the events of a durable task to an A2A task and its updates, equally on gateways with equal options."""

from copy import deepcopy
from typing import Any

from a2a.server.tasks.task_manager import append_artifact_to_task
from a2a.types import (
    Artifact,
    Message,
    Role,
    Task,
    TaskArtifactUpdateEvent,
    TaskState,
    TaskStatus,
    TaskStatusUpdateEvent,
)
from google.protobuf.timestamp_pb2 import Timestamp

from gossamer.crdt.typed.schema_reader import Schema
from gossamer.mesh.integrations.a2a.output import Output
from gossamer.mesh.integrations.a2a.parts import to_a2a
from gossamer.mesh.integrations.a2a.raw import Fragments, unpacked
from gossamer.mesh.integrations.gateway.base.mesh_access import is_answer, value_of
from gossamer.mesh.integrations.gateway.base.values import result_refusal, to_parts
from gossamer.mesh.messaging.content.part import Part

STATES = {
    "created": TaskState.TASK_STATE_SUBMITTED,
    "pending": TaskState.TASK_STATE_SUBMITTED,
    "waiting_input": TaskState.TASK_STATE_INPUT_REQUIRED,
    "waiting_auth": TaskState.TASK_STATE_AUTH_REQUIRED,
    "completed": TaskState.TASK_STATE_COMPLETED,
    "failed": TaskState.TASK_STATE_FAILED,
    "canceled": TaskState.TASK_STATE_CANCELED,
    "rejected": TaskState.TASK_STATE_REJECTED,
}  # all other states count as working
ENDED = frozenset({STATES[each] for each in ("completed", "failed", "canceled", "rejected")})
ASKING = frozenset({TaskState.TASK_STATE_INPUT_REQUIRED, TaskState.TASK_STATE_AUTH_REQUIRED})
BETWEEN_RUNS = frozenset({"pending", "retrying", "recovering", "failed"})  # the function runs again after these
OUTPUT = "output"  # the artifact with the text that a task has emitted
RESULT = "result"  # the artifact with its result
EMPTIED = (Part(text=""),)  # what is left of output that was withdrawn
REPEATS = "gossamer.repeats"  # in the metadata of a question whose answer the task has refused; see ``question_id``
REFUSAL = "gossamer.refusal"  # beside that: the reason
SHAPE = "gossamer.shape"  # in the metadata of the task of a stream: see ``Reply.shape``
OMITTED = "omitted"  # in the same place: why the task has no artifact

CONTROL = "urn:gossamer:task-control:1"
"""An extension for what A2A cannot express. With it, each event has these fields in its metadata under this name:
``seq`` (from 1, without gaps), ``phase`` (the state in the mesh), ``progress`` (0 to 1), ``text``, ``attempt`` and
``epoch``. A message to the task with ``{"do": "pause"}`` under this name (or ``resume``, ``retry``) is a command.
"""


class View:
    """Converts each event to A2A updates, and keeps the current A2A task.

    An A2A task has one question at a time. If several are open, this shows the oldest, which a message answers.
    ``result`` is the schema of the task's result. ``keep_output`` is as in ``A2AGateway``.
    """

    def __init__(
        self,
        id: str,
        context_id: str,
        history: list[Any],
        result: Schema,
        *,
        control: bool = False,
        keep_output: bool = False,
    ) -> None:
        self._fragments = Fragments()
        self._result = result
        self.question = ""  # the name of the last question shown
        self.takes_answer = False  # to that one; an executor reports earlier that it asks, and may then continue alone
        self._ids = {"task_id": id, "context_id": context_id}
        self._control = control
        self._keep_output = keep_output
        self.seq = 0
        self.state = TaskState.TASK_STATE_SUBMITTED
        self._has_begun = False
        self._task = Task(id=id, context_id=context_id, history=history, status=TaskStatus(state=self.state))
        self._attempts = self._epoch = 0
        self._last_text: Any = None
        self.has_executor_event = self._executor_ended = False  # an executor sent an event; it sent a final state
        self._has_own_time = False  # an executor has given the time of the status
        self.message: Any = None  # what an executor answered instead of a task
        self._output = Output()
        self._last: Any = None  # the last event
        self._finished: list[Any] = []  # the artifacts of an executor's finished turns
        self._is_turn_stale = False  # its current turn was interrupted
        self._held_end: Any = None  # an executor's final event, until the task may end

    @property
    def is_over(self) -> bool:
        return self.state in ENDED

    @property
    def is_asking(self) -> bool:
        return self.state in ASKING

    def task(self, at_ms: int | None = None) -> Any:
        """Return the current task. ``at_ms`` is when it reached its state, unless an executor has reported that."""
        found = Task()
        found.CopyFrom(self._task)
        if at_ms is not None and not self._has_own_time:
            found.status.timestamp.FromMilliseconds(at_ms)
        return found

    def changes_from(self, other: View) -> list[Any]:
        """Return the updates for a client that has followed another history. A2A cannot remove an artifact."""
        new = self._task
        old = other._task
        fields = {**self._ids, "metadata": {CONTROL: self._phase(self._last)} if self._control else None}
        changed = [each for each in new.artifacts if each not in old.artifacts]
        updates = [TaskArtifactUpdateEvent(artifact=each, **fields) for each in changed]
        return [*updates, TaskStatusUpdateEvent(status=new.status, **fields)]

    def take(self, event: Any, *, may_end: bool = True) -> list[Any]:
        """Apply ``event``, and return the updates for clients.

        Unless the task ``may_end``, a final state that an executor reports waits for the end of the task.
        """
        value = self._fragments.join(event.value)
        was_asking = self.is_asking
        raw = unpacked(value)
        dropped = self._drop_failed_tries(event)
        self._follow_runs(event)
        if not may_end and isinstance(raw, Task | TaskStatusUpdateEvent) and raw.status.state in ENDED:
            self._held_end = raw
            updates = []
        elif self._held_end is not None and STATES.get(event.state) in ENDED:
            updates = self._executor(event, self._held_end)
            self._held_end = None
        elif value is None and event.value is not None:
            updates = []
        elif self.has_executor_event or raw is not None:
            updates = self._executor(event, raw)
        elif was_asking and event.state == "waiting_input":
            updates = self._artifacts(event) if event.value is not None and event.question is None else []
        else:
            updates = self._mesh(event)
            self.takes_answer = self.is_asking
            if self.is_asking and not was_asking:
                self.question = event.text
        updates = [*dropped, *updates]
        if self._control and not updates and not self._executor_ended:
            updates = [TaskStatusUpdateEvent(status=self._task.status, **self._ids)]
        self.seq = event.seq
        self._epoch = event.epoch
        for each in (*updates, self._task):
            if self._control:
                each.metadata[CONTROL] = self._phase(event)
        return updates

    def _drop_failed_tries(self, event: Any) -> list[Any]:
        """Remove the output of the tries that have ended without a result."""
        if not event.voided:
            return []
        updates = [self._replace(id, []) for id in self._output.drop_values(event.voided)]
        if self._output.drop_texts(event.voided):
            updates.append(self._replace(OUTPUT, self._output.texts))
        return updates

    def _replace(self, id: str, parts: list[Part]) -> Any:
        """Replace an artifact. A2A cannot remove one, and requires a part, so no parts become an empty text."""
        new = Artifact(artifact_id=id, name=id, parts=map(to_a2a, parts or EMPTIED))
        next(artifact for artifact in self._task.artifacts if artifact.artifact_id == id).CopyFrom(new)
        return TaskArtifactUpdateEvent(artifact=new, **self._ids)

    def _follow_runs(self, event: Any) -> None:
        """Note where the function begins again, and where it has recorded something."""
        last = self._last
        self._last = event
        if last is None or event.state in BETWEEN_RUNS:
            return
        if event.epoch != self._epoch or last.state in BETWEEN_RUNS:
            self._output.restart()
            self._is_turn_stale = True
            self._held_end = None
        elif not event.is_report:
            self._output.settle()

    def _executor(self, event: Any, raw: Any) -> list[Any]:
        """Apply an event of a task with an ``AgentExecutor``, which reports the task's state itself."""
        is_first = not self.has_executor_event
        self.has_executor_event = True
        if is_answer(event) and (isinstance(raw, Message) or (raw is None and self.takes_answer)):
            add_message(self._task, self._message(Role.ROLE_USER, to_parts(value_of(event))) if raw is None else raw)
            return [self._reach(TaskState.TASK_STATE_WORKING)]
        if isinstance(raw, Message):
            self.message = raw
            raw.context_id = self._ids["context_id"]
            return [self._reach(TaskState.TASK_STATE_COMPLETED, raw)]
        if raw is None:
            return self._beside_executor(event)
        if self._is_turn_stale and event.question is None:
            self._task.ClearField("artifacts")
            self._task.artifacts.extend(self._finished)
        self._is_turn_stale = False
        if event.question is not None:
            self._finished = [deepcopy(each) for each in self._task.artifacts]
            self.question = event.text
            self.takes_answer = True
            if raw.status == self._task.status:
                return []  # it has reported that during its turn
        apply_event(self._task, raw)
        if not isinstance(raw, TaskArtifactUpdateEvent):
            self.state = raw.status.state
            self._has_own_time = raw.status.HasField("timestamp")
            self._executor_ended = self.is_over
        if isinstance(raw, Task) and not is_first:  # another node has begun the turn again
            return [TaskStatusUpdateEvent(status=raw.status, **self._ids)]
        return [raw]

    def _beside_executor(self, event: Any) -> list[Any]:
        """Apply what the executor has not reported itself: the end of its task, or a retry."""
        if self.is_over and event.state == "pending":
            self._executor_ended = False
            return [self._reach(TaskState.TASK_STATE_WORKING)]
        if self._executor_ended or (state := STATES.get(event.state)) not in ENDED:
            return []
        has_failed = event.state in ("failed", "rejected")
        return [self._reach(state, self._message(Role.ROLE_AGENT, [Part(text=event.text)]) if has_failed else None)]

    def _reach(self, state: Any, message: Any = None) -> Any:
        update = TaskStatusUpdateEvent(status=status(state, message), **self._ids)
        apply_event(self._task, update)
        self.state = state
        self.takes_answer = False
        self._has_own_time = False
        return update

    def _mesh(self, event: Any) -> list[Any]:
        """Apply an event of a native task."""
        was_asking = self.is_asking
        before = self.state
        self._has_begun = self._has_begun or event.state != "pending"
        self.state = STATES.get(event.state, TaskState.TASK_STATE_WORKING)
        if event.state == "pending" and self._has_begun:
            self.state = TaskState.TASK_STATE_WORKING  # it moves to another node
        self._attempts += event.state in ("retrying", "failed")
        updates = []
        is_answered = was_asking and is_answer(event)
        if was_asking and not self.is_asking:
            self._close_question(value_of(event) if is_answered else None)
        if event.state == "completed" and (refusal := result_refusal(event.value, self._task.id)):
            self.state = TaskState.TASK_STATE_FAILED
            return [self._status(self._message(Role.ROLE_AGENT, [Part(text=refusal)]))]
        if event.value is not None and not self.is_asking and not is_answered:
            updates = self._artifacts(event)
        message = None if was_asking and not self.is_over else self._status_message(event)
        if self.state != before or message is not None:
            updates.append(self._status(message))
        return updates

    def _status(self, message: Any) -> Any:
        reached = status(self.state, message)
        self._task.status.CopyFrom(reached)
        return TaskStatusUpdateEvent(status=reached, **self._ids)

    def _status_message(self, event: Any) -> Any:
        """Return the status message for this event: the task's question, its error, or its progress text."""
        if self.is_asking:
            return self._question_message(event)
        # The text of any other event is internal, such as the name of a step. Only the extension has that.
        is_new = event.is_report and event.text not in ("", self._last_text)
        if event.state in ("failed", "rejected") or (is_new and event.state == "processing"):
            self._last_text = event.text
            return self._message(Role.ROLE_AGENT, [Part(text=event.text)])
        return None

    def _question_message(self, event: Any) -> Any:
        """Return the message for a question. One that is asked again keeps its id, or names that of the first time."""
        parts = [Part(text=event.question or event.text), *to_parts(value_of(event))]
        message = self._message(Role.ROLE_AGENT, parts)
        history = self._task.history
        if event.text != self.question or not history:
            return message
        if history[-1].role == Role.ROLE_AGENT:
            if history[-1].parts == message.parts:
                message.CopyFrom(history[-1])
            del history[-1]  # it had no answer, and is open again
        elif len(history) > 1:
            message.metadata[REPEATS] = question_id(history[-2])
            message.metadata[REFUSAL] = event.refusal
        return message

    def _close_question(self, answer: Any) -> None:
        """Move a question and its answer to the history."""
        self._task.history.append(self._task.status.message)
        if answer is not None:
            self._task.history.append(self._message(Role.ROLE_USER, to_parts(answer)))

    def _message(self, role: Any, parts: list[Part]) -> Any:
        id = f"{self._ids['task_id']}-{self.seq}"
        return Message(message_id=id, role=role, parts=map(to_a2a, parts), **self._ids)

    def _artifacts(self, event: Any) -> list[Any]:
        """Add the task's output: text is appended to one artifact, and any other value gets its own."""
        if not (parts := to_parts(value_of(event, self._result))):
            return []
        is_text = event.state != "completed" and all(each.text is not None and not each.filename for each in parts)
        id = OUTPUT if is_text else RESULT if event.state == "completed" else f"{OUTPUT}-{event.seq}"
        if is_replaced := is_text and self._output.add_text(parts, event.step_try):
            parts = self._output.texts
        elif id not in (OUTPUT, RESULT) and not self._output.add_value(id, parts, event.step_try):
            return []
        # Clients join all artifacts, so a result that was streamed would be their answer twice.
        was_streamed = id == RESULT and self._output.equals(parts)
        dropped = [self._replace(OUTPUT, [])] if was_streamed and not self._keep_output else []
        name = next((each.filename for each in parts if each.filename), "")
        new = Artifact(artifact_id=id, name=name or id, parts=map(to_a2a, parts))
        known = next((each for each in self._task.artifacts if each.artifact_id == id), None)
        if known is None:
            self._task.artifacts.append(new)
        elif is_replaced:
            known.CopyFrom(new)
        else:
            known.parts.extend(new.parts)
        appends = known is not None and not is_replaced
        return [*dropped, TaskArtifactUpdateEvent(artifact=new, append=appends, last_chunk=not is_text, **self._ids)]

    def _phase(self, event: Any) -> dict[str, Any]:
        return {
            "seq": event.seq, "phase": event.state, "progress": event.progress, "text": event.text,
            "attempt": self._attempts + 1, "epoch": event.epoch,
        }  # fmt: skip


def question_id(message: Any) -> str:
    """Return the id of the message in which a question was first asked."""
    return str(dict(message.metadata).get(REPEATS, message.message_id))


def apply_event(task: Any, event: Any) -> None:
    """Change ``task`` by an event of an executor, as the SDK's server does. The event gets the ids of the task."""
    if isinstance(event, Task):
        event.id = task.id
        event.context_id = task.context_id
        task.CopyFrom(event)
        return
    event.task_id = task.id
    event.context_id = task.context_id
    if isinstance(event, TaskArtifactUpdateEvent):
        append_artifact_to_task(task, event)
        return
    if task.status.HasField("message"):
        task.history.append(task.status.message)
    if event.metadata:
        task.metadata.MergeFrom(event.metadata)
    task.status.CopyFrom(event.status)


def add_message(task: Any, message: Any) -> None:
    """Add a message of the user to the history of ``task``, after the question that it answers."""
    if task.status.HasField("message"):
        task.history.append(task.status.message)
        task.status.ClearField("message")
    task.history.append(message)
    task.history[-1].task_id = task.id
    task.history[-1].context_id = task.context_id


def status(state: Any, message: Any = None) -> Any:
    now = Timestamp()
    now.GetCurrentTime()
    return TaskStatus(state=state, message=message, timestamp=now)
