"""Tasks as MCP tools: the call returns when the task ends, reports its progress, and cancels it."""

from __future__ import annotations

import asyncio
import json
import logging
from contextlib import aclosing
from typing import Any

import anyio
import mcp_types as types

from mesh.gateway.base.mesh_access import Event, MeshAccess, Offer
from mesh.gateway.base.values import to_json
from mesh.gateway.mcp.content import to_result

CANCEL_S = 15.0  # longer than a cancel waits for a majority
NO_PROGRESS = frozenset({"waiting_input", "completed", "failed", "canceled", "rejected"})
RISE = 1e-6  # progress has to rise with each report, also where only the text is new

log = logging.getLogger("gossamer.gateway")

ANSWER = types.Tool(
    name="answer_task",
    description="Answer the question that a task has asked, and wait for its result.",
    input_schema={
        "type": "object",
        "properties": {
            "task": {"type": "string"},
            "answer": {},
            "question": {"type": "string"},
            "after": {"type": "integer"},
        },
        "required": ["task", "answer"],
    },
)


class TaskTools:
    """The calls of one server that wait for tasks."""

    def __init__(self) -> None:
        self._waits: set[asyncio.Timeout] = set()
        self._is_closed = False

    async def run(self, ctx: Any, access: MeshAccess, offer: Offer, arguments: dict[str, Any]) -> types.CallToolResult:
        """Submit a task, and wait for its result or its question."""
        try:
            id = await access.submit(offer.name, arguments)
        except Exception as failed:  # noqa: BLE001 - the model may fix it
            return _text(str(failed), is_error=True)
        return await self._wait(ctx, access, id, 0)

    async def answer(self, ctx: Any, access: MeshAccess, arguments: dict[str, Any]) -> types.CallToolResult:
        """Answer a question of a task, and wait for its result or its next question."""
        id, after, question = str(arguments.get("task", "")), arguments.get("after", 0), arguments.get("question")
        try:
            await access.answer(id, arguments.get("answer"), None if question is None else str(question))
        except Exception as failed:  # noqa: BLE001 - the model may fix it
            return _text(str(failed), is_error=True)
        return await self._wait(ctx, access, id, after if isinstance(after, int) else 0)

    def close(self) -> None:
        """The server stops. Calls return now, and their tasks continue: no client has asked to cancel them."""
        self._is_closed = True
        while self._waits:
            self._waits.pop().reschedule(0)

    async def _wait(self, ctx: Any, access: MeshAccess, id: str, after: int) -> types.CallToolResult:
        until_closed = asyncio.timeout(0 if self._is_closed else None)
        try:
            async with until_closed:
                self._waits.add(until_closed)
                return await _follow(ctx, access, id, after)
        except asyncio.CancelledError:
            if not self._is_closed:
                await _cancel(access, id)
            raise
        except Exception as failed:  # noqa: BLE001 - whatever happened to it is for the model to read
            stopped = f"the gateway was stopped. The task continues: `gossamer task watch {id}` shows its result"
            return _text(stopped if until_closed.expired() else str(failed), is_error=True)
        finally:
            self._waits.discard(until_closed)


async def _follow(ctx: Any, access: MeshAccess, id: str, after: int) -> types.CallToolResult:
    """Report progress until the task has ended, or waits for an answer."""
    shown, last = 0.0, None
    async with aclosing(access.events(id, after)) as events:
        async for last in events:
            # Earlier events may show a question that has its answer by now, or an end that was followed by a retry.
            if last.state == "waiting_input" and last.text in (questions := await access.questions(id)):
                return _question(id, last, questions)
            text = last.value if isinstance(last.value, str) else last.text
            if last.state not in NO_PROGRESS and (text or last.progress > shown):
                shown = max(last.progress, shown + RISE)
                await ctx.session.report_progress(shown, 1.0, text or None)
    if last is None:
        return _text("the task has ended without a word", is_error=True)
    if last.state == "completed":
        return to_result(last.value, None)
    return _text(f"the task was {last.state}: {last.text}", is_error=True)


async def _cancel(access: MeshAccess, id: str) -> None:
    with anyio.move_on_after(CANCEL_S, shield=True):  # the SDK cancels whatever is awaited from now on
        try:
            await access.cancel(id)
        except Exception as failed:  # noqa: BLE001 - the client no longer listens
            log.warning("a client canceled its call, and the task %s could not be canceled: %s", id, failed)


def _question(id: str, event: Event, questions: list[str]) -> types.CallToolResult:
    data = "" if event.value is None else f" {json.dumps(to_json(event.value), ensure_ascii=False)}"
    others = ", ".join(repr(each) for each in questions if each != event.text)
    also = f"It also waits for: {others}. Each answer returns the next question.\n" if others else ""
    how = json.dumps({"task": id, "question": event.text, "answer": "…", "after": event.seq}, ensure_ascii=False)
    return _text(
        f"The task asks: {event.question or event.text}{data}\n{also}Ask the user, then call {ANSWER.name} with {how}"
    )


def _text(text: str, *, is_error: bool = False) -> types.CallToolResult:
    return types.CallToolResult(content=[types.TextContent(text=text)], is_error=is_error)
