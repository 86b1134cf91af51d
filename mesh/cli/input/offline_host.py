"""Lets a command that writes be the host of a stopped directory, with a node that uses no network."""

from contextlib import ExitStack
from pathlib import Path

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.control.errors import ControlError, NoNode
from gossamer.mesh.control.machine.data_directories import has_node_without_socket
from gossamer.transport.base import StorageInUse


class OfflineHost(ExitStack):
    """Runs the node of ``directory`` from a successful ``take_over`` to the end of its block."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._directory = directory

    def take_over(self) -> bool:
        """Return False if another process runs the node. Raises ``ControlError`` if it cannot start here."""
        # These imports take half a second, and a running node makes them unnecessary.
        from gossamer.mesh.control.client.folder_locks import hosting
        from gossamer.mesh.control.server.extension import ClientsExtension
        from gossamer.mesh.control.server.socket_extension import ControlSocket
        from gossamer.mesh.core import blocking
        from gossamer.mesh.core.offline_node import OfflineNode

        node = OfflineNode(self._directory)
        socket = ControlSocket.of(node)
        ClientsExtension.of(node)  # for an app that starts meanwhile
        with ExitStack() as started:
            try:
                started.enter_context(hosting(self._directory))
                running = blocking.begin(node)
            except BlockingIOError:
                return False
            except StorageInUse:
                if has_node_without_socket(self._directory):
                    return False  # the attempt to connect names that node
                raise NoNode(f"a backup, an export or a node is using {self._directory}", "try again") from None
            except MeshError as failed:
                raise ControlError(str(failed)) from None
            started.callback(blocking.end, running)
            started.callback(running.run, lambda _: socket._finish_commands())
            self.push(started.pop_all())
        return True
