"""Distinguishes a network partition from a crash: in a partition, several members stop answering together.

The protocols do not act on this guess. It is only reported, as ``PartitionSuspected`` and ``PartitionHealed``.
"""

from dataclasses import dataclass

from gossamer.mesh.protocol.effects import Effect, Emit, SetTimer
from gossamer.mesh.protocol.facts import PartitionHealed, PartitionSuspected
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId

SUSPECTED = ("partition", "suspected")  # the timer that ends a window in which members went down
HEALED = ("partition", "healed")  # the timer that ends a window in which members returned


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionConfig:
    """Settings of the events ``PartitionSuspected`` and ``PartitionHealed``."""

    # Members that go down within this many milliseconds are reported as one partition. The default is an estimate:
    # about one probe interval.
    together_ms: int = 500
    # Members that return within this many milliseconds are reported in one event. The default is an estimate.
    healed_ms: int = 300


class PartitionWatch:
    """Groups the members that go down within one window of time, and those of them that return.

    Law: every member named in ``PartitionSuspected`` is later named in exactly one ``PartitionHealed``, unless it
    leaves or is forgotten first.
    """

    __slots__ = ("_config", "_failed", "_partitioned", "_returned")

    def __init__(self, config: PartitionConfig) -> None:
        self._config = config
        self._failed: dict[NodeId, bool] = {}  # the members that went down in this window, and whether silently
        self._partitioned: dict[NodeId, None] = {}  # the members that were reported in ``PartitionSuspected``
        self._returned: dict[NodeId, None] = {}  # those that have returned, for the next ``PartitionHealed``

    def on_gone(self, member: NodeId, *, is_silent: bool) -> list[Effect]:
        """Record that ``member`` went down, and that no refused dial has shown that its process ended.

        ``is_silent`` is true if it timed out, and false if its links were closed.
        """
        first = not self._failed
        self._failed[member] = is_silent
        self._returned.pop(member, None)
        return [SetTimer(SUSPECTED, self._config.together_ms * MILLISECOND)] if first else []

    def on_back(self, member: NodeId) -> list[Effect]:
        self._failed.pop(member, None)
        if member not in self._partitioned:
            return []
        first = not self._returned
        self._returned[member] = None
        return [SetTimer(HEALED, self._config.healed_ms * MILLISECOND)] if first else []

    def on_lost(self, member: NodeId) -> None:
        """Forget a member that has left or was removed from the table."""
        for members in (self._failed, self._partitioned, self._returned):
            members.pop(member, None)

    def on_window(self, here: tuple[NodeId, ...]) -> list[Effect]:
        """Report a partition at the end of the window, if one is likely. ``here`` has all present members."""
        failed = [member for member in self._failed if member not in self._partitioned]
        is_large = 2 * len(failed) >= len(failed) + len(here) - 1 and any(self._failed.values())
        self._failed = {}
        # A single failure is taken for a crash, unless it was silent and took half of the other members, or a partition
        # is suspected already.
        if not failed or (len(failed) < 2 and not is_large and not self._partitioned):
            return []
        for member in failed:
            self._partitioned[member] = None
        return [Emit(PartitionSuspected(gone=tuple(sorted(failed)), here=tuple(sorted(here))))]

    def on_healed(self) -> list[Effect]:
        """Report the members that have returned within the window, in one event."""
        back = tuple(sorted(self._returned))
        for member in back:
            self._partitioned.pop(member, None)
        self._returned = {}
        return [Emit(PartitionHealed(back=back))] if back else []
