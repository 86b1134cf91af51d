"""``Records``: creates, finds and lists records from any node, and keeps this node's share of them."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple

from msgspec import DecodeError
from msgspec.structs import replace

from gossamer.mesh.base.callbacks import Callbacks
from gossamer.mesh.base.errors import Closed, StorageFault, ValueRefused
from gossamer.mesh.core.extension import JOIN_S, UNREACHED, Context
from gossamer.mesh.extensions.records.bystander import SUCCESSORS_MAX
from gossamer.mesh.extensions.records.client import NOT_SENT, Client
from gossamer.mesh.extensions.records.clock import SharedClock
from gossamer.mesh.extensions.records.duplicates import DuplicateCheck
from gossamer.mesh.extensions.records.electorate import awaited, electors
from gossamer.mesh.extensions.records.errors import NoQuorum, NotWritten
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.listing import Listing
from gossamer.mesh.extensions.records.log import (
    LACKING,
    NONCE_BITS,
    Answers,
    best_of,
    code_of,
    copies_in,
    extended,
    is_majority,
    is_majority_of,
    members_with,
    pages,
    rank,
    stamp_of,
)
from gossamer.mesh.extensions.records.members import COPIES, Members
from gossamer.mesh.extensions.records.reader import RecordReader
from gossamer.mesh.extensions.records.repair import Repair
from gossamer.mesh.extensions.records.rights import WRITE_RECORDS
from gossamer.mesh.extensions.records.task_names import ASK, NOTICES, STORE
from gossamer.mesh.extensions.records.unique import create_in_turn
from gossamer.mesh.extensions.records.watches import Watches
from gossamer.mesh.extensions.records.wire import (
    CREATED,
    FIND_NOTHING,
    NOTES_BYTES_MAX,
    Answer,
    Append,
    Code,
    Config,
    Create,
    Fetch,
    Find,
    Header,
    KeeperRequest,
    Kind,
    Line,
    Note,
    Place,
    Read,
    Resume,
    Time,
    Withdraw,
    decode_answers,
    decode_notices,
    decode_requests,
    encode,
    needs_answers,
)
from gossamer.mesh.extensions.records.writer import RecordWriter
from gossamer.mesh.extensions.storage.batcher import Batcher, encode_reply
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

CREATE_S = 15.0  # how long a creation is tried without progress
PLACED_MS = 4000  # a client waits longer than this for a silent member before it turns to another
AGAIN_S = 0.01
AGAIN_MAX_S = 0.5
SUCCESSORS_AGAIN_S = 10.0
ASKED_AT_ONCE = 16  # members, for their successors; most requests in a large mesh need a new link
STAGGER_S = 0.01  # for each member that is still to be asked; a guess at the time that this takes


@dataclass(frozen=True, slots=True)
class RecordSearch:
    """The result of a search for an id.

    ``silent`` are the members that may have the record, and gave no usable answer. ``sole_holders`` are those of them
    that would have its only copies, and are not merely behind a partition: their processes have ended, or their copies
    are damaged. While there are any, the id must not be taken for unused.
    """

    header: Header | None
    has_old: bool  # one of the members that were asked stores records of format 2
    silent: list[bytes]
    sole_holders: list[bytes]
    heard: Collection[bytes] = ()  # the members that gave a usable answer
    lacks_only_successors: bool = False  # the ``sole_holders`` stopped last, and nothing shows that the id is in use


class RivalSearch(NamedTuple):
    """The result of asking all members for other records with the same id."""

    copies: int  # of that record, on electors
    rivals: list[Header]  # the best copy of each other record
    missing: list[bytes]  # the members without whose answers there may be further rivals


class Created(NamedTuple):
    """A new record, and how many of its keepers have it."""

    header: Header
    copies: int


class _Verdict(Enum):
    """What became of one page of a new record."""

    STORED = auto()  # by a majority
    UNKNOWN = auto()  # it may have a majority, or get one through repair
    BEHIND = auto()  # a keeper is fetching the earlier pages
    LOST = auto()  # another record has the id
    REFUSED = auto()  # these keepers cannot take it


class Records:
    """One node's access to all records.

    ``has_old`` returns whether this node stores records of format 2. ``runs_tasks`` is as for ``Members``.
    """

    def __init__(self, context: Context, has_old: Callable[[], bool], runs_tasks: Callable[[NodeId], bool]) -> None:
        self._context = context
        self._rng = context.rng("records")
        self._backoff_rng = context.rng("backoff")
        self.namespace = context.namespace  # the private one whose records these are
        self.members = Members(context, runs_tasks)
        self.batcher = Batcher(context, ASK, self._ask, decode_answers, self._send_notices)
        self._client = Client(self.batcher, self.members)
        self._watches = Watches(self._client)
        self.on_change = Callbacks[Callable[[str], object]]()  # the copy under a key changed, was verified or removed
        self.keeper = Keeper(
            context,
            context.store(STORE),
            self._client,
            self._watches,
            has_old=has_old,
            on_change=self._on_change,
            on_status=self.on_change,
        )
        self.clock = SharedClock(context, self._client)
        self.repair = Repair(context, self._client, self.keeper, self._watches, self.clock, self.writer)
        self.duplicates = DuplicateCheck(context, self._client)
        self.listing = Listing(context, self._client, self.keeper)
        self._has_record = asyncio.Event()
        self._left_behind: list[bytes] = []  # the absent successors for which this node last had to wait
        self._tasks = [
            context.spawn(self.keeper.store.buffer.run(), "disk of records"),
            context.spawn(self.repair.run(), "records"),
            context.spawn(self._wait_for_successors(), "successors of records"),
            context.spawn(self.keeper.survivor.run(), "pair of keepers"),
        ]

    def close(self) -> None:
        """End all background work, and wake the readers so that they raise ``Closed``."""
        self._client.is_closed = True
        self.batcher.close()
        self._watches.wake_all()
        self.members.close()
        self.repair.close()
        for task in self._tasks:
            task.cancel()

    def _on_change(self, keys: list[str]) -> None:
        self._has_record.set()
        self.repair.note_changes(keys)
        for key in keys:
            self.on_change(key)

    async def answer(self, batch: Request[bytes]) -> bytes:
        """Answer another node. Raises ``Closed``."""
        requests = decode_requests(batch.body)
        if self._context.rights.guard is not None:
            # Any write can replace all of a record, so there is one right for all of them.
            only_reads = all(isinstance(request, Read | Find | Time) for request in requests)
            if not only_reads:
                self._context.rights.require(WRITE_RECORDS, batch.sender)
        answers = await self._ask(requests, batch.sender)
        return encode_reply(answers)

    async def _ask(self, requests: list[KeeperRequest], asker: NodeId) -> list[Answer]:
        try:
            return await self.keeper.ask(requests, asker)
        except StorageFault:
            # A write that the stop has interrupted may be on disk, and ``REFUSED`` would deny that.
            if self.keeper.store.buffer.has_ended:
                raise Closed("the records of this node") from None
            return [Answer(Code.REFUSED)] * len(requests)

    def _send_notices(self, member: NodeId, requests: Sequence[KeeperRequest]) -> bool:
        """Send these requests as one message without a reply, if that is possible. Return whether it was done."""
        if needs_answers(requests):
            return False
        # Relays may lose a message, and only requests are confined to a private namespace.
        is_direct = self.namespace is None and self._context.is_linked(member)
        return is_direct and self._context.send(member, NOTICES, encode(requests))

    def on_notices(self, sender: NodeId, body: bytes) -> None:
        """Pass the notices of another node to the keeper."""
        if self._context.rights.allows(sender, WRITE_RECORDS):
            with suppress(DecodeError):
                for notice in decode_notices(body):
                    self._client.send(self.members.me, notice)

    def reader(self, header: Header) -> RecordReader:
        """Return a reader at the beginning of that record."""
        return RecordReader(self._client, self.keeper, self._watches, header)

    def writer(self, header: Header) -> RecordWriter:
        """Return a writer at the beginning of that record, without a ballot."""
        return RecordWriter(self._client, self.keeper, self._watches, header, self._rng)

    def no_quorum(self, id: str, missing: Collection[bytes], what: str, *, may_take_effect: bool) -> NoQuorum:
        """Return the error for a write that has found no majority without these keepers."""
        members = self.members
        causes = {NodeId(keeper): members.why_not_voting(keeper) for keeper in missing}
        full = [keeper for keeper in missing if members.is_present(keeper) and not members.is_able(keeper)]
        are_full = bool(missing) and len(full) == len(missing)
        return NoQuorum(id, causes, what, may_take_effect=may_take_effect, are_full=are_full)

    # -- finding -----------------------------------------------------------------------------------------------------

    async def find(self, id: str, *, everywhere: bool = False) -> RecordSearch:
        """Search for a record where a new one would be placed, then on all members. ``everywhere`` asks all at once."""
        await self._context.wait_for("first member")
        members = self.members
        request = Find(id)
        answers: Answers = {}
        if not everywhere:
            answers = await self._client.poll(members.place(id), request, _is_found_by_enough)
        if not _complete_copies(answers):
            # Records are not rebalanced, so one that was placed among other members can be anywhere.
            others = [member for member in members.present() if member not in answers]
            answers |= await self._client.poll(others, request, _complete_copies, with_grace=everywhere)
        unanswered = [member for member in members.present() if code_of(member, answers) is not Code.DONE]
        successors = self._absent_successors(answers)
        header = _preferred(answers)
        is_damaged = bool(members_with(Code.DAMAGED, answers))
        lacks_only_successors = bool(successors) and header is None and not is_damaged
        if header is not None and not header.is_sealed and not any(map(members.is_present, header.config.members)):
            # This is a kept copy. It may be outdated, but it shows that the id is in use, and where the record went.
            successors = list(header.config.voters)
            header = None
        return RecordSearch(
            header=header,
            has_old=any(answer.has_old for answer in answers.values()),
            silent=list(dict.fromkeys(unanswered + members.away() + successors)),
            sole_holders=successors
            or members.last_disks()
            or members.crashed_keepers(id)
            or self._damaged(id, answers),
            heard=members_with(Code.DONE, answers),
            lacks_only_successors=lacks_only_successors,
        )

    async def find_rivals(self, own: Header, electorate: Collection[bytes], *, needs_successors: bool) -> RivalSearch:
        """Ask all members for the records under the id of ``own``. Raises ``Closed``.

        If it ``needs_successors``, the members that stopped last were absent when it was created.
        """
        answers, missing = await self._ask_quorum(Find(own.id), electorate, needs_all_keepers=needs_successors)
        of_electors = {member: answer for member, answer in answers.items() if member in electorate}
        copies = sum(copy.key == own.key for copy in _complete_copies(of_electors))
        rivals = {copy.key: copy for copy in sorted(_complete_copies(answers), key=rank) if copy.key != own.key}
        return RivalSearch(copies, list(rivals.values()), missing)

    async def _ask_quorum(
        self, request: Find, electorate: Collection[bytes], *, needs_all_keepers: bool = False
    ) -> tuple[Answers, list[bytes]]:
        """Return the answers of the present members, and the members without which those are no quorum."""
        members = self.members

        def missing(answers: Answers) -> list[bytes]:
            # The last members to stop may have the only copies, however few they are.
            successors = self._absent_successors(answers)
            heard = members_with(Code.DONE, answers)
            if needs_all_keepers:
                # They are no longer named once they are present, and may still be loading their records.
                successors += [member for member in filter(members.is_keeper, members.present()) if member not in heard]
            return successors or awaited(electorate, heard)

        answers = await self._client.poll(
            members.present(), request, lambda so_far: not missing(so_far), with_grace=True
        )
        return answers, missing(answers)

    @property
    def has_electors(self) -> bool:
        """Whether there is a quorum to wait for. There is none without disks, or after the last one has left."""
        return bool(electors(self._context) or self._context.members.missed_keepers())

    async def check_quorum(self) -> str:
        """Return why there is no quorum now, or "" if one has answered or none is needed. Raises ``Closed``."""
        if not self.has_electors:
            return ""
        if self._context.joining.awaits("required member"):
            return UNREACHED
        electorate = await self.keeper.survivor.electors()
        missing = self.members.last_disks() or awaited(electorate, self.members.present())
        if not missing:
            _, missing = await self._ask_quorum(FIND_NOTHING, electorate)
        return self.members.describe_awaited(missing) if missing else ""

    def awaited_members(self) -> list[bytes]:
        """Return the absent members for which keys wait, as far as this node can tell without asking."""
        members = self.members
        silent = awaited(electors(self._context), members.present())
        if len(silent) == 1 and self.keeper.survivor.may_decide(silent[0]):
            silent = []
        return list(dict.fromkeys([*members.last_disks(), *silent, *self._left_behind]))

    def _damaged(self, id: str, answers: Answers) -> list[bytes]:
        """Return the expected keepers of ``id`` that cannot read their copies, if they are a majority."""
        keepers = self.members.place(id)
        damaged = [keeper for keeper in keepers if code_of(keeper, answers) is Code.DAMAGED]
        return damaged if is_majority_of(keepers, damaged) else []

    def _absent_successors(self, answers: Answers) -> list[bytes]:
        """Return the absent members to which those that answered a ``Find`` have handed their records over.

        When members stop one after the other, only the last one has the records. Those that start before it would
        otherwise take every id for unused.
        """
        named = self._successors_in(answers)
        successors = dict.fromkeys(member for own in named.values() for member in own)
        absent = [member for member in successors if not self.members.is_present(member)]
        if not absent or not self._has_voucher(answers):
            return absent
        # The voucher may have crashed, and missed what the successors did without it. So the members that return must
        # not give it a quorum that it would lack among those that stayed.
        stayed = [member for member in electors(self._context) if not named.get(member)]
        silent = awaited(stayed, self.members.present())
        return [member for member in absent if member in silent]

    def _has_voucher(self, answers: Answers) -> bool:
        """Whether a member has not stopped before others, or has met them since."""
        return not all(self._successors_in(answers).values())

    def _successors_in(self, answers: Answers) -> dict[bytes, tuple[bytes, ...]]:
        # A member without a disk, or with an unused one, knows nothing of earlier stops.
        return {
            member: answer.successors
            for member, answer in answers.items()
            if answer.successors is not None and self.members.is_keeper(member)
        }

    async def _ask_for_successors(self) -> Answers:
        """Ask the keepers that are present, the linked ones first, until one vouches or all were asked.

        Every new keeper does this. If each asked all others, the traffic would grow with the square of their number.
        """
        members = self.members
        keepers = list(filter(members.is_keeper, members.present()))
        keepers.sort(key=lambda member: member != members.me and not self._context.is_linked(NodeId(member)))
        answers = await self._client.poll(keepers[:ASKED_AT_ONCE], FIND_NOTHING)
        unasked = keepers[ASKED_AT_ONCE:]
        if unasked and not self._has_voucher(answers):
            # In a new mesh, many get their first records at once. Those that finish early vouch for the others.
            await asyncio.sleep(self._rng.uniform(0, STAGGER_S * len(unasked)))
            self._rng.shuffle(unasked)
        while unasked and not self._has_voucher(answers):
            answers |= await self._client.poll(unasked[:ASKED_AT_ONCE], FIND_NOTHING)
            del unasked[:ASKED_AT_ONCE]
        return answers

    async def _wait_for_successors(self) -> None:
        """Forget this node's successors once the members that are present lack nothing that it has handed over.

        With its first record, a newcomer adopts the successors of the others. It would otherwise vouch that nothing is
        missing, and they would stop waiting.
        """
        keeper = self.keeper
        members = self.members
        store = keeper.store
        await keeper.loaded.wait()
        if keeper.is_newcomer:
            await self._has_record.wait()
        with suppress(Closed):
            while store.successors or keeper.is_newcomer:
                answers = await self._ask_for_successors()
                # The list may be that of the current stop by now, which the next start needs.
                if members.is_stopping(members.me):
                    return
                absent = self._absent_successors(answers)
                if not store.successors:
                    # A member that this node saw leave has handed over to it.
                    former = self._context.members.former_disks()
                    absent = [member for member in absent if member not in former]
                self._left_behind = absent
                if absent:
                    if not store.successors:
                        store.set_successors(absent[:SUCCESSORS_MAX])
                    with Upkeep():
                        await members.changed(SUCCESSORS_AGAIN_S)
                else:
                    keeper.is_newcomer = False
                    store.set_successors([])

    # -- creating ----------------------------------------------------------------------------------------------------

    async def create(
        self,
        id: str,
        bodies: Sequence[tuple[Kind, bytes]],
        head: bytes,
        *,
        is_unique: bool = False,
        place: Place | None = None,
        keepers: tuple[bytes, ...] = (),
    ) -> Created | None:
        """Store a new record on a majority of its keepers. Raises ``NoQuorum``.

        If it ``is_unique``, return None when a keeper holds another record under this id. The caller then finds that.

        With a ``place``, create it there and nowhere else, since other nodes may be creating the same record, with the
        same lines. Unless the place ``is_repeat``, this raises ``NotWritten`` if its keepers cannot take the record.
        The caller that chose the place may then ``withdraw`` it, and choose another.

        With ``keepers``, create it on these, also if some are absent.
        """
        # A node that has just started would take itself for the only member, and keep the only copy.
        await self._context.wait_for("first member")
        deadline = self._context.clock() + CREATE_S
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._backoff_rng)
        while True:
            chosen = place or self.place(id, keepers)
            try:
                header = Header(chosen.key, Config(chosen.keepers))
                return await self._create(header, bodies, head, is_unique=is_unique, shared=place)
            except NotWritten:
                # This attempt leaves no copy, so other keepers can be tried. Not so for a repeat: an earlier
                # attempt may have had a majority, and a second place would make two tasks.
                if place is not None and not place.is_repeat:
                    raise
                if self._context.clock() > deadline:
                    raise self.no_quorum(id, chosen.keepers, "a new task", may_take_effect=True) from None
            await self.members.changed(backoff.next_s())

    def may_create_unsearched(self, keepers: tuple[bytes, ...]) -> bool:
        """Whether the mesh is healthy enough for ``create_unsearched`` on these keepers."""
        members = self.members
        if (
            len(keepers) != COPIES
            or members.away()
            or members.last_disks()
            or self._context.joining.awaits("required member")
        ):
            return False
        return all(keeper in members.usable for keeper in keepers)

    async def create_unsearched(
        self, place: Place, bodies: Sequence[tuple[Kind, bytes]], head: bytes
    ) -> Created | None:
        """Try to check an id and to create its record at once. After None, use ``find`` and ``create``."""
        lines, *further_pages = pages([Line(CREATED, kind, body) for kind, body in bodies])
        if further_pages or self._may_have_ended(place):
            return None
        created = await create_in_turn(self._client, place, lines, head)
        return None if created is None else Created(*created)

    def place(self, id: str, keepers: tuple[bytes, ...] = ()) -> Place:
        """Choose a key and keepers for a new record. Raises ``KeepersUnreachable``."""
        keepers = keepers or self.members.place(id)
        self._check_placement(id, keepers)
        now_ms = max(0, self._context.now_ms())
        stamp = now_ms << NONCE_BITS | self._rng.getrandbits(NONCE_BITS)
        return Place(f"{id}/{stamp:x}", keepers)

    async def withdraw(self, place: Place) -> None:
        """Remove the copies of a record that has found no majority."""
        present = filter(self.members.is_present, place.keepers)
        await self._client.poll(present, Withdraw(place.key))

    def _check_placement(self, id: str, keepers: tuple[bytes, ...]) -> None:
        members = self.members
        if not keepers:
            raise self.no_quorum(id, members.present(), "a new task", may_take_effect=False)
        is_alone = keepers == (members.me,) and all(
            peer.id == members.me or peer.status == "stopping"
            for peer in self._context.root.peers.values()
            if peer.is_present
        )
        # A script that has not reached its mesh would report success, and lose the task when it exits.
        is_alone = is_alone or self._context.joining.awaits("required member")
        if is_alone and self._context.joins and not self._context.peers[self._context.id].has_disk:
            unreached = KeepersUnreachable(id, [NodeId(member) for member in members.away()])
            unreached.args = (
                f"the task was not submitted: this node has no disk, and has reached no other member (it waits "
                f"{JOIN_S:g} s after its start). Check the addresses that it joins and its secret, or give it `data=`",
            )
            raise unreached

    async def _create(
        self,
        header: Header,
        bodies: Sequence[tuple[Kind, bytes]],
        head: bytes,
        *,
        is_unique: bool,
        shared: Place | None,
    ) -> Created | None:
        """Try one key and one set of keepers. ``shared`` is their place, if other nodes may use it too."""
        all_pages = list(pages([Line(CREATED, kind, body) for kind, body in bodies]))
        copies = 0
        request: Create | Append
        asked_before: list[bytes] = []
        for lines in all_pages:
            # A record with a head counts as complete, and its task may start.
            page_head = head if lines is all_pages[-1] else b""
            if header.seq > 0:
                request = Append(header.key, header.seq, CREATED, lines, page_head)
            else:
                is_repeat = shared is not None and self._may_have_ended(shared)
                request = Create(header.key, header.config, lines, page_head, is_unique, is_repeat)
                if is_unique:
                    # Creators of one id agree on the first keeper, which lets only one of them continue. If they asked
                    # all keepers at once, the votes could split so that none wins.
                    first = header.config.keepers[0]
                    was_present = self.members.is_present(first)
                    answer = await self._client.ask(first, request)
                    if answer is not None and answer.code is Code.OTHER:
                        return None
                    if was_present and (answer is None or answer.code is Code.DONE):
                        asked_before.append(first)
            copies = await self._send_page(header, request, set(asked_before), is_shared=shared is not None)
            if not copies:
                return None
            header = extended(header, lines, page_head)
        return Created(header, copies)

    def _may_have_ended(self, place: Place) -> bool:
        """Whether another node may have created that record, so that it may have ended and been removed by now."""
        if place.is_repeat:
            return True
        # A first attempt can arrive late, when its client has already turned to another node.
        placed_ms = stamp_of(place.key) >> NONCE_BITS
        return self._context.now_ms() - placed_ms > PLACED_MS

    async def _send_page(
        self, header: Header, request: Create | Append, may_have_stored: set[bytes], *, is_shared: bool
    ) -> int:
        """Return how many keepers have stored one page: a majority, or 0 if another record has the id.

        ``may_have_stored`` are the keepers that were sent the page before. Raises ``NotWritten`` if the record can be
        placed anew, and ``NoQuorum`` if it remains unknown whether it will get a majority.
        """
        config = header.config
        deadline = self._context.clock() + CREATE_S
        backoff = Backoff(AGAIN_S, AGAIN_MAX_S, self._backoff_rng)
        may_have_spread = False

        def has_majority(answers: Answers) -> bool:
            return is_majority(config, _have_stored(answers))

        while True:
            asked = list(filter(self.members.is_present, config.keepers))
            answers = await self._client.poll(asked, request, has_majority, with_grace=True)
            stored = _have_stored(answers)
            may_have_stored.update(keeper for keeper in asked if keeper in stored or keeper not in answers)
            # A single copy beyond a partition is enough: it cannot be withdrawn, and repair spreads it to the other
            # keepers. That may have happened by the time that its keeper is back.
            for keeper in may_have_stored:
                if answers.get(keeper, NOT_SENT) is NOT_SENT or not self.members.is_present(keeper):
                    may_have_spread = True
            verdict = _judge_page(config, answers, may_have_stored, may_have_spread=may_have_spread)
            if verdict is _Verdict.STORED:
                return len(stored)
            if verdict is _Verdict.LOST:
                await self._client.poll(asked, Withdraw(header.key))
                return 0
            if verdict is _Verdict.UNKNOWN:
                # Only answers may have been lost. The task could be running, so the record must not be placed anew. It
                # could even end and be removed before the next attempt arrives.
                if isinstance(request, Create):
                    request = replace(request, is_repeat=True)
            elif verdict is _Verdict.REFUSED:
                # Repair would spread a copy that is left behind, and its task would run as a duplicate. But at a shared
                # place the copies may be part of another creator's majority. Its chooser withdraws them, so this only
                # checks that they are still in reach.
                last = Read(header.key) if is_shared else Withdraw(header.key)
                reached = await self._client.poll(asked, last)
                # This place cannot be tried again either, since the withdrawal may still arrive.
                if remaining := [keeper for keeper in stored if code_of(keeper, reached) is Code.REFUSED]:
                    raise self.no_quorum(header.id, remaining, "a new task", may_take_effect=True)
                raise NotWritten
            if self._context.clock() > deadline:
                missing = [keeper for keeper in config.keepers if keeper not in stored]
                raise self.no_quorum(header.id, missing, "a new task", may_take_effect=True)
            await self.members.changed(backoff.next_s())

    async def copies_of(self, header: Header) -> int:
        """Return how many keepers have a record that another node has created, or 0 while it may still be withdrawn."""
        answers = await self._client.survey(header.key, header.config.members)
        copies = {member: copy for member, copy in copies_in(answers).items() if copy.head}
        best = best_of(copies)
        if best is None:
            return 0
        was_continued = best.is_sealed or best.term != CREATED
        if was_continued or is_majority(best.config, copies):
            return len(copies)
        # Its creator may have crashed, so the keepers complete the majority themselves.
        for keeper in header.config.keepers:
            if code_of(keeper, answers) in LACKING:
                self._client.send(keeper, Fetch(header.key, header.config.keepers))
        return 0

    async def resume(self, header: Header) -> None:
        """Let the task of a restored record continue. Raises ``NoQuorum`` if a keeper that holds it cannot write."""
        self._context.rights.require(WRITE_RECORDS)
        copies = copies_in(await self._client.survey(header.key, header.config.members, from_all=True))
        holders = [member for member, copy in copies.items() if copy.is_restored]
        answers = await self._client.poll(holders, Resume(header.key))
        if missing := [member for member in holders if code_of(member, answers) is Code.REFUSED]:
            raise self.no_quorum(header.id, missing, "to continue a held task", may_take_effect=True)

    async def note(self, header: Header, name: str, body: bytes) -> bytes:
        """Leave a note in the header, and return what is under that name: an earlier note stays.

        This is no decision of a majority. In a partition each side may keep its own note.
        """
        self._context.rights.require(WRITE_RECORDS)
        unasked = list(header.config.members)
        while unasked:
            # All callers ask in the same order, so the first keeper in reach decides between them.
            keeper = unasked.pop(0)
            answer = await self._client.ask(keeper, Note(header.key, name, body))
            if answer is None or answer.header is None:
                continue
            kept = answer.header.notes.get(name)
            if kept is None:
                raise ValueRefused(f"the notes of a task must total at most {NOTES_BYTES_MAX} bytes")
            await self._client.poll(unasked, Note(header.key, name, kept))
            return kept
        raise KeepersUnreachable(header.id, [NodeId(member) for member in header.config.members])


def _judge_page(
    config: Config, answers: Answers, may_have_stored: Collection[bytes], *, may_have_spread: bool
) -> _Verdict:
    """Judge the answers to one page. ``may_have_spread``: a keeper that may have it has been out of reach."""
    if is_majority(config, _have_stored(answers)):
        return _Verdict.STORED
    codes = {answer.code for answer in answers.values()}
    has_lost_race = Code.OTHER in codes
    if is_majority(config, may_have_stored) or (may_have_spread and not has_lost_race):
        return _Verdict.UNKNOWN
    if Code.BEHIND in codes:
        return _Verdict.BEHIND
    return _Verdict.LOST if has_lost_race else _Verdict.REFUSED


def _have_stored(answers: Answers) -> list[bytes]:
    # Only a complete record is claimed, so a writer that fences this page has read it.
    return [member for member, answer in answers.items() if answer.code in (Code.DONE, Code.FENCED)]


def _complete_copies(answers: Answers) -> list[Header]:
    """Return the copies in these answers to a ``Find``, except kept copies and those that are still being created."""
    return [
        header
        for member, answer in answers.items()
        for header in answer.found
        if header.head and (header.is_sealed or member in header.config.members)
    ]


def _is_found_by_enough(answers: Answers) -> bool:
    copies = _complete_copies(answers)
    if any(not copy.is_sealed for copy in copies):
        return True
    # A keeper that was away may have a sealed record whose id the others have since given to a new one.
    return bool(copies) and len(members_with(Code.DONE, answers)) > 1


def _preferred(answers: Answers) -> Header | None:
    """Return the best copy in these answers to a ``Find``. Of several records prefer an open one, then the newest."""

    def preference(header: Header) -> tuple[bool, bool, int]:
        # Above all it must be complete: the first pages of a creation that was given up would hide a finished task.
        return bool(header.head), not header.is_sealed, stamp_of(header.key)

    copies = [header for answer in answers.values() for header in answer.found]
    # Each record is judged by its best copy, or an outdated one would make a sealed record seem open.
    best_by_key = {header.key: header for header in sorted(copies, key=rank)}
    return max(best_by_key.values(), key=preference, default=None)
