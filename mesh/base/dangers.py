"""Guards and records the operations that destroy data or override a safeguard.

An operation describes itself as a ``Danger``, and calls ``Dangers.begin`` after its checks and before its first effect.
It does so inside the node, where calls from programs, clients, commands and the web page meet. A command shows the same
description first: see ``DangerousRequest``.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, TypeAlias

from msgspec import Struct

from gossamer.mesh.base import own_names

Row: TypeAlias = Mapping[str, Any]


class Danger(Struct, frozen=True):
    """Describes one dangerous operation.

    ``event`` and ``fields`` are its entry in the audit log. The field "space" names a space that it changes. ``losses``
    are sentences for the operator. They are logged too, so they must not quote the program's keys or values.
    """

    event: str
    fields: Mapping[str, object]
    losses: Sequence[str] = ()


class Dangers:
    """Checks and audits the dangerous operations of a running node. Extensions add their parts when they open."""

    def __init__(self) -> None:
        self.own_spaces = set(own_names.SPACES)  # extensions add theirs
        self.record: Callable[[Danger], None] = lambda danger: None  # set by the audit log
        self.voter_groups: Callable[[], Sequence[Sequence[Row]]] = tuple  # set by consensus

    def protect(self, space: str) -> None:
        """Raise ``ValueError`` for a space of the mesh itself, also in a private namespace."""
        if space in own_names.CORE_SPACES or space.split("/", 1)[-1] in self.own_spaces:
            raise ValueError(
                f"space {space!r} cannot be dropped or overwritten: it belongs to the mesh itself. Choose another one"
            )

    def begin(self, danger: Danger) -> None:
        """Check and record an operation before it runs, so that it is logged even if it is interrupted.

        Raises ``ValueError`` if it would change a space of the mesh itself.
        """
        if "space" in danger.fields:
            self.protect(str(danger.fields["space"]))
        self.record(danger)


def broken_lock(name: str, holder: str, token: int) -> Danger:
    """Describe the danger of ending another caller's lease."""
    loss = f"{holder} loses its lease on {name!r}. If it still runs, it may work at the same time as the next holder"
    return Danger("lock.broken", {"lock": name, "holder": holder, "token": token}, [loss])


class Removal(Struct, frozen=True):
    """Works out what the mesh loses if the members with these ``ids`` never return.

    ``spaces``: the partial ones, as in ``gossamer status``. ``groups``: the voters, as in ``gossamer voters list``.
    """

    ids: Collection[str]
    spaces: Sequence[Row]
    groups: Sequence[Sequence[Row]]

    @property
    def ends_majority(self) -> bool:
        """Whether one of these members is a voter, and the healthy voters without them are not a majority.

        It also holds if that voter is offline already, since it could otherwise have returned.
        """
        return any(
            any(voter["id"] in self.ids for voter in voters) and not _has_majority(voters, self.ids)
            for voters in self.groups
        )

    def losses(self) -> list[str]:
        """Return what would be lost, as sentences for the operator."""
        losses = [loss for loss in map(self._loss_of_voters, self.groups) if loss]
        if lost := [space["name"] for space in self.spaces if self._has_all_copies(space)]:
            losses.append(
                f"no other member has a complete copy of these spaces, so their data is lost: {', '.join(lost)}. "
                "Keep its data directory"
            )
        return losses

    def _has_all_copies(self, space: Row) -> bool:
        holders = [holder["id"] for holder in space["holders"] if holder["ready"]]
        return bool(holders) and all(id in self.ids for id in holders)

    def _loss_of_voters(self, voters: Sequence[Row]) -> str:
        name = next((voter["name"] for voter in voters if voter["id"] in self.ids), None)
        if name is None:
            return ""
        if len(voters) == 1:
            return f"{name} is the only voter, so all locks and linearizable keys are lost with it"
        if not _has_majority(voters, self.ids):
            return f"without {name} the voters have no majority: locks and keys fail, and a recovery may lose writes"
        return f"{name} is a voter, and counts as a failed one until `gossamer voters replace` or `remove`"


def _has_majority(voters: Sequence[Row], without: Collection[str]) -> bool:
    return 2 * sum(not voter["problem"] and voter["id"] not in without for voter in voters) > len(voters)
