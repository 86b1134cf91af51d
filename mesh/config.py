"""All settings of a node, with defaults."""

from __future__ import annotations

from dataclasses import dataclass, field

from gossamer.moved import with_old_settings
from mesh.messaging.config import MessagingConfig
from mesh.protocol.stack import StackConfig
from mesh.state.config import StateConfig
from mesh.transport.address import DEFAULT_PORT
from mesh.transport.config import DialerConfig

PORTS_TRIED = 64


@with_old_settings(compare_s="startup_peer_wait_s")
@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """All settings of one node. ``port``: the first port to try."""

    stack: StackConfig = field(default_factory=StackConfig)
    dialer: DialerConfig = field(default_factory=DialerConfig)
    state: StateConfig = field(default_factory=StateConfig)
    messaging: MessagingConfig = field(default_factory=MessagingConfig)
    port: int = DEFAULT_PORT
    addresses_interval_s: float = 2.0  # how often to check whether the addresses of this machine have changed
    startup_peer_wait_s: float = (
        0.15  # a start waits so long for a peer's word on our own log: this disk may be an old backup
    )
    grace_s: float = 10.0  # how long running steps of tasks may take to finish when the node stops
    events_max: int = 1024  # events that may wait for one reader of node.events(); then the oldest are dropped
    # While a large space is loaded, shorten Python's switch interval and postpone full garbage collections. Both are
    # settings of the whole process, so this is for programs that run little else than the node.
    tune_interpreter: bool = False

    def __post_init__(self) -> None:
        if (
            not 0 <= self.port < 65536
            or self.events_max < 1
            or not self.grace_s >= 0
            or min(self.addresses_interval_s, self.startup_peer_wait_s) <= 0
        ):
            raise ValueError(f"need 0 <= port < 65536, events_max >= 1, grace_s >= 0 and positive waits, got {self}")


DEFAULT = NodeConfig()  # one for all nodes of a process: a simulated world then finds it in the processor's cache
