"""Failover in a mesh with exactly two disks: when one process ends, the other decides alone if task ids are unused.

The survivor must hold every record that has won its id. So it asks the other member until that one has no record which
the two do not keep together. From then on a record wins only with a copy on both (``copies_needed``), unless one of
them is down, full or stopping. Each of these changes an incarnation, and the comparison no longer counts.

The other member cannot do the same after its restart, until the survivor has given it what was decided meanwhile.
With three members the rule would be unsafe: the two that have ended may have a record that the third one lacks.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.electorate import electors, silent_max
from gossamer.mesh.extensions.records.store import RecordStore
from gossamer.mesh.extensions.records.wire import FIND_NOTHING, Answer
from gossamer.transport.backoff import Backoff
from gossamer.transport.upkeep import Upkeep

AGAIN_S = 0.5  # the first pause between comparisons; a change of members ends every pause
AGAIN_MAX_S = 60.0


class _Pair(NamedTuple):
    """The other member with a disk, its incarnation, and that of this node."""

    other: bytes
    incarnation: int
    own_incarnation: int


class Survivor:
    """Compares this node with the other one of a pair, and answers that one's comparisons."""

    def __init__(self, context: Context, client: Client, store: RecordStore) -> None:
        self._context = context
        self._client = client
        self._members = client.members
        self._store = store
        self._compared: _Pair | None = None  # when this node last had all records of the other one

    def _pair(self) -> _Pair | None:
        """None unless this node is one of exactly two electors."""
        members = self._members
        others = electors(self._context)
        if len(others) != 2 or members.me not in others:
            return None
        others.remove(members.me)
        other, me = members.peer(others[0]), members.peer(members.me)
        if other is None or me is None or me.status:
            return None
        return _Pair(others[0], other.incarnation, me.incarnation)

    async def run(self) -> None:
        """Compare again whenever the pair has changed, for as long as the node runs."""
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._context.rng("pairs"))
        answered: _Pair | None = None
        with suppress(Closed):
            while True:
                pair = self._pair()
                if pair != answered:
                    answered = self._compared = None
                if pair is None or pair == answered or not self._members.is_present(pair.other):
                    backoff.reset()
                    await self._members.changed(None)
                    continue
                answer = await self._client.ask(pair.other, FIND_NOTHING)
                if answer is None or answer.shares_all is False:
                    with Upkeep():
                        await self._members.changed(backoff.next_s())
                    continue
                # A member that does not know the request would let a record win with a single copy.
                answered = pair
                self._compared = pair if answer.shares_all else None

    def describe(self, answer: Answer, asker: bytes) -> Answer:
        """Add to the answer to ``FIND_NOTHING`` what this node knows of its pair."""
        pair = self._pair()
        if pair is None:
            return replace(answer, shares_all=False)
        has_survived = pair == self._compared and self._members.has_ended(pair.other)
        shares_all = asker == pair.other and not answer.has_old and self._shares_all_with(asker)
        return replace(answer, shares_all=shares_all, survives=pair.other if has_survived else None)

    def _shares_all_with(self, other: bytes) -> bool:
        """Whether the two are the only keepers of all records here. Each commit has then needed both."""
        store = self._store
        if other not in self._members.usable or not store.index.is_counted:
            return False
        configs = [row.header.config for row in store.open.values()]
        if any(config.joining for config in configs):
            return False
        both = {self._members.me, other}
        keeper_sets = {config.keepers for config in configs} | store.index.by_keepers.keys()
        return all(set(keepers) == both for keepers in keeper_sets)

    def may_decide(self, ended: bytes) -> bool:
        """Whether the other one of a pair decides without ``ended``. A third member would have to ask to be sure."""
        electorate = electors(self._context)
        if len(electorate) != 2 or not self._context.joining.may_be_alone or not self._members.has_ended(ended):
            return False
        return self._members.me not in electorate or (self._compared is not None and self._compared == self._pair())

    async def electors(self) -> list[bytes]:
        """Return the electors, without one whose survivor decides alone. Raises ``Closed``."""
        electorate = electors(self._context)
        present = list(filter(self._members.is_present, electorate))
        if len(electorate) == 2 and len(present) == 1 and self._context.joining.may_be_alone:
            answer = await self._client.ask(present[0], FIND_NOTHING)
            if answer is not None and answer.survives in electorate:
                return present
        return electorate

    def copies_needed(self, electorate: Collection[bytes]) -> int:
        """Return on how many electors a record must be in order to win its id."""
        members = self._members
        # Members with a full disk answer searches, but would never take a copy.
        able = list(filter(members.is_able, electorate))
        if len(electorate) == len(able) == 2 and not any(map(members.is_stopping, able)):
            return 2
        return min(silent_max(electorate) + 1, len(able))
