"""The node of ``Client(data=…, node=True)``. Only a process that becomes the host needs this module."""

from collections.abc import Iterable
from typing import Any

from gossamer.mesh.control.client.local_node import Admission
from gossamer.mesh.control.requests import node_requests
from gossamer.mesh.control.server.socket_extension import ControlSocket
from gossamer.mesh.core.extension import Extension
from gossamer.mesh.core.known_addresses import Known
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.node import Node
from gossamer.mesh.state.replica.logs.secret_change import without_secret
from gossamer.transport.base import Storage
from gossamer.transport.identity import Mesh


class HostedNode(Node):
    """A node that a client has started."""

    is_takeover = False

    def __init__(self, *, extensions: Iterable[type[Extension]] = (), **options: Any) -> None:
        super().__init__(extensions=[*extensions, ControlSocket], **options)

    async def _admission_for_clients(self) -> Admission:
        return Admission.of(await node_requests.Admission().answer(self))

    async def _finish_commands(self) -> None:
        await ControlSocket.of(self)._finish_commands()

    def _mesh_without_invitation(self, storage: Storage, mesh: Mesh) -> Mesh:
        # A client without the secret, such as a notebook, may become the host at any moment. Its node would be
        # separated from the other members, or admit strangers.
        if self._secret is None and without_secret(storage, mesh) is not None:
            raise ValueError(
                f"{self._data} belongs to a mesh with a secret, and no other process runs its node: "
                "give this client secret_file=…, or start the app first. Nothing was changed"
            )
        return mesh

    async def _wait_for_comparison(self, runtime: Runtime, known: Known) -> None:
        # The wait protects a directory that was restored from a backup. The previous host has ruled that case out.
        if not self.is_takeover:
            await super()._wait_for_comparison(runtime, known)
