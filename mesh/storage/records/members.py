"""What the state of the members means for a record: who keeps it, who acts for it, and who is waited for."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from math import inf

from mesh.core.extension import Context, Peer
from mesh.storage.blobs.placement import ranked
from mesh.storage.errors import KeepersUnreachable
from mesh.storage.records.log import is_majority
from mesh.storage.records.wire import Config
from mesh.transport.identity import NodeId

COPIES = 3
VERSION = 2  # of the protocol: members below it cannot store these records
MINORITY_S = 30.0  # a minority continues after the other keepers were silent for this long
UNKNOWN_S = 10.0  # or this long after the start of its node, for keepers that it has not heard of since
REPLACE_S = 60.0  # a keeper that is silent, or cannot write, is replaced after this long
RESTART_S = 5.0  # one whose process ended after this long, if another member can take its place
VERDICTS_MAX = 4096
CRASHED = "down", "closed"  # the state and the cause of a member whose process has ended without leaving
NAMES_MAX = 8  # in an error


class Members:
    """The members as this node sees them. Members are plain bytes here, as in a record."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.me = bytes(context.id)
        self._peers: object = None
        self._usable: list[NodeId] = []
        self._full_since: dict[NodeId, float] = {}
        self._waiting: dict[asyncio.Future[None], None] = {}
        self._verdicts: dict[tuple[bytes, ...], tuple[bytes | None, bool]] = {}  # see ``_verdict``
        self.close = context.on_members(self._on_members)

    def _on_members(self) -> None:
        self._verdicts.clear()
        self._peers = None  # rights may have changed
        for each in self._waiting:
            _wake(each)

    async def changed(self, timeout: float, woken: asyncio.Future[None] | None = None) -> None:
        """Return when a member has changed, after ``timeout`` seconds, or when the future ``woken`` is done."""
        loop = asyncio.get_running_loop()
        woken = woken or loop.create_future()
        self._waiting[woken], timer = None, loop.call_later(timeout, _wake, woken)
        try:
            await woken
        finally:
            timer.cancel()
            del self._waiting[woken]

    def peer(self, member: bytes) -> Peer | None:
        """The member, unless this node has not heard of it since it started."""
        return self._context.peers.get(member)  # type: ignore[call-overload, no-any-return]

    def is_present(self, member: bytes) -> bool:
        """Whether it is worth asking."""
        return self._context.is_present(member)  # type: ignore[arg-type]

    def is_retired(self, member: bytes) -> bool:
        return self._context.is_retired(member)  # type: ignore[arg-type]

    def is_able(self, member: bytes) -> bool:
        """Whether it is present, and can write."""
        peer = self.peer(member)
        return peer is not None and peer.is_present and peer.status != "full" and self._context.may_write(peer.id)

    def is_stopping(self, member: bytes) -> bool:
        peer = self.peer(member)
        return peer is not None and peer.is_present and peer.status == "stopping"

    def name(self, member: bytes) -> str:
        """What people call it."""
        peer = self.peer(member)
        return NodeId(member).short if peer is None else peer.name

    def trouble(self, member: bytes) -> str:
        """Its name, and why it does not vote."""
        peer = self.peer(member)
        if peer is not None and peer.is_present and peer.status:
            return f"{peer.name} {'cannot write to its disk' if peer.status == 'full' else 'is stopping'}"
        return f"{self.name(member)} {'has left' if peer is not None and peer.state == 'left' else 'does not answer'}"

    def unreachable(self, id: str, members: Iterable[bytes]) -> KeepersUnreachable:
        """The error for a record that may be on these members."""
        nodes = [*map(NodeId, members)]
        return KeepersUnreachable(id, nodes, f"it may be on {', '.join(map(self.name, nodes[:NAMES_MAX]))}")

    def present(self) -> list[bytes]:
        """All members that are present, and can hold records."""
        return [bytes(each.id) for each in self._writers() if each.is_present and each.version >= VERSION]

    def _writers(self) -> Collection[Peer]:
        context = self._context
        peers = context.peers.values()
        return peers if context.trust is None else [each for each in peers if context.may_write(each.id)]

    def away(self) -> list[bytes]:
        """Members that may return with records that no present member has."""
        peers = self._writers()
        only_disks = any(each.has_disk for each in peers)
        silent = [
            each.id
            for each in peers
            if each.state in ("suspect", "down")
            and (each.has_disk or not (only_disks or each.has_ended))
            and not self.is_retired(each.id)
        ]
        silent += filter(self._context.may_write, self._context.unheard())
        return [*dict.fromkeys([*map(bytes, silent), *self.last_disks()])]

    def last_disks(self) -> list[bytes]:
        """The members with a disk that have left or crashed, if only members without one are present: they have kept
        their records."""
        on_disks = [each for each in self._writers() if each.has_disk]
        if any(each.is_present for each in on_disks):
            return []
        ended = [each.id for each in on_disks if each.state == "left" or (each.state, each.cause) == CRASHED]
        return [bytes(each) for each in ended if not self.is_retired(each)]

    def ended_keepers(self, id: str) -> list[bytes]:
        """The members that would keep ``id``, if the processes of all of them have crashed; else none."""
        ended = [each.id for each in self._writers() if each.has_disk and (each.state, each.cause) == CRASHED]
        if len(ended) < COPIES or len(ended := [*{*ended}.intersection(self._context.voters())]) < COPIES:
            return []
        keepers = ranked(id, [(each, True) for each in (*self.usable, *ended)], COPIES)
        return [*map(bytes, keepers)] if {*keepers} <= {*ended} else []

    async def wait_for_remembered(self) -> bool:
        """After a start, wait up to ``UNKNOWN_S`` while at least half of the members are known only from the disk;
        whether it has waited."""
        context, has_waited = self._context, False
        while (left_s := context.began + UNKNOWN_S - context.clock()) > 0:
            if len(context.unheard()) < len(context.peers):
                break
            await self.changed(left_s + 0.001)
            has_waited = True
        return has_waited

    # -- placement ---------------------------------------------------------------------------------------------------

    @property
    def usable(self) -> list[NodeId]:
        """The members that take new records. Those without a disk do so only if no member with a disk stays."""
        peers = self._context.peers
        if peers is not self._peers:
            self._peers, now = peers, self._context.clock()
            self._full_since = {
                id: self._full_since.get(id, now) for id, each in peers.items() if each.status == "full"
            }
            staying = [each for each in peers.values() if each.is_present and each.version >= VERSION]
            staying = [each for each in staying if each.status != "stopping" and self._context.may_keep(each.id)]
            staying = [each for each in staying if each.has_disk] or staying
            self._usable = [each.id for each in staying if each.status != "full" and each.state == "alive"]
        return self._usable

    @property
    def heirs(self) -> list[NodeId]:
        """The members to which this node hands over when it stops. What is on a disk never moves to memory alone."""
        return [] if self._would_lose_disks((self.me,)) else self.usable

    def _would_lose_disks(self, keepers: tuple[bytes, ...]) -> bool:
        """Whether one of ``keepers`` has a disk, and the usable members have none."""
        if not self.usable or self._context.peers[self.usable[0]].has_disk:
            return False
        peers = [self.peer(each) for each in keepers if not self.is_retired(each)]
        return any(each is None or each.has_disk for each in peers)

    def place(self, id: str) -> tuple[bytes, ...]:
        """The keepers of a new record: the best usable members by rendezvous hash. None if all disks are full."""
        usable = self.usable
        if not usable and self.is_stopping(self.me) and self._context.may_keep(self._context.id):
            return (self.me,)
        return tuple(map(bytes, ranked(id, [(each, True) for each in usable], COPIES)))

    def target(self, id: str, keepers: tuple[bytes, ...], *, is_urgent: bool = False) -> tuple[bytes, ...]:
        """The keepers that a record should have now. ``is_urgent``: do not wait for a process that may restart."""
        if self._would_lose_disks(keepers):
            return keepers
        usable = self.usable
        spares = [each for each in self.place_all(id) if each not in keepers] if self.may_change(keepers) else []
        kept = [each for each in keepers if each in usable or self._stays(each, bool(spares), is_urgent)]
        target = (*kept, *spares[: COPIES - len(kept)])
        if target == keepers:
            return keepers
        present = tuple(each for each in target if self.is_able(each))
        return target if 2 * len(present) > len(target) else present or keepers

    def may_change(self, keepers: tuple[bytes, ...]) -> bool:
        """False if all records with these keepers should keep them."""
        usable = self.usable
        return len(keepers) < min(COPIES, len(usable)) or not all(each in usable for each in keepers)

    def place_all(self, id: str) -> list[bytes]:
        """All usable members, in the order in which they would keep ``id``."""
        return [*map(bytes, ranked(id, [(each, True) for each in self.usable], len(self.usable)))]

    def _stays(self, keeper: bytes, has_spare: bool, is_urgent: bool) -> bool:
        """Whether a keeper that takes no new records keeps this one for now."""
        peer, now = self.peer(keeper), self._context.clock()
        if self.is_retired(keeper):
            return False
        if peer is None:
            return now - self._context.began < REPLACE_S
        if peer.state == "left" or peer.status == "stopping":
            return False
        if peer.state == "alive":  # its disk is full, or it has none and a member with one has come
            return peer.status == "full" and now - self._full_since[peer.id] < REPLACE_S
        if peer.has_ended and not peer.has_disk:
            return False
        if peer.cause == "closed" and has_spare:
            return not is_urgent and now - peer.since < RESTART_S
        return now - peer.since < REPLACE_S

    def coordinator(self, config: Config) -> bytes | None:
        """The keeper that acts for a record: it changes its keepers, and finds a node for its task."""
        return self._verdict(config.members)[0]

    def are_able(self, members: tuple[bytes, ...]) -> bool:
        """Whether all of them can vote."""
        return self._verdict(members)[1]

    def _verdict(self, members: tuple[bytes, ...]) -> tuple[bytes | None, bool]:
        """The coordinator among these keepers, and whether all can vote. Many records have the same keepers."""
        if (found := self._verdicts.get(members)) is None:
            if len(self._verdicts) >= VERDICTS_MAX:
                self._verdicts.clear()
            able = [*filter(self.is_able, members)]
            first = next(iter(able or filter(self.is_present, members)), None)
            found = self._verdicts[members] = first, len(able) == len(members)
        return found

    # -- majorities --------------------------------------------------------------------------------------------------

    def missing(self, config: Config) -> list[bytes]:
        """The keepers that cannot vote, if the others are no majority; else none."""
        if self.are_able(config.members):
            return []
        able = [each for each in config.members if self.is_able(each)]
        return [] if is_majority(config, able) else [each for each in config.members if each not in able]

    def minority_wait_s(self, config: Config) -> float:
        """For how long the keepers that can vote still wait before they continue as a minority; infinite while they
        are a majority. A keeper whose process ended is not waited for: it cannot be at work behind a cut."""
        return round(max(map(self._wait_s, self.missing(config)), default=inf), 3)

    def _wait_s(self, keeper: bytes) -> float:
        peer, now = self.peer(keeper), self._context.clock()
        if peer is None:
            return max(0.0, self._context.began + UNKNOWN_S - now)
        if peer.is_present or peer.cause in ("closed", "left"):  # a present one has a full disk
            return 0.0
        return max(0.0, peer.since + MINORITY_S - now)

    def standing(self, config: Config) -> list[int]:
        """A value that changes when one of the keepers comes, goes, restarts or gets another status."""
        peers = map(self.peer, config.members)
        return [each.incarnation if each is not None and each.is_present else 0 for each in peers]


def _wake(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
