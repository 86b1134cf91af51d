"""How either way of dialing reports a failure to ``websocket.py``."""

from __future__ import annotations

from gossamer.transport.base import DialFault
from gossamer.transport.network.conduit import printable

NOT_LISTENING = "nothing is listening on that port"


class DialError(Exception):
    """A dial has failed for a known reason. Its socket is closed."""

    def __init__(self, fault: DialFault, detail: str) -> None:
        super().__init__(fault, detail)
        self.fault = fault
        self.detail = detail


def describe(failed: Exception) -> str:
    """Return a text for ``failed`` that is safe to print."""
    return printable(str(failed)) or type(failed).__name__
