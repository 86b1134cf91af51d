"""Implements the A2A method ``ListTasks``: pages of tasks, the most recently changed one first."""

import asyncio
from contextlib import suppress
from typing import Any

from a2a.types import ListTasksResponse
from a2a.utils.constants import DEFAULT_LIST_TASKS_PAGE_SIZE
from a2a.utils.errors import InvalidParamsError, TaskNotFoundError
from a2a.utils.task import (
    ListTasksCursor,
    apply_history_length,
    decode_list_tasks_cursor,
    encode_list_tasks_cursor,
    validate_history_length,
    validate_page_size,
)

from gossamer.mesh.integrations.a2a.questions import note_shown
from gossamer.mesh.integrations.a2a.request_info import RequestInfo
from gossamer.mesh.integrations.a2a.task_origins import context_of
from gossamer.mesh.integrations.a2a.tasks import Tasks, a2a_errors, snapshot

AT_ONCE = 32  # tasks that are read at the same time


async def listed(tasks: Tasks, info: RequestInfo, params: Any) -> Any:
    """One page of the tasks that this caller sent. Raises ``InvalidParamsError``."""
    validate_history_length(params)
    size = params.page_size if params.HasField("page_size") else DEFAULT_LIST_TASKS_PAGE_SIZE
    validate_page_size(size)
    cursor = decode_list_tasks_cursor(params.page_token) if params.page_token else None
    if params.page_token and cursor is None:
        raise InvalidParamsError("invalid page token: it was not issued by a gateway")
    with a2a_errors():
        ids = await info.access.task_ids()
    slots = asyncio.Semaphore(AT_ONCE)
    views = {}

    async def read(id: str) -> None:
        async with slots:
            with suppress(TaskNotFoundError):
                task = await tasks.find(info, id)
                if params.context_id in ("", context_of(task)) and (view := await tasks.now(task)).message is None:
                    views[id] = task, view

    await asyncio.gather(*map(read, ids))
    found = [snapshot(view, task) for task, view in views.values()]
    since = params.status_timestamp_after.ToNanoseconds() if params.HasField("status_timestamp_after") else None
    found = [
        each
        for each in found
        if (not params.status or each.status.state == params.status)
        and (since is None or each.status.timestamp.ToNanoseconds() >= since)
    ]
    found.sort(key=lambda each: _cursor(each).sort_key(), reverse=True)
    rest = found if cursor is None else [each for each in found if _cursor(each).sort_key() < cursor.sort_key()]
    page = [apply_history_length(each, params) for each in rest[:size]]
    for each in page:
        await note_shown(*views[each.id])
        if not params.include_artifacts:
            each.ClearField("artifacts")
    more = encode_list_tasks_cursor(_cursor(rest[size - 1])) if len(rest) > size else ""
    return ListTasksResponse(tasks=page, next_page_token=more, page_size=size, total_size=len(found))


def _cursor(task: Any) -> Any:
    return ListTasksCursor(task.status.timestamp.ToNanoseconds(), task.id)
