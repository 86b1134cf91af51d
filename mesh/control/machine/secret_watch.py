"""Stops a member that has taken its secret from another node of this machine, when that node gets another secret.

A secret is changed to lock a machine out. A member that kept the old one would still serve that machine, as the user
who can read the new one. A command, a program or a pairing can make the change, also while the other node is stopped,
so no event reports it. The member reads the files of that node instead.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.secret_file import given_secret
from gossamer.mesh.control.machine.machine_node import machine_node
from gossamer.mesh.control.machine.remembered import recall_secret_file
from gossamer.mesh.core import stored_members
from gossamer.mesh.core.extension import Context, Extension
from gossamer.transport.identity import Mesh
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.mesh_keys import admission

CHECK_S = 1.0
CHANGED = "this member has stopped, since this machine's node no longer has the secret with which it joined"
REMEDY = "start it again to use the new secret"

log = escaping_logger("gossamer.node")


@dataclass(frozen=True, slots=True)
class SecretSource:
    """The directory of the node whose ``secret_file`` a member uses. A paired member also follows a later pairing."""

    data: Path
    secret_file: Path
    is_paired: bool = False

    def has_changed(self, mesh: Mesh) -> bool:
        """Whether the source no longer has the secret of ``mesh``. This blocks."""
        if mesh_id_from(self.secret_file, mesh.name) not in (None, mesh.id):
            return True
        directories = {self.data, machine_node() if self.is_paired else None}
        nodes = [data for data in directories if data is not None and (data / KEY_FILE).exists()]
        return not nodes or any(self._has_left(data, mesh) for data in nodes)

    def _has_left(self, data: Path, mesh: Mesh) -> bool:
        secret_file = recall_secret_file(data)
        if secret_file is None and stored_members.is_invited(data):
            return True  # a mesh that has changed to invitations keeps its id
        stored = stored_members.mesh_id(data)
        is_local = stored == admission(mesh.name, secret=None, open=True).id
        if is_local and secret_file is not None and data != self.data:
            stored = mesh_id_from(secret_file, mesh.name)  # another node was just paired, and has yet to start
        return stored not in (None, mesh.id)


def mesh_id_from(secret_file: Path, mesh: str) -> bytes | None:
    """The id that the secret in this file gives to ``mesh``, or None if the file cannot be read."""
    with suppress(OSError, ValueError):
        if secret_file.is_file():  # a pipe would block
            return admission(mesh, secret=given_secret(None, secret_file), open=False).id
    return None


class SecretWatch(Extension):
    """Does nothing until ``follow``. An owner that has more to stop than the node sets ``on_change``."""

    is_idle = True

    def __init__(self) -> None:
        self._source: SecretSource | None = None
        self.on_change: Callable[[], object] | None = None
        self.has_changed = False

    def follow(self, source: SecretSource) -> None:
        """Watch ``source`` whenever the node runs."""
        self._source = source
        if self._context is not None:
            self.start()

    def start(self) -> None:
        self.has_changed = False
        if self._source is not None:
            self.context.spawn(self._watch(self.context, self._source), "watch of the secret")

    async def _watch(self, context: Context, source: SecretSource) -> None:
        while not await context.offload(partial(source.has_changed, context.mesh)):  # noqa: ASYNC110
            await asyncio.sleep(CHECK_S)
        self.has_changed = True
        context.node._why_stopped = f"{CHANGED}; {REMEDY}"
        if self.on_change is not None:
            self.on_change()
        else:
            log.error("%s; %s", CHANGED, REMEDY)
            await context.node.stop(grace=0)
