"""Tracks whether the node in the web server's own process is starting, running or stopping."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.control.errors import NoNode


class OwnNode:
    """Locates the node of this process. Its page opens first and closes last, so that /healthz always answers."""

    def __init__(self) -> None:
        self.absence = "the node is starting"  # why it takes no requests now, or ""
        self._data = Path()
        self._metrics: Callable[[], str] | None = None

    def on_ready(self, data: Path, metrics: Callable[[], str]) -> None:
        """Record that the node serves the control socket in ``data``."""
        self.absence = ""
        self._data = data
        self._metrics = metrics

    def on_stopping(self) -> None:
        """Record that the node is closing its control socket, and letting running steps finish."""
        self.absence = "the node is stopping"

    def __call__(self) -> Path:
        if self.absence:
            raise NoNode(self.absence)
        return self._data

    def metrics(self) -> str:
        """The node's metrics, also during its grace period. Raises ``NoNode``."""
        if self._metrics is not None:
            with suppress(Closed):
                return self._metrics()
        raise NoNode(self.absence)
