"""``blobs.confirm()``: waits until enough keepers have this node's blobs.

It only reads their headers. Repair sends the data, so a slow link does not carry it twice.

Earlier answers of offline keepers do not count: such a keeper may since have moved, evicted or lost its copy.
"""

import asyncio
from functools import partial
from itertools import islice

from gossamer.mesh.base.errors import Closed, NotConfirmed
from gossamer.mesh.core.extension import UNREACHED
from gossamer.mesh.extensions.blobs.log import is_complete, is_deleted, is_tombstone, local_until
from gossamer.mesh.extensions.blobs.lookup import Lookup, list_names
from gossamer.mesh.extensions.blobs.redundancy import Wanted
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.transport.identity import NodeId

ASKED_AT_ONCE = 256  # blobs; their headers take about 60 KiB
POLL_S = 0.5
EXPIRY_SLACK_MS = 60_000  # by which a keeper's copy may expire sooner, since a put takes time


class Confirmation:
    """One wait, for the blobs that this node has or lists when it begins."""

    def __init__(self, shard: Shard) -> None:
        self._shard = shard
        self._context = shard.context
        self._pending: dict[str, Wanted] = {}
        self._having: dict[str, set[NodeId]] = {}  # the keepers of the pending blobs, when they were last asked
        self._found: dict[str, Lookup] = {}  # the last answers of this node and the whole pool

    async def wait(self) -> None:
        """Wait without a time limit. Raises ``Closed``."""
        shard = self._shard
        await self._find_blobs()
        if not self._pending:
            return
        await self._context.wait_for("required member")
        await self._context.catch_up()  # a new node may not know all keepers yet
        shard.repair.sweep_soon()
        count = ASKED_AT_ONCE
        while self._pending:
            if shard.is_closed:
                raise Closed("blobs.confirm()")
            if not self._lacks_members() and await self._check([*islice(self._pending, count)]):
                count = min(2 * count, ASKED_AT_ONCE)
            else:
                count = 1  # while the blobs are under way, these requests must leave the link to them
                await asyncio.sleep(POLL_S)

    async def _find_blobs(self) -> None:
        shard = self._shard
        await shard.loaded.wait()
        async for header in shard.store.headers():
            if is_complete(header):
                self._pending[header.id] = Wanted(header.copies, header.until_ms)
        # The list comes last, since repair adds a blob to it before removing the copy.
        for id, listed in shard.redundancy.listed.items():
            stored = self._pending.get(id, listed)
            self._pending[id] = Wanted(max(stored.copies, listed.copies), max(stored.until_ms, listed.until_ms))

    def _lacks_members(self) -> bool:
        """Whether this node has never met its mesh, and so would take itself for the only keeper."""
        return self._context.joining.misses_mesh() and not self._context.members.absent_disks()

    async def _check(self, ids: list[str]) -> bool:
        """Ask for these blobs, and return whether all are settled."""
        redundancy = self._shard.redundancy
        keepers = redundancy.keepers()
        outcomes = await asyncio.gather(*(self._is_settled(id, keepers) for id in ids))
        settled = [id for id, is_settled in zip(ids, outcomes, strict=True) if is_settled]
        # Another put may have asked for more copies meanwhile.
        listed = redundancy.listed
        redundancy.forget([id for id in settled if id in listed and listed[id].copies <= self._pending[id].copies])
        for id in settled:
            del self._pending[id]
            self._having.pop(id, None)
            self._found.pop(id, None)
        return all(outcomes)

    async def _is_settled(self, id: str, keepers: set[NodeId]) -> bool:
        """Whether a blob has enough copies, has expired, or was deleted."""
        wanted = self._pending[id]
        if wanted.until_ms <= self._context.now_ms():
            return True
        placement = self._shard.placement
        for members in (placement.keepers(id, wanted.copies), [*placement.pool]):
            # This node is asked too, since its copy may be of a put that followed a delete.
            found = await Lookup.ask(self._shard, id, [*dict.fromkeys([self._context.id, *members])])
            self._having[id] = keepers & self._holders(found, wanted)
            if len(self._having[id]) >= _needed(wanted, keepers):
                return True
        self._found[id] = found
        return is_tombstone(found.best) and not found.silent and not found.damaged

    def _holders(self, found: Lookup, wanted: Wanted) -> set[NodeId]:
        """Return the members whose copy is intact, not deleted, and stays for long enough."""
        now_ms = self._context.now_ms()
        holders = set()
        for member, header in found.complete.items():
            answer = found.answers[member]
            lasts = local_until(header, answer.now_ms, now_ms) >= wanted.until_ms - EXPIRY_SLACK_MS
            was_deleted = any(is_deleted(header, other) for other in found.headers.values())
            if lasts and not was_deleted and not answer.is_damaged:
                holders.add(member)
        return holders

    def error(self) -> NotConfirmed:
        """Describe the first blob that is still pending."""
        keepers = self._shard.redundancy.keepers()
        id = next(iter(self._pending), "")
        having = sorted(self._having.get(id, ()))
        missing = sorted(keepers.difference(having))
        needed = _needed(self._pending[id], keepers) if id else 1
        if self._lacks_members():
            why = f"{UNREACHED}. Run `gossamer doctor`"
        elif not keepers:
            why = "this node knows no keeper. Start a member that has a data directory and no keeper=False"
        elif id not in self._having:
            why = f"the keepers have not answered yet ({list_names(self._context, missing)})"
        else:
            why = f"{len(having)} of {needed} required keepers have confirmed {id}. {self._advice(id, missing, needed)}"
        error = NotConfirmed("", "copies", needed, having, missing)
        count = len(self._pending) or "some"
        error.args = (f"{count} of this node's blobs could not be confirmed: {why}. Call confirm() again later",)
        return error

    def _advice(self, id: str, missing: list[NodeId], needed: int) -> str:
        """Return the cause and the remedy for a blob that the ``missing`` keepers have not confirmed."""
        names = partial(list_names, self._context)
        online = self._shard.redundancy.keepers().intersection(self._shard.placement.online)
        offline = [member for member in missing if member not in online]
        lacking = [member for member in missing if member in online]
        found = self._found.get(id, Lookup({}, []))
        sentences = []
        if self._holders(found, self._pending[id]):
            if lacking:
                sentences.append(f"Check the link to {names(lacking)}, and the free space there")
        elif silent := [member for member in lacking if member not in found.answers]:
            sentences.append(f"There is no answer from {names(silent)} yet, so check the link")
        elif found.answers:
            sentences.append("Neither this node nor an online keeper has an intact copy to send")
            if not offline:
                sentences.append("Put it again, restore a backup, or give it up with blobs.delete() on this node")
        if offline:
            sentences.append(f"Start {names(offline)} (offline), or use `gossamer retire` for one that will not return")
        if needed > max(1, len(online)):
            sentences.append(
                f"{needed} keepers must be online at the same time to copy and confirm it. If they never are, "
                "add a keeper that is always on, or put blobs with fewer `copies`"
            )
        return ". ".join(sentences)


def _needed(wanted: Wanted, keepers: set[NodeId]) -> int:
    return max(1, min(wanted.copies, len(keepers)))
