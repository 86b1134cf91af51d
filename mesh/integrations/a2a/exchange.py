"""Runs one turn with an external A2A agent: sends a message, and follows its task until it ends or needs input."""

import asyncio
import json
from contextlib import aclosing
from random import Random
from typing import Any

import httpx
from a2a.client import Client
from a2a.types import GetTaskRequest
from a2a.utils.errors import A2AError

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.gateway.http.retry_after import pause_behind
from gossamer.transport.backoff import Backoff

POLL_S = 0.05  # interval for polling a task that is not streamed
POLL_MAX_S = 2.0  # the pause doubles up to this
LINGER_S = 1.0  # for more events after a task has ended or asked: some agents keep the stream open
OUTAGE_S = 20.0  # how long failed polls of a task are retried; less than a call's default timeout
TRANSIENT_STATUSES = (408, 429, 500, 502, 503, 504)  # statuses after which the same request may succeed
DATA_CHARS_MAX = 1000  # length of the data of an error, in its text

log = escaping_logger("gossamer.gateway")


async def exchange(client: Client, request: Any, builder: ReplyBuilder) -> None:
    """Send ``request``, and pass what follows to ``builder`` until the task has ended or asks something."""
    try:
        await _read(client, request, builder)
    except A2AError as failed:
        is_running = builder.is_working or builder.is_left_open
        if not _is_transient(failed) or not (is_running or builder.is_settled):
            raise
        if is_running:
            log.warning("the stream of the task %.100r broke, so the task is polled: %.300s", builder.task_id, failed)
            builder.take(await _get(client, GetTaskRequest(id=builder.task_id)))
    backoff = Backoff(POLL_S, POLL_MAX_S, Random())
    is_polled = builder.is_working
    while builder.is_working:
        await asyncio.sleep(backoff.next_s())
        builder.take(await _get(client, GetTaskRequest(id=builder.task_id, history_length=0)))
    if builder.is_left_open or builder.lacks_earlier or (builder.is_bare and (is_polled or not builder.reply().parts)):
        try:
            builder.complete(await _get(client, GetTaskRequest(id=builder.task_id)))
        except A2AError as failed:  # an agent need not keep a task that has ended
            report = log.warning if builder.lacks_earlier else log.info
            report("the task %.100r cannot be read, so its result has only this turn: %.300r", builder.task_id, failed)
    if builder.is_left_open:
        log.warning("an A2A agent has left its task %.100r unfinished: its last message is the result", builder.task_id)


async def _read(client: Client, request: Any, builder: ReplyBuilder) -> None:
    async with aclosing(client.send_message(request)) as events:
        try:
            async with asyncio.timeout(None) as limit:
                async for event in events:
                    builder.take(getattr(event, event.WhichOneof("payload")))
                    if builder.is_left_open:
                        event.ClearField("message")  # the SDK would end the stream after a message
                    limit.reschedule(asyncio.get_running_loop().time() + LINGER_S if builder.is_settled else None)
        except TimeoutError:
            if not limit.expired():
                raise


async def _get(client: Client, request: Any) -> Any:
    """Return a task. The request is repeated during an outage or a rate limit, since the task itself may be healthy."""
    backoff = Backoff(POLL_S, POLL_MAX_S, Random())
    has_warned = False
    clock = asyncio.get_running_loop().time
    until = clock() + OUTAGE_S
    while True:
        try:
            return await client.get_task(request)
        except A2AError as failed:
            pause_s = backoff.next_s()
            if (asked_s := pause_behind(failed)) is not None:
                # A rate limit is no outage, so only the caller's timeout ends this wait.
                pause_s = max(pause_s, asked_s)
                until = clock() + pause_s + OUTAGE_S
            elif not _is_transient(failed) or clock() >= until:
                raise
            if not has_warned:
                has_warned = True
                log.warning("the task %.100r cannot be read; retrying: %.300s", request.id, failed)
        await asyncio.sleep(pause_s)


def _is_transient(failed: A2AError) -> bool:
    """Whether to retry. A read timeout is final: the user has chosen how long an agent may be silent."""
    if isinstance(cause := failed.__cause__, httpx.HTTPStatusError):
        return cause.response.status_code in TRANSIENT_STATUSES
    return isinstance(cause, httpx.RequestError) and not isinstance(cause, httpx.ReadTimeout)


def keep_error_data(client: Client) -> None:
    """Make the text of each JSON-RPC error end with its ``data``. The SDK drops that, and has no option for it."""
    transport: Any = getattr(client, "_transport", None)
    transport = getattr(transport, "_base", transport)  # a tenant's transport wraps another
    if (create := getattr(transport, "_create_jsonrpc_error", None)) is not None:
        transport._create_jsonrpc_error = lambda error: create(_with_data(error))


def _with_data(error: dict[str, Any]) -> dict[str, Any]:
    data = error.get("data")
    if isinstance(data, list):  # the reason of an ``ErrorInfo`` only repeats the code
        data = [each for each in data if not isinstance(each, dict) or each.keys() - {"@type", "reason", "domain"}]
        data = [each.get("metadata", each) if isinstance(each, dict) else each for each in data]
        data = [each for each in data if each != {}]
    if data in (None, "", {}, []):
        return error
    text = data if isinstance(data, str) else json.dumps(data, ensure_ascii=False)
    return error | {"message": f"{error.get('message', 'an error')}: {text[:DATA_CHARS_MAX]}"}
