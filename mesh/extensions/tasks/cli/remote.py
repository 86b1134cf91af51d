"""Runs ``gossamer task --join`` as a client. If a member fails, changes still apply once, and events continue."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Any

from gossamer.mesh.cli.input.own_client import NamedRequest, Remote
from gossamer.mesh.client import Client
from gossamer.mesh.control.client.errors import MeshUnreachable
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.session import pack
from gossamer.mesh.extensions.tasks.client import RemoteTasks
from gossamer.mesh.extensions.tasks.control import TaskChange


async def _change(kind: type[TaskChange], client: Client, fields: dict[str, Any]) -> Any:
    connection = client._connection()
    change = dispatch.decode_as(pack(fields), kind)
    session = await connection.session()
    by = connection.members[str(session.link.peer)].name
    try:
        return await change.apply(RemoteTasks(client._connection, by), client)
    except MeshUnreachable as failed:
        failed.may_take_effect |= not session.is_open  # an earlier step may have made the change
        raise


async def _watch(client: Client, fields: dict[str, Any]) -> AsyncGenerator[Any]:
    request = NamedRequest(fields, do="task-watch")
    async with aclosing(client._connection().stream(request)) as events:
        async for event in events:
            if "seq" in event:
                request["after"] = event["seq"]  # where another member continues
            yield event


_REQUESTS = dispatch.requests_in((TaskChange.__module__,))

REMOTE = Remote(
    answers={do: partial(_change, kind) for do, kind in _REQUESTS.items() if issubclass(kind, TaskChange)},
    streams={"task-watch": _watch},
)
