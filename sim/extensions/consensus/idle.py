"""Keeps the simulator from skipping idle time while a consensus lease is waiting to expire."""

from collections.abc import Sequence

from gossamer.mesh.extensions.consensus.embedded.machine import KeyValueMachine
from gossamer.mesh.extensions.consensus.group.replica import Replica
from gossamer.transport.upkeep import Upkeep, UpkeepCall


def may_skip(marks: Sequence[object]) -> bool:
    """Whether the voters and the holders have the same leases. One without a holder has to age, and to expire."""

    renewed = {mark.lease for mark in marks if isinstance(mark, Upkeep) and mark.lease is not None}
    granted: set[int] = set()
    for mark in marks:
        voter = getattr(mark.func, "__self__", None) if isinstance(mark, UpkeepCall) else None
        if isinstance(voter, Replica) and voter.is_leader and isinstance(voter.state.machine, KeyValueMachine):
            granted.update(voter.state.machine.store.leases)
    return granted == renewed
