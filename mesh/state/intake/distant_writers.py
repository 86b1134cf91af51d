"""Fetches a space from a writer without a link, if the neighbours that have it may not send its snapshot.

That is the case behind a read-only hub. Anti-entropy keeps asking the hub, and each refused offer leads here, so this
needs no timer of its own.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from gossamer.mesh.base.messages import Want
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.intake.block_fetches import STALL_NS
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId, Origin

STREAMS_MAX = 1024  # whose attempts are remembered; a forgotten one is only repeated early
WANTS_MAX = 256  # logs that one attempt requests


@dataclass(slots=True)
class _Attempts:
    """The attempts to fetch one stream."""

    writers: list[NodeId] = field(default_factory=list)  # those that were asked in this round, the latest last
    positions: dict[Origin, int] = field(default_factory=dict)  # of the missing logs, at the last look
    progress_ns: int = 0  # when the latest writer was asked, or one of those logs was seen to grow


class DistantWriters:
    """Asks one writer at a time, and the next one if nothing arrives. A writer may lack the data too."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._attempts: BoundedDict[str, _Attempts] = BoundedDict(STREAMS_MAX)

    def fetch(self, stream: str, writers: Sequence[NodeId], missing: dict[Origin, int]) -> None:
        """Request the logs in ``missing``, each after its position, unless one of ``writers`` is sending them."""
        now = self._services.env.mono()
        attempts = self._attempts.get(stream) or _Attempts()
        self._attempts.set_newest(stream, attempts)
        is_recent = now - attempts.progress_ns < STALL_NS
        has_grown = any(seq > attempts.positions.get(origin, seq) for origin, seq in missing.items())
        attempts.positions = missing
        if is_recent and attempts.writers and attempts.writers[-1] in writers:
            if has_grown:
                attempts.progress_ns = now
            return
        if has_grown or all(writer in attempts.writers for writer in writers):
            attempts.writers.clear()
        untried = [writer for writer in writers if writer not in attempts.writers]
        authors = {origin.node for origin in missing}
        writer = min(untried, key=lambda writer: writer not in authors)  # an author is the most likely to have them
        attempts.writers.append(writer)
        attempts.progress_ns = now
        for origin, seq in [*missing.items()][:WANTS_MAX]:
            self._services.network.post(writer, Want(stream, origin, seq))
