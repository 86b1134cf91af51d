"""Decides whether a keeper that shuts down waits until its open task records have moved to other members.

If the other two keepers stay and no member can replace this one, they remove it by their own majority, and no copy
moves. With few records it still takes part, so that they survive a further failure from the moment of its exit. With
many it leaves at once, so that their number does not prolong its stop.
"""

from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.log import members_with
from gossamer.mesh.extensions.records.members import COPIES
from gossamer.mesh.extensions.records.store import RecordStore
from gossamer.mesh.extensions.records.wire import Code, Config, Stays

AWAITED_MAX = 200  # open records; their change takes about a tenth of a second


class Departure:
    """This node's shutdown, as far as it concerns the records that it keeps."""

    def __init__(self, client: Client, store: RecordStore) -> None:
        self._client = client
        self._members = client.members
        self._store = store
        self._staying: list[bytes] | None = None  # those that have confirmed it, once they were asked
        self.has_abstained = False  # so its copies may lack changes of their keepers

    @property
    def is_early(self) -> bool:
        """Whether this node is stopping, and leaves the change to the two members that stay."""
        members = self._members
        if len(self._store.open) <= AWAITED_MAX or not members.is_stopping(members.me):
            return False
        others = members.usable
        if len(others) != COPIES - 1 or not all(map(members.has_disk, (members.me, *others))):
            return False
        return self._staying is None or all(member in self._staying for member in others)

    async def confirm(self) -> None:
        """Ask whether the others stay. Of two keepers that stop at once, at least one then knows of the other."""
        if self._staying is None:
            answers = await self._client.poll(self._members.usable if self.is_early else (), Stays())
            self._staying = members_with(Code.DONE, answers)

    def abstains(self, config: Config) -> bool:
        """Whether this node takes no part in the next change of these keepers."""
        members = self._members
        if not self.is_early or config.joining or set(config.keepers) != {members.me, *members.usable}:
            return False
        self.has_abstained = True
        return True
