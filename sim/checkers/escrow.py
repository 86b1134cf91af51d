"""Checks that no actor of a bounded counter spends rights that it does not hold.

If two partitions spend the same rights, no node shows a negative value until they merge. This checker combines the
latest row of each actor from all nodes, so it finds the error at once.

Source  Balegas et al. 2015 (bounded counter CRDT).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, NamedTuple

from gossamer.sim.base.verdict import Violated

if TYPE_CHECKING:
    from gossamer.sim.world import World


class _Balance(NamedTuple):
    """One actor's row of a bounded counter."""

    seq: int  # of its latest operation
    total: int  # its increments less its decrements
    sent: dict[str, int]  # the rights that it has transferred, by receiver


def _balances(node: Any, space: str, key: str) -> dict[str, _Balance]:
    """Return the rows of one node's copy of the counter, by actor."""
    from gossamer.crdt.types.bounded import BoundedStore

    doc = node.space(space)._doc
    store = doc.find((key,), BoundedStore)
    names = doc.actors.names
    if store is None:
        return {}
    return {
        names[index]: _Balance(row.last, row.total, {names[to]: total for to, total in row.sent.items()})
        for index, row in store.table.items()
    }


def check_rights(world: World, key: str, space: str = "main") -> int:
    """Return the counter's true value, or raise ``Violated``. The counter must never have been deleted.

    An actor's rights are the amount by which it may still decrement: its increments less its decrements, plus what it
    has received from other actors, less what it has transferred to them.
    """
    latest: dict[str, _Balance] = {}
    for node in world.nodes:
        if node.is_member:
            for actor, balance in _balances(node.node, space, key).items():
                if actor not in latest or balance.seq > latest[actor].seq:
                    latest[actor] = balance
    rights = {actor: balance.total - sum(balance.sent.values()) for actor, balance in latest.items()}
    for balance in latest.values():
        for to, total in balance.sent.items():
            rights[to] = rights.get(to, 0) + total
    overdrawn = {actor[:8]: held for actor, held in sorted(rights.items()) if held < 0}
    if overdrawn:
        raise Violated(f"rights of {space}/{key} are overdrawn: {overdrawn}, of a total of {sum(rights.values())}")
    return sum(rights.values())
