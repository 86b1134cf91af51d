"""``node.blobs``: large values, stored by a few members under the hash of their content."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeAlias

from mesh import (
    BlobDamaged,
    KeepersUnreachable,
    Node,
    NodeId,
    RecordFenced,
    UnknownBlob,
    UnknownRecord,
)
from mesh.keepers.archive import Archive
from mesh.keepers.base import UNOWNED
from mesh.keepers.chunks import Fingerprint, is_name, pack
from mesh.keepers.copies import patiently
from mesh.keepers.download import Download
from mesh.keepers.log import chained, rank
from mesh.keepers.record_store import FOREVER_MS
from mesh.keepers.sources import Bytes, File, Source, Staged, Work, evenly
from mesh.keepers.wire import Answer, Append, Create, Extend, Header, Read

Data: TypeAlias = "bytes | bytearray | memoryview | str | os.PathLike[str] | AsyncIterable[bytes]"

KIND = "blob"
COPIES_MAX = 16
TRIES = 5
AGAIN_S = 0.5  # somebody else is sending the same data: look again after so long
SMALL_BYTES = 16 << 10  # are packed at once, larger parts off the loop


@dataclass(frozen=True, slots=True)
class BlobRef:
    """What gets it back, on any node. ``str(ref)`` is its text form. ``copies``: how many members have it on disk."""

    name: str
    size: int
    copies: int

    def __str__(self) -> str:
        return self.name


class Blobs:
    """``ref = await node.blobs.put(data)`` and, on any node, ``await node.blobs.get(ref)``.

    ``async for ref in node.blobs`` lists all there are.
    """

    def __init__(self, node: Node, archive: Archive, work: Work) -> None:
        self._node, self._archive, self._work = node, archive, work
        self._staged = 0

    # -- putting -----------------------------------------------------------------------------------------------------

    async def put(self, data: Data, copies: int = 2, *, keep: float | None = None) -> BlobRef:
        """Keep ``data`` (bytes, the path of a file, or an async iterator of bytes) on so many members, or as many as
        there are. What is kept already is not sent again.

        ``keep``: seconds after which it may be forgotten; None: never. Returns when it is on disk there. Raises
        ``OSError`` for a file that cannot be read, ``BlobsFull`` and ``KeepersUnreachable``.
        """
        if not isinstance(copies, int) or not 0 < copies <= COPIES_MAX:
            raise ValueError(f"copies is a number from 1 to {COPIES_MAX}, not {copies!r}")
        if keep is not None and not keep > 0:
            raise ValueError(f"keep is a number of seconds above 0, or None, not {keep!r}")
        until = FOREVER_MS if keep is None else self._archive.world.clock() + round(keep * 1000)
        if isinstance(data, AsyncIterable):
            return await self._put_staged(data, copies, until)
        source: Source = File(data, self._work) if isinstance(data, str | os.PathLike) else Bytes(data)
        name = Fingerprint()
        async for part in source.parts():
            name.add(part)
        return await self._send(source, name, copies, until)

    async def _put_staged(self, data: AsyncIterable[bytes], copies: int, until: int) -> BlobRef:
        """The name is known only at the end, so what comes is put on this node's disk first."""
        self._staged += 1
        staged = Staged(self._node, f"{self._staged}/")
        name = Fingerprint()
        try:
            async for part in evenly(data):
                name.add(part)
                await staged.add(part)
            return await self._send(staged, name, copies, until)
        finally:
            await staged.clear()

    async def _send(self, source: Source, name: Fingerprint, copies: int, until: int) -> BlobRef:
        """Send it unless it is there."""
        id, keeping = str(name), self._archive.copies
        keeping.want(id, copies)
        for _ in range(TRIES):
            answers = await self._archive.questions.ask_all(keeping.holders(id), Read(id, -1))
            there = max((each.header for each in answers.values() if each.header), key=rank, default=None)
            try:
                if there is None or not there.closed_ms:
                    kept = await self._upload(source, name, copies, until, there)
                else:
                    kept = self._copies_in(answers, id)
                    if kept < copies or there.copies < copies or there.until_ms < until:
                        kept = await self._keep_more(there, copies, until)
                return BlobRef(id, name.size, kept)
            except RecordFenced:  # somebody else sends it, and began later
                await asyncio.sleep(AGAIN_S)
        raise KeepersUnreachable(id, keeping.keepers(id))

    def _copies_in(self, answers: dict[NodeId, Answer], id: str) -> int:
        """How many of its keepers have all of it."""
        found = [answers[each].header for each in self._archive.copies.keepers(id) if each in answers]
        return sum(each is not None and each.closed_ms > 0 for each in found)

    async def _keep_more(self, there: Header, copies: int, until: int) -> int:
        """It is kept already: see that there are enough copies, for long enough."""
        there.copies, there.until_ms = max(there.copies, copies), max(there.until_ms, until)
        self._archive.copies.want(there.id, there.copies)
        keepers = self._archive.copies.keepers(there.id)
        question = Extend(there, there.seq, there.chain, [])
        kept = self._copies_in(await self._archive.questions.ask_all(keepers, question), there.id)
        if kept < min(copies, len(keepers)):
            await self._archive.copies.repair(there.id)
            kept = self._copies_in(await self._archive.questions.ask_all(keepers, question), there.id)
        return kept

    async def _upload(self, source: Source, name: Fingerprint, copies: int, until: int, there: Header | None) -> int:
        """Send it in parts, behind an empty entry that only begins the record. Raises ``RecordFenced``."""
        id, archive, again = str(name), self._archive, Fingerprint()
        epoch = (1 if there is None else there.epoch[0] + 1), str(self._node.id)
        head, chain, count = {"size": name.size}, chained(b"", UNOWNED, [b""])[0].chain, name.parts
        if there is None:
            await patiently(partial(self._create, Create(KIND, id, copies, b"", head)))
        async with aclosing(source.parts()) as parts:
            for seq in range(1, count + 1):
                part = await anext(parts, None) or b""
                again.add(part)
                if seq == count and (str(again) != id or await anext(parts, None) is not None):
                    raise ValueError("the data changed while it was sent; nothing was kept. Put it again")
                closed = (archive.world.clock(), until) if seq == count else (0, 0)
                body = pack(part) if len(part) <= SMALL_BYTES else await self._work(partial(pack, part))
                append = Append(id, epoch, seq, chain, [body], head, *closed)
                answers = await patiently(partial(archive.copies.write, append))
                chain = next(iter(answers.values())).chain
        return len(answers)

    async def _create(self, question: Create) -> None:
        keepers = self._archive.copies.keepers(question.id)
        if not await self._archive.questions.ask_all(keepers, question):
            raise KeepersUnreachable(question.id, keepers)

    # -- getting -----------------------------------------------------------------------------------------------------

    async def get(self, ref: BlobRef | str) -> bytes:
        """All of it. Raises ``UnknownBlob``, ``BlobDamaged`` and ``KeepersUnreachable``."""
        return b"".join([part async for part in self.read(ref)])

    async def save(self, ref: BlobRef | str, path: str | os.PathLike[str]) -> int:
        """Write it to a file, whatever its size; returns the number of bytes. The file is there when it is whole."""
        target = Path(path)
        unfinished, size = target.with_name(f".{target.name}.part"), 0
        file = await self._work(partial(open, unfinished, "wb"))
        try:
            async with aclosing(self.read(ref)) as parts:
                async for part in parts:
                    size += await self._work(partial(file.write, part))
            await self._work(file.close)
            await self._work(partial(os.replace, unfinished, target))
        finally:
            file.close()
            unfinished.unlink(missing_ok=True)
        return size

    async def read(self, ref: BlobRef | str) -> AsyncGenerator[bytes, None]:
        """Its parts, in order. One that is damaged at a keeper comes from another."""
        id = str(ref)
        if not is_name(id):
            raise ValueError(f"the text of a blob is like {Fingerprint()}, not {id!r:.80}")
        try:
            copy = await self._archive.copies.read(id, -1)
        except UnknownRecord:
            raise UnknownBlob(id) from None
        if not copy.header.closed_ms:
            raise UnknownBlob(id, "it was not sent to its end")
        name = Fingerprint()
        async with aclosing(Download(self._archive, id, copy.header.seq).parts()) as parts:
            async for data in parts:
                name.add(data)
                if data:
                    yield data
        if str(name) != id:
            raise BlobDamaged(id, [])

    async def __aiter__(self) -> AsyncIterator[BlobRef]:
        found, _ = await self._archive.records.list(KIND)
        for each in found:
            if each.is_closed:
                yield BlobRef(each.id, each.head["size"], 0)
