"""Runs ``gossamer call --join`` through a ``Client``, which knows which calls it may retry at another member."""

from typing import Any

from gossamer.mesh.cli.input.own_client import Remote
from gossamer.mesh.client import Client


async def _call(client: Client, fields: dict[str, Any]) -> Any:
    return await client.call(**{name: value for name, value in fields.items() if name != "is_external"})


REMOTE = Remote(answers={"call": _call})
