"""Uploads a blob to the first members in its rendezvous hash order that have enough free space."""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

from gossamer.mesh.extensions.blobs.batcher import Outcome
from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES, Fingerprint, pack
from gossamer.mesh.extensions.blobs.log import BLOB, FIRST, FOREVER_MS, chained, is_complete, is_tombstone, joined
from gossamer.mesh.extensions.blobs.lookup import PAUSES_S, Lookup
from gossamer.mesh.extensions.blobs.puts import ANONYMOUS, Put, Puts
from gossamer.mesh.extensions.blobs.repair import renewal
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.sources import Source
from gossamer.mesh.extensions.blobs.window import SENDING
from gossamer.mesh.extensions.blobs.wire import (
    BEHIND,
    COPIES,
    DONE,
    FENCED,
    FULL,
    UNOWNED,
    Answer,
    Append,
    Create,
    Extend,
    Header,
)
from gossamer.mesh.extensions.storage.errors import BlobsFull, KeepersUnreachable
from gossamer.transport.identity import NodeId

SHORT_TRIES = 3  # attempts after which fewer copies will do; repair makes the others
POLL_S = 0.5  # another node is sending the same data: poll at this interval …
QUIET_POLLS = 4  # … and take over after this many polls without progress


@dataclass(frozen=True, slots=True)
class _Part:
    """A part in flight, and the outcome at each member that it was sent to."""

    request: Append
    outcomes: dict[NodeId, asyncio.Future[Outcome]]

    def withdraw(self) -> None:
        for outcome in self.outcomes.values():
            outcome.cancel()


class Upload:
    """One ``put``. It makes attempts until enough members have the blob, or no other can take it.

    ``epoch`` orders it among deletes, in place of the clock. ``labels`` are stored in the header of a new copy.
    ``token`` lets a delete end this put alone.
    """

    def __init__(
        self,
        shard: Shard,
        source: Source,
        name: Fingerprint,
        copies: int,
        keep_ms: int,
        *,
        epoch: int | None = None,
        labels: Mapping[str, str] | None = None,
        token: str = ANONYMOUS,
    ) -> None:
        self._shard = shard
        self._context = shard.context
        self._placement = shard.placement
        self._source = source
        self._name = name
        self._id = str(name)
        self._copies = copies
        self._keep_ms = keep_ms
        self._token = token
        self._head = {"size": name.size, **(labels or {})}
        # The clock only matters for a put without a token that cannot reach the tombstone of an earlier delete.
        self._epoch = epoch or self._context.now_ms(), str(self._context.id)
        self._size = name.size + name.parts  # on disk: an upper bound, until it is measured
        self._is_measured = False
        self._asked: list[NodeId] = []  # members that were asked to take it
        self._full: list[NodeId] = []
        self._stored: set[NodeId] = set()  # in this attempt, like the next two
        self._failed: list[NodeId] = []  # members that did not answer, or did not take a part
        self._is_fenced = False
        self._needs_slow = False  # an attempt has stored no copy, so the next ones wait for keepers behind busy relays
        self.until_ms = self._times()[1]  # when the blob expires at the earliest, by this node's clock

    async def run(self) -> int:
        """Return the number of copies. Raises ``BlobsFull``, ``KeepersUnreachable``, and what the source raises."""
        me = self._context.peers[self._context.id]
        is_client = self._context.joins and not me.has_disk  # a copy in its memory alone is no success
        for attempt, pause in enumerate((0.0, *PAUSES_S, 0.0), 1):
            if is_client and ([*self._placement.pool] == [me.id] or self._context.joining.awaits("required member")):
                why = "this node has no data directory, and reaches no other member that takes blobs"
                raise KeepersUnreachable(self._id, self._placement.away, why)
            await self._attempt()
            is_short = len(self._stored) < self._copies
            if is_client and is_short and self._stored == {me.id}:
                self._stored.clear()
            if self._stored and not (is_short and self._failed and attempt < SHORT_TRIES):
                return len(self._stored)
            if self._full and not self._failed:
                raise BlobsFull(self._id, self._full)
            self._needs_slow |= not self._stored and any(map(self._context.is_congested, self._failed))
            await (self._wait_for_other_upload() if self._is_fenced else asyncio.sleep(pause))
        raise KeepersUnreachable(self._id, self._failed)

    async def _look_up(self) -> Lookup:
        members = self._placement.holders(self._id, max(self._copies, COPIES)) + self._asked
        online = [member for member in self._placement.online if member in members]
        return await Lookup.ask(self._shard, self._id, online, is_needed=self._needs_slow)

    async def _attempt(self) -> None:
        found = await self._look_up()
        self._stored = set()
        self._failed = [*found.silent]
        self._is_fenced = False
        self.until_ms = max(self._times()[1], found.until_ms(self._context.now_ms()))
        newest = max((each.epoch for each in found.headers.values()), default=UNOWNED)
        if newest > self._epoch:
            self._epoch = newest[0] + 1, self._epoch[1]
        known = joined(self._header(), *found.headers.values())
        own = {self._token: Put(self._epoch[0], self._keep_ms, *self._witness(found, known))}
        self._head = Puts(own, known.released, known.deleted, known.ended).write(self._head)
        await self._renew(found.answers)
        # A damaged copy is sent again, even where there are enough others.
        targets = [each for each in found.damaged if each in found.complete and self._placement.accepts(each)]
        passed = {*self._stored, *self._failed, *self._full, *targets}
        members = [each for each in self._placement.order(self._id) if each not in passed]
        members = [*filter(self._placement.accepts, members)]
        while members and (missing := self._copies - len(self._stored) - len(targets)) > 0:
            targets += await self._reserve(members[:missing])
            del members[:missing]
        if targets:
            await self._send(targets)
        if self._stored:
            await self._remove_tombstones(found)

    def _witness(self, found: Lookup, known: Puts) -> tuple[str, int]:
        """Return the first keeper that has answered, and its run (``puts.py``)."""
        for member in self._placement.order(self._id):
            peer = self._context.peers.get(member)
            is_running = peer is not None and peer.incarnation > known.ended.get(member.short, -1)
            if self._token and peer is not None and is_running and member in found.answers:
                return member.short, peer.incarnation
        return "", 0

    async def _remove_tombstones(self, found: Lookup) -> None:
        """Remove old tombstones, which would make the blob look deleted while its keepers are offline."""
        members = [each for each, header in found.headers.items() if is_tombstone(header) and each not in self._stored]
        if members:
            header = self._header()
            header.seq = self._name.parts + 1
            await self._shard.batcher.ask_all(members, Extend(header, header.seq, b"", [], header.closed_ms))

    def _header(self) -> Header:
        """The header of a copy that this put completes now, without its log."""
        now, until = self._times()
        return Header(BLOB, self._id, self._copies, self._epoch, head=self._head, closed_ms=now, until_ms=until)

    def _times(self) -> tuple[int, int]:
        now = max(1, self._context.now_ms())
        return now, min(now + self._keep_ms, FOREVER_MS)

    async def _renew(self, answers: Mapping[NodeId, Answer]) -> None:
        """Count the intact copies among these answers, once they have the epoch and the expiry of this put."""
        mine = self._header()
        ask = self._shard.batcher.ask_needed if self._needs_slow else self._shard.batcher.ask
        asked = {
            member: ask(member, renewal(each.header, mine, mine.closed_ms))
            for member, each in answers.items()
            if each.header is not None and _is_sound(each) and member in self._placement.pool
        }
        for member, future in asked.items():
            answer = await future
            if isinstance(answer, Answer) and answer.code == FULL:
                self._full.append(member)
            elif isinstance(answer, Answer) and answer.code == DONE and is_complete(answer.header):
                self._stored.add(member)
            else:
                self._failed.append(member)

    async def _reserve(self, members: list[NodeId]) -> list[NodeId]:
        """Reserve space on ``members``. Returns those that have the space and lack the blob."""
        self._asked += members
        answers = await self._create(members)
        if not self._is_measured and (full := [member for member, each in answers.items() if each.code == FULL]):
            self._size = sum([len(body) async for body in self._bodies()])
            self._is_measured = True
            answers |= await self._create(full)
        self._failed += [each for each in members if each not in answers]
        self._full += [member for member, each in answers.items() if each.code == FULL]
        await self._renew(answers)
        return [member for member, each in answers.items() if each.code == DONE and not _is_sound(each)]

    async def _create(self, members: list[NodeId]) -> dict[NodeId, Answer]:
        request = Create(BLOB, self._id, self._copies, b"", self._head, self._size)
        return await self._shard.batcher.ask_all(members, request, is_needed=self._needs_slow)

    async def _bodies(self) -> AsyncGenerator[bytes]:
        """Yield the parts as they are stored."""
        again = Fingerprint()
        count = self._name.parts
        async with aclosing(self._source.parts()) as parts:
            for seq in range(1, count + 1):
                part = await anext(parts, None) or b""
                again.add(part)
                if seq == count and (str(again) != self._id or await anext(parts, None) is not None):
                    raise ValueError("the data changed while it was sent; nothing was stored. Put it again")
                yield pack(part) if len(part) <= SMALL_BYTES else await self._context.offload(partial(pack, part))

    async def _send(self, targets: list[NodeId]) -> None:
        """Send all parts, after the empty entry that begins the record. A target that misses one is dropped."""
        chain = FIRST.chain
        seq = 0
        in_flight: deque[_Part] = deque()
        try:
            async with aclosing(self._bodies()) as bodies:
                async for body in bodies:
                    seq += 1
                    is_last = seq == self._name.parts
                    # The last part marks a damaged copy as repaired, so all others must have arrived before it.
                    targets = await self._confirm(targets, in_flight, 0 if is_last else SENDING.parts_max - 1)
                    if not targets:
                        return
                    times = self._times() if is_last else (0, 0)
                    request = Append(self._id, self._epoch, seq, chain, [body], self._head, *times)
                    in_flight.append(self._begin(targets, request, len(body)))
                    chain = chained(chain, self._epoch, [body])[0].chain
            self._stored.update(await self._confirm(targets, in_flight, 0))
        finally:
            for part in in_flight:
                part.withdraw()

    def _begin(self, targets: list[NodeId], request: Append, part_bytes: int) -> _Part:
        ask: Callable[[NodeId, Append], asyncio.Future[Outcome]]
        if self._name.size <= SMALL_BYTES:  # small blobs are cheaper in batches
            ask = self._shard.batcher.ask
        else:
            ask = partial(self._shard.sending.ask, part_bytes=part_bytes)
        return _Part(request, {member: ask(member, request) for member in targets})

    async def _confirm(self, targets: list[NodeId], in_flight: deque[_Part], parts_max: int) -> list[NodeId]:
        """Wait until at most ``parts_max`` parts are in flight. Returns the targets that have stored the others."""
        while targets and len(in_flight) > parts_max:
            part = in_flight[0]
            answers: dict[NodeId, Answer] = {}
            for member in targets:
                outcome = await part.outcomes[member]
                if isinstance(outcome, Answer) and outcome.code != BEHIND:
                    answers[member] = outcome
            if missed := [member for member in targets if member not in answers]:
                # A keeper refuses all parts after one that was lost or overtaken, so send no new ones for now.
                parts_max = 0
                answers |= await self._append_again(missed, part.request)
            in_flight.popleft().withdraw()
            codes = {member: answer.code for member, answer in answers.items()}
            self._failed += [member for member in targets if codes.get(member) != DONE]
            self._full += [member for member in targets if codes.get(member) == FULL]
            self._is_fenced |= FENCED in codes.values()
            targets = [member for member in targets if codes.get(member) == DONE]
        return targets

    async def _append_again(self, targets: list[NodeId], request: Append) -> dict[NodeId, Answer]:
        """Retry a part at a slow target while it is a member, which costs less than resending the whole blob."""
        answers: dict[NodeId, Answer] = {}
        for pause in (0.0, *PAUSES_S):
            if not (silent := [each for each in targets if each not in answers and self._placement.accepts(each)]):
                break
            await asyncio.sleep(pause)
            # Another copy of a large part that is still in transit would only delay it.
            is_in_transit = self._name.size > SMALL_BYTES and any(map(self._context.is_congested, silent))
            is_needed = self._needs_slow or is_in_transit
            answers |= await self._shard.batcher.ask_all(silent, request, is_needed=is_needed)
        return answers

    async def _wait_for_other_upload(self) -> None:
        """Wait while another upload makes progress. Two that kept taking over from each other would never finish."""
        seen = None
        quiet = 0
        for _ in range(QUIET_POLLS * (self._name.parts + 1)):
            await asyncio.sleep(POLL_S)
            found = await self._look_up()
            state = max(((each.epoch, each.seq) for each in found.headers.values()), default=None)
            quiet = quiet + 1 if state == seen else 0
            seen = state
            if found.complete or quiet >= QUIET_POLLS:
                return


def _is_sound(answer: Answer) -> bool:
    return is_complete(answer.header) and not answer.is_damaged
