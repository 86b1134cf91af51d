"""A user's A2A client, which needs only a token. See docs/guides/many-users.md, or run it with --help."""

import argparse
import asyncio
import sys
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
from a2a.client import Client, ClientConfig, create_client
from a2a.helpers import get_artifact_text, get_message_text, new_data_message, new_text_message
from a2a.types import CancelTaskRequest, Role, SendMessageRequest, StreamResponse, SubscribeToTaskRequest, TaskState
from a2a.utils.errors import A2AError

URL = "http://127.0.0.1:8080"


async def show(events: AsyncIterator[StreamResponse]) -> None:
    """Print the id of a task, its messages and its result."""
    async for event in events:
        if event.HasField("task"):
            print("task", event.task.id)
        status = event.task.status if event.HasField("task") else event.status_update.status
        text = get_message_text(status.message) or get_artifact_text(event.artifact_update.artifact)
        if status.state in (TaskState.TASK_STATE_FAILED, TaskState.TASK_STATE_REJECTED):
            raise A2AError(text)
        if text:
            print(text)


async def run(client: Client, options: argparse.Namespace) -> None:
    match options.command:
        case ["report", topic]:
            message = new_data_message({"topic": topic, "pages": options.pages}, role=Role.ROLE_USER)
            message.message_id = options.key
            message.metadata.update({"skill": "report"})
            await show(client.send_message(SendMessageRequest(message=message)))
        case ["answer", task_id, answer]:
            message = new_text_message(answer, role=Role.ROLE_USER, task_id=task_id)
            await show(client.send_message(SendMessageRequest(message=message)))
        case ["watch", task_id]:
            await show(client.subscribe(SubscribeToTaskRequest(id=task_id)))
        case ["cancel", task_id]:
            await client.cancel_task(CancelTaskRequest(id=task_id))
        case _:
            sys.exit("unknown command; see --help")


async def main(token: str, options: argparse.Namespace) -> None:
    async with httpx.AsyncClient(headers={"Authorization": f"Bearer {token}"}, timeout=60) as http:
        await run(await create_client(URL, ClientConfig(httpx_client=http)), options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("token_file", type=Path)
    parser.add_argument("command", nargs="+", help="report TOPIC, answer ID yes|no, watch ID, or cancel ID")
    parser.add_argument("--pages", type=int, default=1, help="the length of a report; a page takes a second")
    parser.add_argument("--key", default=uuid.uuid4().hex, help="the idempotency key of a report")
    options = parser.parse_args()
    try:
        asyncio.run(main(options.token_file.read_text().strip(), options))
    except A2AError as error:
        sys.exit(str(error))
    except KeyboardInterrupt:
        pass  # the task continues
