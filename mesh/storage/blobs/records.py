"""Creates, writes, reads and lists replicated records, from any node."""

from __future__ import annotations

import asyncio
import builtins
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from typing import Any

import msgspec

from mesh.base.callbacks import Callbacks
from mesh.base.errors import MeshError, ValueRefused
from mesh.core.extension import Context
from mesh.core.membership import Member
from mesh.storage.blobs.base import COPIES, UNOWNED, Entry, Epoch, Record
from mesh.storage.blobs.copies import TRIES, Copies, Copy
from mesh.storage.blobs.log import supersedes
from mesh.storage.blobs.questions import QuestionBatcher
from mesh.storage.blobs.record_store import RecordStore
from mesh.storage.blobs.watches import Watches
from mesh.storage.blobs.wire import (
    DONE,
    FULL,
    Answer,
    Append,
    Claim,
    Create,
    Header,
    Line,
    Note,
    Read,
    decode_headers,
)
from mesh.storage.errors import KeepersUnreachable, RecordFenced
from mesh.transport.codec import decode_value, encode_value
from mesh.transport.identity import NodeId

ENTRY_BYTES_MAX = 160 << 10  # of an entry: with head and notes it fits into one message
LENGTH_BYTES = 5  # at most, in front of each entry in a message
HEAD_BYTES_MAX = 16 << 10
NOTE_BYTES_MAX = 16 << 10  # and of all notes of a record 48 KiB
ID_CHARS_MAX = 128
KNOWN_MAX = 10_000  # records that this node writes to
LIST_S = 5.0  # how long a member may take to list what it keeps
KEEP_S = 3600.0  # how long a closed record is kept, unless its head has ``keep_s``

_decode = msgspec.msgpack.Decoder().decode


class ReplicatedRecords:
    """Implements ``Records``. ``listing`` names the stream of another node's headers; ``clock`` is wall time in ms."""

    def __init__(
        self,
        context: Context,
        listing: str,
        store: RecordStore,
        questions: QuestionBatcher,
        copies: Copies,
        watches: Watches,
        clock: Callable[[], int],
    ) -> None:
        self._context, self._listing, self._store = context, listing, store
        self._questions, self._copies = questions, copies
        self._watches, self._clock, self._me = watches, clock, [context.id]
        self._callbacks: dict[str, Callbacks[Callable[[Record], object]]] = defaultdict(Callbacks)
        self._awaited: dict[str, Callable[[], object]] = {}
        # The length and chain of the records that this node wrote to last.
        self._known: dict[str, tuple[int, bytes]] = {}

    async def create(self, kind: str, id: str, body: Any, *, head: dict[str, Any], copies: int = COPIES) -> Record:
        """Create a record with one entry, unless it exists. Returns the current record in both cases."""
        check_id(id)
        raw = _encoded(body, ENTRY_BYTES_MAX)
        _encoded(head, HEAD_BYTES_MAX)
        keepers = await self._copies.first_keepers(id, copies)
        answers = await self._questions.ask_all(keepers, Create(kind, id, copies, raw, head))
        if not answers:
            raise KeepersUnreachable(id, keepers)
        if len(answers) < len(keepers):
            self._copies.hint(id)
        others = [each for each in self._copies.holders(id) if each not in keepers]
        found = await self._questions.ask_all(others, Read(id, -1)) if others else {}
        if all(each.header is None for each in [*answers.values(), *found.values()]):
            return Record(kind, id, seq=1, head=head, entries=[Entry(1, UNOWNED, body)], copies=len(answers))
        await self._copies.repair(id)
        return await self.read(id)

    async def claim(self, id: str, epoch: Epoch) -> Record:
        """Take ownership and return the whole record. Writes under a lower epoch are refused from now on."""
        answers = await self._copies.write(Claim(id, epoch), Claim(id, epoch, is_read=True))
        answer = answers.get(self._copies.keepers(id)[0])
        if answer is None or answer.header is None or len(answer.lines) < answer.header.seq:
            copy = await self._copies.read(id, 0)
        else:
            copy = Copy(answer.header, 0, b"", answer.lines)
        if copy.header.epoch > epoch:
            raise RecordFenced(id, copy.header.epoch[1])
        self._know(id, copy.header.seq, copy.header.chain)
        return _as_record(copy)

    def _know(self, id: str, seq: int, chain: bytes) -> None:
        self._known.pop(id, None)
        self._known[id] = seq, chain
        if len(self._known) > KNOWN_MAX:
            del self._known[next(iter(self._known))]

    async def append(
        self, id: str, bodies: Sequence[Any], *, epoch: Epoch, after: int, head: dict[str, Any], close: bool = False,
        first: bool = False,
    ) -> int:  # fmt: skip
        """Append entries, numbered from ``after + 1``. Retrying with the same entries is safe.

        ``first`` means that the epoch was not claimed. This call then claims it, unless the record has another owner.
        """
        if not bodies:
            raise ValueError("an append has at least one entry")
        _encoded(head, HEAD_BYTES_MAX)
        raws, copies = [_encoded(each, ENTRY_BYTES_MAX) for each in bodies], 0
        while raws:
            size = count = 0
            while count < len(raws) and (not count or size + len(raws[count]) <= ENTRY_BYTES_MAX):
                size += len(raws[count]) + LENGTH_BYTES
                count += 1
            part, raws = raws[:count], raws[count:]
            now = self._clock() if close and not raws else 0
            until = now and now + round(float(head.get("keep_s", KEEP_S)) * 1000)
            seq, chain = self._known.get(id, (0, b""))
            question = Append(id, epoch, after, chain if seq == after else b"", part, head, now, until, first)
            answers = await self._copies.write(question)
            copies, after, first = len(answers), after + count, False
            if now:
                self._known.pop(id, None)
            else:
                self._know(id, after, next(iter(answers.values())).chain)
        return copies

    async def note(self, id: str, name: str, body: Any) -> Any:
        """Add a note unless one of that name exists. Returns the value that is stored under the name."""
        note = Note(id, name, _encoded(body, NOTE_BYTES_MAX), self._clock())
        for _ in range(TRIES):
            keepers = self._copies.keepers(id)
            for at, keeper in enumerate(keepers):
                answer = await self._questions.ask(keeper, note)
                if isinstance(answer, Answer) and answer.code == FULL:
                    raise ValueRefused(f"the notes of {id!r} have too many bytes together: make them blobs")
                if isinstance(answer, Answer) and answer.header is not None:  # the first keeper's value goes to all
                    ms, raw = answer.header.notes[name]
                    others = await self._questions.ask_all(keepers[at + 1 :], Note(id, name, raw, ms))
                    if len(others) < len(keepers) - 1 or any(each.code != DONE for each in others.values()):
                        self._copies.hint(id)
                    return decode_value(raw)
            await self._copies.repair(id)
        raise KeepersUnreachable(id, self._copies.keepers(id))

    async def read(self, id: str, after: int = 0) -> Record:
        """Return the record with its entries after ``after``. Raises ``UnknownRecord``."""
        return _as_record(await self._copies.read(id, after))

    async def more(self, id: str, after: int) -> Record:
        """Wait until the record has entries after ``after`` or is closed, and return it with those entries."""
        return _as_record(await self._watches.more(id, after))

    async def follow(self, id: str, after: int = 0) -> AsyncGenerator[Record, None]:
        """Yield the record now and after each change, with only the new entries, until it is closed.

        This continues when keepers fail.
        """
        async with aclosing(self._watches.follow(id, after)) as copies:
            async for copy in copies:
                yield _as_record(copy)

    async def list(self, kind: str) -> tuple[builtins.list[Record], builtins.list[Member]]:
        """Return all records of a kind, without entries, and the members that did not answer."""
        found: dict[str, Header] = {}

        async def ask(member: Member) -> bool:
            with suppress(MeshError, TimeoutError):
                async with asyncio.timeout(LIST_S):
                    async for raw in self._context.stream(member.id, self._listing, kind):
                        for each in decode_headers(raw):
                            if each.id not in found or supersedes(each, found[each.id]):
                                found[each.id] = each
                return True
            return False

        context = self._context
        members = [each for each in context.node.members() if each.state != "left" and context.may_write(each.id)]
        answered = await asyncio.gather(*map(ask, members))
        silent = [member for member, has_answered in zip(members, answered, strict=True) if not has_answered]
        return [_record(found[id], found[id].seq) for id in sorted(found)], silent

    def list_local(self, kind: str) -> Iterator[Record]:
        """Return the open records of a kind that this node keeps, without entries. This sends no request."""
        return (_record(each, each.seq) for each in self._store.open() if each.kind == kind)

    def is_former(self, id: str) -> bool:
        """Whether the record was on this node's disk at its start. Other nodes may have changed it since."""
        return id in self._store.former

    def beginning(self, id: str) -> bytes:
        """Return an open local record's first entry as MessagePack if it is small and the only one; else no bytes."""
        lines = self._store.small(id)
        return lines[0].body if len(lines) == 1 else b""

    def keepers(self, id: str) -> builtins.list[NodeId]:
        """Return the record's keepers among the live members, by rank. Only the first one acts for the record."""
        return self._copies.keepers(id)

    def acts_for(self, id: str) -> bool:
        """Whether this node is the first keeper."""
        return self._copies.keepers(id)[:1] == self._me

    def on_first(self, kind: str, callback: Callable[[], object]) -> None:
        """Call ``callback`` once, when this node first keeps a record of this kind since its start."""
        self._awaited[kind] = callback

    def on_change(self, kind: str, callback: Callable[[Record], object]) -> Callable[[], None]:
        """Call ``callback`` when a record of this kind changes that this node acts for.

        Returns a function that removes the callback.
        """
        return self._callbacks[kind].add(callback)

    def notify(self, changed: Iterable[Header]) -> None:
        """Run the callbacks for records that changed here, or were found on disk at the start."""
        for header in changed:
            if header.kind in self._awaited:
                self._awaited.pop(header.kind)()
            if header.kind in self._callbacks and self.acts_for(header.id):
                self._callbacks[header.kind](_record(header, header.seq))


def check_id(id: str) -> None:
    """Raises ``ValueError`` unless a record can have this id."""
    if not isinstance(id, str) or not 0 < len(id) <= ID_CHARS_MAX or not id.isprintable() or "/" in id:
        raise ValueError(f"a record's id has 1 to {ID_CHARS_MAX} printable characters and no '/', not {id!r:.80}")


def _as_record(copy: Copy) -> Record:
    return _record(copy.header, copy.after, copy.lines)


def _record(header: Header, after: int, lines: Sequence[Line] = ()) -> Record:
    notes = {name: _decode(raw) for name, (_, raw) in header.notes.items()}
    entries = [Entry(seq, each.epoch, _decode(each.body)) for seq, each in enumerate(lines, after + 1)]
    return Record(
        header.kind, header.id, header.epoch, header.seq, header.head, header.closed_ms > 0, entries, notes
    )  # fmt: skip


def _encoded(value: Any, bytes_max: int) -> bytes:
    raw = bytes(value) if isinstance(value, msgspec.Raw) else encode_value(value)
    if len(raw) > bytes_max:
        raise ValueRefused(f"this part of a record has at most {bytes_max} bytes, not {len(raw)}: make it a blob")
    return raw
