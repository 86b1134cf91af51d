"""Turns the events of a task into the result of its tool."""

from dataclasses import dataclass, field
from typing import Any

import mcp_types as types
import msgspec

from gossamer.crdt.typed.schema_reader import Schema
from gossamer.mesh.extensions.agents.large_values import VALUE_BYTES_MAX
from gossamer.mesh.integrations.gateway.base.mesh_access import Event, is_answer, value_of
from gossamer.mesh.integrations.gateway.base.values import is_file, parts_in, result_refusal
from gossamer.mesh.integrations.mcp.content import failure, to_contents, to_task_result
from gossamer.mesh.messaging.content.part import Part

ENDED = frozenset({"completed", "failed", "canceled", "rejected"})


@dataclass(slots=True)
class EmittedFiles:
    """The files that a task has emitted, up to ``VALUE_BYTES_MAX`` in all. The others are only counted."""

    kept: list[tuple[Part, tuple[str, int] | None]] = field(default_factory=list)  # each with its step's try
    size: int = 0
    omitted: int = 0

    def add(self, event: Event) -> None:
        if voided := event.voided:
            self.size -= sum(len(msgspec.msgpack.encode(part)) for part, step_try in self.kept if step_try in voided)
            self.kept = [(part, step_try) for part, step_try in self.kept if step_try not in voided]
        for part in filter(is_file, parts_in(emitted_by(event))):
            self.size += len(msgspec.msgpack.encode(part))
            if self.size <= VALUE_BYTES_MAX:
                self.kept.append((part, event.step_try))
            else:
                self.omitted += 1

    def content(self, task: str) -> list[Any]:
        note = (
            f"The emitted files are above the limit of {VALUE_BYTES_MAX >> 20} MiB, so {self.omitted} of them are "
            f"missing. `gossamer task watch {task}` shows them"
        )
        parts = [part for part, _ in self.kept]
        return to_contents([*parts, Part(text=note)] if self.omitted else parts or None)


def emitted_by(event: Event) -> Any:
    """What a task has emitted with this event, or None. The events of an ``AgentExecutor`` are only for A2A."""
    is_other = event.question is not None or event.state in ENDED or is_answer(event)
    return None if is_other else value_of(event)


def result_of(task: str, end: Event, schema: Schema, files: EmittedFiles) -> types.CallToolResult:
    """The result of a task whose last event is ``end``. ``schema`` is that of its return value."""
    if end.state != "completed":
        verb = "failed" if end.state == "failed" else f"was {end.state}"
        result = failure(f"the task {verb}: {end.text} (its id is {task})")
    elif refusal := result_refusal(end.value, task):
        result = failure(refusal)
    else:
        result = to_task_result(value_of(end, schema), schema)
    result.content += files.content(task)
    return result
