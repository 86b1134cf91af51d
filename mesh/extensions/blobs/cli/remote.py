"""Runs ``gossamer blob --join`` through a ``Client``, which can fail over, and sends the files a member cannot read."""

from typing import Any

from gossamer.mesh.cli.input.own_client import Remote
from gossamer.mesh.client import Client
from gossamer.mesh.extensions.blobs.client import RemoteBlobs


async def _put(client: Client, fields: dict[str, Any]) -> dict[str, Any]:
    blobs = RemoteBlobs(client._connection, fields["namespace"])
    ref = await blobs.put(fields["path"], fields["copies"], keep=fields["keep"])
    return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}


def _get(client: Client, fields: dict[str, Any]) -> Any:
    return RemoteBlobs(client._connection, fields["namespace"]).read(fields["ref"])


REMOTE = Remote(answers={"blob-put": _put}, streams={"blob-get": _get})
