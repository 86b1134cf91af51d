"""Linux's rules for two sockets that want the same port."""

import os
from typing import Final, NamedTuple

from gossamer.sim.sockets.names import ANY
from gossamer.transport.base import SECOND

TIME_WAIT_NS: Final = 60 * SECOND
# On Windows a connection never blocks its port, so the standard library's servers do not set ``SO_REUSEADDR`` there.
CONNECTIONS_HOLD_PORTS: Final = os.name == "posix"


class Claim(NamedTuple):
    """What a socket or a connection holds of a port."""

    host: str
    versions: frozenset[int]  # of IP
    reuses_address: bool  # ``SO_REUSEADDR``
    reuses_port: bool  # ``SO_REUSEPORT``
    is_listening: bool

    def is_blocked_by(self, holder: Claim) -> bool:
        is_same_host = ANY in (self.host, holder.host) or self.host == holder.host
        if not is_same_host or self.versions.isdisjoint(holder.versions):
            return False
        if self.reuses_port and holder.reuses_port:
            return False
        return holder.is_listening or not (self.reuses_address and holder.reuses_address)
