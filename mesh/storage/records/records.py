"""``Records``: creates, finds and lists records from any node, and keeps this node's share of them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from mesh.base.callbacks import Callbacks
from mesh.base.errors import Closed, StorageFault, ValueRefused
from mesh.core.extension import JOIN_S, Context
from mesh.messaging.content.received import Request
from mesh.storage.batcher import Batcher, encode_reply
from mesh.storage.errors import KeepersUnreachable
from mesh.storage.records.client import Answers, Client
from mesh.storage.records.clock import SharedClock
from mesh.storage.records.errors import NoQuorum, NotWritten
from mesh.storage.records.extension import ASK, STORE
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.listing import Listing
from mesh.storage.records.log import LACKING, NONCE_BITS, birth_of, copies_in, extended, is_majority, pages, rank
from mesh.storage.records.members import VERSION, Members
from mesh.storage.records.reader import Reader
from mesh.storage.records.repair import Repair
from mesh.storage.records.twins import Twins
from mesh.storage.records.watches import Watches
from mesh.storage.records.wire import (
    CREATED,
    NOTES_BYTES_MAX,
    Answer,
    Append,
    Code,
    Config,
    Create,
    Fetch,
    Find,
    Header,
    Kind,
    Line,
    Note,
    Place,
    Question,
    Read,
    Time,
    Withdraw,
    decode_answers,
    decode_questions,
)
from mesh.storage.records.writer import Writer
from mesh.transport.identity import NodeId
from mesh.trust.policy import WRITE_RECORDS

CREATE_S = 15.0  # how long a creation is tried without progress
PLACED_MS = 4000  # a client waits longer than this for a silent member before it turns to another
AGAIN_S, AGAIN_MAX_S = 0.01, 0.5
HEIRS_AGAIN_S = 10.0


@dataclass(frozen=True, slots=True)
class Found:
    """What a search for an id came to. ``has_old``: one of the members that were asked stores records of format 2.
    ``silent``: members that may have the record, and did not answer. ``likely``: those of them on which alone it
    would be, and that are not just behind a cut: their processes have ended, or their copies are damaged."""

    header: Header | None
    has_old: bool
    silent: list[bytes]
    likely: list[bytes]


class Records:
    """The records of the mesh, from one node. ``has_old`` says whether this node stores records of format 2."""

    def __init__(self, context: Context, has_old: Callable[[], bool]) -> None:
        self._context, self._rng = context, context.rng("records")
        self.namespace = context.namespace  # the private one whose records these are
        self.members = Members(context)
        self.batcher = Batcher(context, ASK, self._ask, decode_answers)
        self._client = Client(self.batcher, self.members)
        self._watches = Watches(self._client)
        self.keeper = Keeper(context, context.store(STORE), self.members, self._watches, has_old)
        self.repair = Repair(context, self._client, self.keeper, self._watches, self.writer)
        self.clock = SharedClock(context, self._client)
        self.repair.on_tick = self.clock.check
        self.twins = Twins(context, self._client)
        self.on_change = Callbacks[Callable[[str], object]]()  # the copy under a key changed, was verified or removed
        self.keeper.on_change, self.keeper.on_verified = self._on_change, self.on_change
        self.listing = Listing(context, self._client, self.keeper)
        self._tasks = [
            context.spawn(self.keeper.store.buffer.run(), "disk of records"),
            context.spawn(self.repair.run(), "records"),
            context.spawn(self._wait_for_heirs(), "heirs of records"),
        ]

    def close(self) -> None:
        """The node stops."""
        self._client.is_closed = True
        self._watches.wake_all()
        self.members.close()
        self.repair.close()
        for each in self._tasks:
            each.cancel()

    def _on_change(self, key: str) -> None:
        self.repair.note_change(key)
        self.on_change(key)

    async def answer(self, request: Request[bytes]) -> bytes:
        """Answer another node. Raises ``Closed``."""
        questions = decode_questions(request.body)
        if self._context.guard is not None and not all(isinstance(each, Read | Find | Time) for each in questions):
            self._context.require(WRITE_RECORDS, request.sender)
        return encode_reply(await self._ask(questions, request.sender))

    async def _ask(self, questions: list[Question], asker: NodeId) -> list[Answer]:
        try:
            return await self.keeper.ask(questions, asker)
        except StorageFault:
            if self.keeper.store.buffer.has_ended:
                raise Closed("the records of this node") from None
            return [Answer(Code.REFUSED)] * len(questions)

    def reader(self, header: Header) -> Reader:
        """A reader at the beginning of that record."""
        return Reader(self._client, self.keeper, self._watches, header)

    def writer(self, header: Header) -> Writer:
        """A writer at the beginning of that record, without a ballot."""
        return Writer(self._client, self.keeper, self._watches, header, self._rng)

    def no_quorum(self, id: str, missing: Collection[bytes], what: str, *, may_take_effect: bool) -> NoQuorum:
        """The error for a write that has found no majority without these keepers."""
        words = {NodeId(each): self.members.trouble(each) for each in missing}
        are_full = bool(missing) and all(
            self.members.is_present(each) and not self.members.is_able(each) for each in missing
        )
        return NoQuorum(id, words, what, may_take_effect=may_take_effect, are_full=are_full)

    # -- finding -----------------------------------------------------------------------------------------------------

    async def find(self, id: str, *, everywhere: bool = False) -> Found:
        """Look for a record where a new one would be placed, then on all members. Of several under one id a whole one
        is preferred, since a creation that was given up may have left its first pages. Then an open one, then the
        newest. ``everywhere``: ask all members at once."""
        await self._context.wait_for_mesh()
        members, question = self.members, Find(id)
        answers: Answers = {}
        if not everywhere:
            answers = await self._client.poll(members.place(id), question, _is_found_by_enough)
        if not _has_found(answers):
            others = [each for each in members.present() if each not in answers]
            answers |= await self._client.poll(others, question, _has_found, patient=everywhere)
        best: dict[str, Header] = {}
        for header in sorted((each for answer in answers.values() for each in answer.found), key=rank):
            best[header.key] = header
        silent = [each for each in members.present() if each not in answers or answers[each].code is not Code.DONE]
        heirs = self._absent_heirs(answers)
        return Found(
            max(best.values(), key=_preference, default=None),
            any(each.has_old for each in answers.values()),
            [*dict.fromkeys([*silent, *members.away(), *heirs])],
            heirs or members.last_disks() or members.ended_keepers(id) or _damaged(members.place(id), answers),
        )

    def _absent_heirs(self, answers: Answers) -> list[bytes]:
        """If all that answered have stopped before others, and handed their records over: those of the others that have
        not returned."""
        members = self.members
        on_disks = [each for member, each in answers.items() if (peer := members.peer(member)) and peer.has_disk]
        theirs = [each.heirs for each in on_disks if each.heirs is not None]
        heirs = dict.fromkeys(member for each in theirs for member in each) if all(theirs) else ()
        return [each for each in heirs if not members.is_present(each)]

    async def _wait_for_heirs(self) -> None:
        """Forget this node's heirs once the members that are present lack nothing that it has handed over."""
        await self.keeper.loaded.wait()
        members, store = self.members, self.keeper.store
        with suppress(Closed):
            while store.heirs:
                is_whole = not self._absent_heirs(await self._client.poll(members.present(), Find("-")))
                if members.is_stopping(members.me):
                    return
                if is_whole:
                    store.set_heirs([])
                else:
                    await members.changed(HEIRS_AGAIN_S)

    # -- creating ----------------------------------------------------------------------------------------------------

    async def create(
        self, id: str, bodies: Sequence[tuple[Kind, bytes]], head: bytes, *, is_unique: bool = False,
        place: Place | None = None, keepers: tuple[bytes, ...] = (),
    ) -> tuple[Header, int] | None:  # fmt: skip
        """A new record on a majority of its keepers, and how many have it. Raises ``NoQuorum``.

        ``is_unique``: return None if a keeper holds another record under this id; the caller then looks for that one.

        ``place``: create it there and nowhere else, since other nodes may be creating the same record, with the same
        lines. Unless it ``is_repeat``, this raises ``NotWritten`` if those keepers cannot take it. Then the caller that
        chose the place may ``withdraw`` it, and choose another.

        ``keepers``: create it on these, also if some are absent.
        """
        await self._context.wait_for_mesh()
        deadline, pause = self._context.clock() + CREATE_S, AGAIN_S
        while True:
            at = place or self.place(id, keepers)
            try:
                header = Header(at.key, Config(at.keepers))
                return await self._create(header, bodies, head, is_unique=is_unique, shared=place)
            except NotWritten:  # no majority has it from this node: so other keepers can be tried
                if place is not None and not place.is_repeat:
                    raise
                if self._context.clock() > deadline:
                    raise self.no_quorum(id, at.keepers, "a new task", may_take_effect=True) from None
            await self.members.changed(pause)
            pause = min(2 * pause, AGAIN_MAX_S)

    def place(self, id: str, keepers: tuple[bytes, ...] = ()) -> Place:
        """A key and keepers for a new record. Raises ``KeepersUnreachable``."""
        keepers = keepers or self.members.place(id)
        self._check_placement(id, keepers)
        birth = max(0, self._context.now_ms()) << NONCE_BITS | self._rng.getrandbits(NONCE_BITS)
        return Place(f"{id}/{birth:x}", keepers)

    async def withdraw(self, place: Place) -> None:
        """Remove the copies of a record that has found no majority."""
        await self._client.poll([*filter(self.members.is_present, place.keepers)], Withdraw(place.key))

    def _check_placement(self, id: str, keepers: tuple[bytes, ...]) -> None:
        members = self.members
        if not keepers:
            raise self.no_quorum(id, members.present(), "a new task", may_take_effect=False)
        is_alone = keepers == (members.me,) and all(
            each.id == members.me or each.status == "stopping"
            for each in self._context.root.peers.values()
            if each.is_present and each.version >= VERSION
        )
        if is_alone and self._context.joins and not self._context.peers[self._context.id].has_disk:
            unreached = KeepersUnreachable(id, [*map(NodeId, members.away())])
            unreached.args = (
                f"the task was not submitted: this node has no disk, and has reached no other member (it waits "
                f"{JOIN_S:g} s after its start). Check the addresses that it joins and its secret, or give it `data=`",
            )
            raise unreached

    async def _create(
        self, header: Header, bodies: Sequence[tuple[Kind, bytes]], head: bytes, *, is_unique: bool,
        shared: Place | None,
    ) -> tuple[Header, int] | None:  # fmt: skip
        *others, last = pages([Line(CREATED, kind, body) for kind, body in bodies])
        done: list[bytes] = []
        for lines in (*others, last):
            shown = head if lines is last else b""
            question: Create | Append = Append(header.key, header.seq, CREATED, lines, shown)
            if not header.seq:
                question = Create(header.key, header.config, lines, shown, is_unique, self._may_have_ended(shared))
                # Creators of one id agree on the first keeper, which lets only one of them continue.
                first = await self._client.ask(header.config.keepers[0], question) if is_unique else None
                if first is not None and first.code is Code.OTHER:
                    return None
            if not (done := await self._send(header, question, shared)):
                return None
            header = extended(header, lines, shown)
        return header, len(done)

    def _may_have_ended(self, place: Place | None) -> bool:
        """Whether another node may have created that record so long ago that its keepers have removed it again."""
        if place is None:
            return False
        return place.is_repeat or self._context.now_ms() - (birth_of(place.key) >> NONCE_BITS) > PLACED_MS

    async def _send(self, header: Header, question: Create | Append, shared: Place | None) -> list[bytes]:
        """The keepers that have taken one page; none if another record has the id. Raises ``NoQuorum``, and
        ``NotWritten`` if no majority can have taken it."""
        config, deadline, pause = header.config, self._context.clock() + CREATE_S, AGAIN_S
        unsure = set[bytes]()  # keepers that may have stored it

        def done_in(answers: Answers) -> list[bytes]:
            codes = (Code.DONE, Code.FENCED)  # a writer that fences this page has read it
            return [member for member, each in answers.items() if each.code in codes]

        while True:
            asked = [*filter(self.members.is_present, config.keepers)]
            answers = await self._client.poll(
                asked, question, lambda got: is_majority(config, done_in(got)), patient=True
            )
            if is_majority(config, done := done_in(answers)):
                return done
            unsure.update(each for each in asked if each in done or each not in answers)
            if not is_majority(config, unsure) and not any(each.code is Code.BEHIND for each in answers.values()):
                has_lost = any(each.code is Code.OTHER for each in answers.values())
                if shared is None or has_lost:
                    await self._client.poll(asked, Withdraw(header.key))
                if has_lost:
                    return []
                raise NotWritten
            if isinstance(question, Create) and is_majority(config, unsure):
                question = replace(question, is_repeat=True)
            if self._context.clock() > deadline:
                missing = [each for each in config.keepers if each not in done]
                raise self.no_quorum(header.id, missing, "a new task", may_take_effect=True)
            await self.members.changed(pause)
            pause = min(2 * pause, AGAIN_MAX_S)

    async def copies_of(self, header: Header) -> int:
        """How many keepers have a record that another node has created; 0 until that is certain to stay."""
        answers = await self._client.survey(header.key, header.config.members)
        copies = {member: each for member, each in copies_in(answers).items() if each.head}
        best = next(iter(copies.values()), None)
        if best is not None and (best.is_sealed or best.term != CREATED or is_majority(best.config, copies)):
            return len(copies)
        for member in header.config.keepers if best is not None else ():
            if member in answers and answers[member].code in LACKING:
                self._client.send(member, Fetch(header.key, header.config.keepers))
        return 0

    async def note(self, header: Header, name: str, body: bytes) -> bytes:
        """Leave a note in the header, and return what is under that name: an earlier one stays. This is no decision
        of a majority: in a cut each side may keep its own."""
        self._context.require(WRITE_RECORDS)
        keepers = [*header.config.members]
        while keepers:
            answer = await self._client.ask(keepers.pop(0), Note(header.key, name, body))
            if answer is not None and answer.header is not None:
                if (kept := answer.header.notes.get(name)) is None:
                    raise ValueRefused(f"the notes of a task have at most {NOTES_BYTES_MAX} bytes together")
                await self._client.poll(keepers, Note(header.key, name, kept))
                return kept
        raise KeepersUnreachable(header.id, [*map(NodeId, header.config.members)])


def _damaged(keepers: Sequence[bytes], answers: Answers) -> list[bytes]:
    """Those of ``keepers`` that cannot read a record under the id, if they are a majority."""
    found = [each for each in keepers if each in answers and answers[each].code is Code.DAMAGED]
    return found if 2 * len(found) > len(keepers) else []


def _has_found(answers: Answers) -> bool:
    return any(header.head for each in answers.values() for header in each.found)


def _is_found_by_enough(answers: Answers) -> bool:
    """A keeper that was away may have a sealed record whose id the others have since given to a new one."""
    is_open = any(header.head and not header.is_sealed for each in answers.values() for header in each.found)
    return is_open or (_has_found(answers) and sum(each.code is Code.DONE for each in answers.values()) > 1)


def _preference(header: Header) -> tuple[bool, bool, int]:
    return bool(header.head), not header.is_sealed, birth_of(header.key)
