"""``node.blobs``: large values, stored by a few members under the hash of their content."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterable
from contextlib import aclosing, closing, nullcontext, suppress
from copy import copy
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from itertools import count

from gossamer.mesh.base.callbacks import log
from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.durations import seconds, to_seconds
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.waits import retry
from gossamer.mesh.core.extension import UNREACHED
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.blobs.batcher import PATIENCE_S
from gossamer.mesh.extensions.blobs.cache import BlobCache
from gossamer.mesh.extensions.blobs.chunks import Fingerprint, is_name, new_token, reference, split_reference
from gossamer.mesh.extensions.blobs.confirmation import Confirmation
from gossamer.mesh.extensions.blobs.download import Download
from gossamer.mesh.extensions.blobs.listing import list_all
from gossamer.mesh.extensions.blobs.log import BLOB, FIRST, FOREVER_MS, has_more_puts, is_tombstone, puts_of, tombstone
from gossamer.mesh.extensions.blobs.lookup import Lookup, absent_writers, live_puts, locate, token_pages
from gossamer.mesh.extensions.blobs.names import DELETED, LIST
from gossamer.mesh.extensions.blobs.puts import ANONYMOUS, Puts
from gossamer.mesh.extensions.blobs.redundancy import Wanted
from gossamer.mesh.extensions.blobs.rights import WRITE_BLOBS
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.sources import Bytes, File, Readable, Source, Staged, Work, as_stream, evenly
from gossamer.mesh.extensions.blobs.temporary import OutputFile
from gossamer.mesh.extensions.blobs.upload import Upload
from gossamer.mesh.extensions.blobs.wire import COPIES, DONE, UNOWNED, Extend, Header
from gossamer.mesh.extensions.storage.errors import BlobDamaged, BlobNotDeleted, KeepersUnreachable, UnknownBlob
from gossamer.transport.identity import NodeId

type Data = bytes | bytearray | memoryview | str | os.PathLike[str] | Readable | Iterable[bytes] | AsyncIterable[bytes]

COPIES_MAX = 16
READER_POLL_S = 0.05  # while a FIFO has no reader


@dataclass(frozen=True, slots=True)
class BlobRef:
    """A reference to one put of a blob, valid on any node. ``str(ref)`` is its text form.

    ``size`` is in bytes. ``copies`` is the number of members that had the blob on disk when ``put`` returned; it is 0
    in a listing.
    """

    name: str
    size: int
    copies: int

    @property
    def hash(self) -> str:
        """The hash of the data, which is equal for equal data. As a reference, it stands for all puts of that data."""
        return split_reference(self.name)[0]

    def __str__(self) -> str:
        return self.name


class Blobs:
    """Large values, stored on a few members under the hash of their content.

    Store one with ``ref = await node.blobs.put(data)``, and read it on any node with ``await node.blobs.get(ref)``.
    ``async for ref in node.blobs`` lists the references of all blobs.

    A node caches the blobs that it has stored or read, also on its disk, up to ``blob_cache_bytes_max``. It reads them
    from there while their keepers are unreachable, unless they have expired or it has heard of their deletion.
    """

    def __init__(self, node: CoreNode, shard: Shard, cache: BlobCache) -> None:
        self._node = node
        self._shard = shard
        self._context = shard.context
        self._offload: Work = shard.context.offload
        self._cache = cache
        self._staged = count(1)
        self._taken_for: str | None = None  # a namespace

    async def _wait_for_mesh(self) -> None:
        self._context.require_current(self._taken_for)
        await self._context.wait_for("required member")
        self._context.require_current(self._taken_for)  # the namespace may have become private meanwhile

    # -- putting -----------------------------------------------------------------------------------------------------

    async def put(self, data: Data, copies: int = 2, *, keep: float | timedelta | None = None) -> BlobRef:
        """Store ``data`` on ``copies`` members, and return its reference when it is on their disks.

        ``data`` is bytes, the path of a file, a binary file object, or a plain or async iterator of bytes. A file
        object is read from its position on, and stays open. Data that is already stored is not sent
        again. If too few members have free space, fewer copies are made. ``keep`` is the time after which the blob may
        be removed, in seconds or as a ``timedelta``; None keeps it until it is deleted.

        A node that has just started waits for the mesh first. Raises ``BlobsFull``, ``KeepersUnreachable``, and
        ``OSError`` for a file that cannot be read.

        Each call returns a reference of its own, and the data stays while any of them needs it. File objects and plain
        iterators are read in threads, so they may block. They are read only once: if the member of a client fails
        meanwhile, this raises ``MeshUnreachable``.
        """
        return await self._put_as(self._new_token(), data, copies, keep)

    def _new_token(self) -> str:
        return new_token(self._context.rng("references"))

    async def _put_as(self, token: str, data: Data, copies: int, keep: float | timedelta | None) -> BlobRef:
        if not isinstance(copies, int) or not 0 < copies <= COPIES_MAX:
            raise ValueError(f"copies must be an integer from 1 to {COPIES_MAX}, got {copies!r}")
        if (keep := to_seconds(keep)) is not None and not keep > 0:
            raise ValueError(f"keep must be a positive number of seconds or None, got {keep!r}")
        return await self._put(token, as_stream(data), copies, keep)

    async def _put(self, token: str, data: Data, copies: int, keep: float | None) -> BlobRef:
        self._context.rights.require(WRITE_BLOBS)
        keep_ms = FOREVER_MS if keep is None else round(min(keep * 1000, FOREVER_MS))
        if isinstance(data, AsyncIterable):
            return await self._put_staged(token, data, copies, keep_ms)
        source: Source = File(data, self._offload) if isinstance(data, str | os.PathLike) else Bytes(data)
        name = Fingerprint()
        async for part in source.parts():
            name.add(part)
        return await self._send(token, source, name, copies, keep_ms)

    async def _put_staged(self, token: str, data: AsyncIterable[bytes], copies: int, keep_ms: int) -> BlobRef:
        """Spool the data to this node's disk and then upload it, since its hash is known only at the end."""
        staged = Staged(self._context, f"{next(self._staged)}/")
        name = Fingerprint()
        try:
            async for part in evenly(data):
                name.add(part)
                await staged.add(part)
            return await self._send(token, staged, name, copies, keep_ms)
        finally:
            await staged.clear()

    async def _send(self, token: str, source: Source, name: Fingerprint, copies: int, keep_ms: int) -> BlobRef:
        await self._wait_for_mesh()
        await self._context.catch_up()
        self._context.rights.require_known(self._taken_for)
        upload = Upload(self._shard, source, name, copies, keep_ms, token=token)
        ref = BlobRef(reference(str(name), token), name.size, await upload.run())
        self._shard.redundancy.on_sent(ref.hash, Wanted(copies, upload.until_ms), ref.copies)
        with suppress(OSError, MeshError):  # the blob is stored, even if its source can no longer be read
            await self._cache_source(source, ref, upload.until_ms)
        return ref

    async def _cache_source(self, source: Source, ref: BlobRef, until_ms: int) -> None:
        if await self._cache.get(ref.hash, until_ms) is not None:
            return
        with self._cache.reserve(ref.hash, ref.size, until_ms) as entry:
            if entry is None:
                return
            name = Fingerprint()
            kept = []
            async with aclosing(source.parts()) as parts:
                async for part in parts:
                    name.add(part)
                    kept.append(part)
                    if name.size > ref.size:
                        break
            if str(name) == ref.hash:  # a file may have changed since it was sent
                await self._cache.add(entry, kept)

    async def confirm(self, timeout: float | timedelta | None = 30.0) -> None:
        """Wait until each blob on this node is on as many keepers as its ``copies``, or on all if there are fewer.

        That includes blobs from earlier runs, and those that this node has sent to too few keepers. A keeper is a
        member with a data directory and without ``keeper=False``. Offline keepers count, and at least one is needed.
        A client waits for the blobs of the member that it is connected to.

        Raises ``NotConfirmed`` after ``timeout`` seconds; None waits without a limit. The blobs are still being sent.
        """
        await self._confirm(None if timeout is None else seconds("timeout", timeout))

    async def _confirm(self, timeout_s: float | None) -> None:
        self._context.require_current(self._taken_for)
        confirmation = Confirmation(self._shard)
        try:
            async with asyncio.timeout(timeout_s):
                await confirmation.wait()
        except TimeoutError:
            raise confirmation.error() from None

    # -- deleting ----------------------------------------------------------------------------------------------------

    async def delete(self, ref: BlobRef | str) -> bool:
        """Delete a reference. Returns whether an online member had it.

        The data is removed from all members with the last reference to it. Pass ``ref.hash`` to remove it however
        often it was put. A keeper that is offline removes its copy when it returns, after any time. The same data can
        be put again. Raises ``KeepersUnreachable``, ``BlobNotDeleted`` and ``BlobDamaged``.

        Until an offline keeper learns of the delete, the nodes that reach it can still read the blob. So can a node
        that has missed the delete and has the blob in its cache, while a keeper is offline and no online member knows
        of the delete. The delete of a hash spares a reference that only offline members know of, unless it can
        tell that they have stopped since that put.
        """
        id, token = split_reference(name_of(ref))
        self._context.rights.require(WRITE_BLOBS)
        await self._wait_for_mesh()
        shard = self._shard
        placement = shard.placement
        placement.require_members(id)
        found = await Lookup.ask(shard, id, placement.online, token)
        holders = [*{*found.damaged, *(each for each, it in found.headers.items() if not is_tombstone(it))}]
        unreached = [*dict.fromkeys(found.silent + placement.away)]
        # A tombstone in memory may be lost before a member with a copy on its disk has seen it.
        has_disk = placement.has_disk
        if any(map(has_disk, unreached)) and not any(map(has_disk, found.answers)):
            raise KeepersUnreachable(id, unreached)
        # An upload has no epoch before its first part, so a tombstone just above it would remove no offline copy.
        written = [header for header in found.headers.values() if header.epoch != UNOWNED]
        known = found.puts
        if unreached and not written and not found.damaged and token not in known.released:
            raise KeepersUnreachable(id, unreached)
        if token and found.damaged and not written:
            raise BlobDamaged(id, found.damaged)  # without a header, other puts of the data are unknown
        # The epoch comes from the copies and not from a clock, so it is below that of every later put.
        epoch = max((header.epoch for header in found.headers.values()), default=UNOWNED)[0] + 1
        is_stored = bool(found.damaged) or not all(map(is_tombstone, written))
        if not is_stored:
            if not absent_writers(self._context):
                await self._forget(id, is_known=bool(written or known.released))
                return False
            # A member that has stopped alone, or has ``keeper=False``, may have the only copy, of an unknown epoch.
            epoch = max(epoch, self._context.now_ms())
        deletes = Puts(released={token: epoch})
        if not token:
            deletes = Puts(released=dict.fromkeys(known.tokens, epoch), deleted=epoch, ended=self._ended_runs())
        remaining = Puts.join([known, deletes])
        # A damaged or unfinished copy does not show its puts.
        may_be_live = bool(found.damaged) or not found.complete or ANONYMOUS in known.live
        was_there = is_stored and (not token or token in known.live or (may_be_live and token not in known.released))
        if was_there:
            self._context.dangers.begin(self._danger_of_delete(ref))
        best = found.best
        copies = COPIES if best is None else best.copies
        if not token and found.has_rows:
            async for page in token_pages(shard, id, [*found.complete]):
                released = Puts(released=dict.fromkeys(page, epoch))
                await self._send_tombstone(tombstone(id, copies, released), found, holders)
        await self._send_tombstone(tombstone(id, copies, deletes), found, holders)
        has_others = bool(token) and any(map(has_more_puts, written))
        if not remaining.live and not has_others:
            await self._forget(id, is_known=True)
        return was_there

    def _ended_runs(self) -> dict[str, int]:
        """Return the last run that is known to have ended, of each offline member that may have blobs."""
        last_ended_run = self._context.members.last_ended_run
        return {member.short: run for member in absent_writers(self._context) if (run := last_ended_run(member))}

    async def _send_tombstone(self, header: Header, found: Lookup, holders: list[NodeId]) -> None:
        id = header.id
        shard = self._shard
        placement = shard.placement
        has_disk = placement.has_disk
        members = [*dict.fromkeys(placement.keepers(id, COPIES) + sorted(holders))]
        needs_disk = any(map(has_disk, [*found.answers, *members]))
        first = [each for each in members if has_disk(each) or not needs_disk]
        request = Extend(header, 0, b"", [FIRST], self._context.now_ms())
        answers = await shard.batcher.ask_all(first, request)
        if not any(each.code == DONE for each in answers.values()):
            if not first or len(answers) < len(first):
                raise KeepersUnreachable(id, first or placement.away)
            raise BlobNotDeleted(id, first, "cannot write to their disks. Free some space there")
        await shard.batcher.ask_all([each for each in members if each not in first], request)

    async def _forget(self, id: str, *, is_known: bool) -> None:
        """Discard a deleted blob from the cache here, and from all others if it ``is_known`` to have existed."""
        self._shard.redundancy.forget([id])
        others = [peer.id for peer in self._context.peers.values() if peer.is_present and peer.id != self._context.id]
        reports = [self._report_delete(member, id) for member in others] if is_known else []
        await asyncio.gather(self._cache.discard(id), *reports)

    async def _report_delete(self, member: NodeId, id: str) -> None:
        """Invalidate the cache of ``member``, which would otherwise serve the blob while no keeper is reachable."""
        with suppress(MeshError):  # it learns of the delete at its next read that reaches a keeper
            await self._context.request(member, DELETED, id, timeout=PATIENCE_S)

    def _danger_of_delete(self, ref: BlobRef | str) -> Danger:
        loss = "all copies of the blob are removed, also for other programs that have put the same data"
        if split_reference(name_of(ref))[1]:
            loss = "this reference ends, and all copies of the blob are removed unless it has another one"
        return Danger("blob.deleted", {"blob": name_of(ref), "namespace": self._context.namespace}, [loss])

    # -- getting -----------------------------------------------------------------------------------------------------

    async def get(self, ref: BlobRef | str) -> bytes:
        """Return the whole blob. Raises ``UnknownBlob``, ``BlobDamaged`` and ``KeepersUnreachable``."""
        return b"".join([part async for part in self.read(ref)])

    async def save(self, ref: BlobRef | str, path: str | os.PathLike[str]) -> int:
        """Write a blob of any size to a file, and return the number of bytes.

        The file appears only when it is complete. If several calls write to one path, the last to finish wins. An
        existing file keeps its mode, a symbolic link is followed, and a pipe or a device is written directly.

        Other hard links of a replaced file keep the old data, and its ACLs are not copied.
        """
        size = 0
        with closing(await _open_output(path)) as file:
            async with aclosing(self.read(ref)) as parts:
                async for part in parts:
                    await self._offload(partial(file.write, part))
                    size += len(part)
            await self._offload(file.finish)
        return size

    async def read(self, ref: BlobRef | str) -> AsyncGenerator[bytes]:
        """Yield the parts of a blob in order. A part that is damaged on one keeper is read from another."""
        id, token = split_reference(name_of(ref))
        await self._wait_for_mesh()
        count = 0
        try:
            # The keepers are asked also for a cached blob, which may have been deleted.
            header = await locate(self._shard, id, token)
            if token not in puts_of(header).released:
                async with aclosing(self._read_online(header)) as parts:
                    async for data in parts:
                        count += 1
                        yield data
                return
        except (KeepersUnreachable, UnknownBlob) as failed:
            self._context.require_current(self._taken_for)
            # A tombstone or the expiry removes the cached copy. Otherwise it stays, since it may be the last one.
            cached = await self._cache.get(id)
            if cached is None:
                raise
            are_keepers_online = self._shard.redundancy.keepers().issubset(self._shard.placement.online)
            if isinstance(failed, UnknownBlob) and are_keepers_online:
                raise
            for data in cached[count:]:  # all copies of a blob have the same parts
                yield data
        else:
            raise UnknownBlob(name_of(ref), "it was deleted")

    async def _read_online(self, header: Header) -> AsyncGenerator[bytes]:
        id = header.id
        cached = await self._cache.get(id, header.until_ms)
        # The first read downloads it even so, or its author would never learn that the keepers' copies are damaged.
        if cached is not None and self._cache.was_downloaded(id):
            for data in cached:
                yield data
            return
        name = Fingerprint()
        kept: list[bytes] = []
        space = self._cache.reserve(id, header.head["size"], header.until_ms) if cached is None else nullcontext()
        with space as entry:
            async with aclosing(Download(self._shard, header).parts()) as parts:
                async for data in parts:
                    name.add(data)
                    if data:
                        if entry is not None:
                            kept.append(data)
                        yield data
            if str(name) != id:
                raise BlobDamaged(id, [])
            if entry is not None:
                await self._cache.add(entry, kept)
        self._cache.note_download(id)

    async def __aiter__(self) -> AsyncIterator[BlobRef]:
        await self._wait_for_mesh()
        if self._context.joining.awaits("required member"):
            raise KeepersUnreachable("the list of blobs", [], UNREACHED)
        if self._context.joining.misses_mesh():
            log.warning("the list of blobs may be incomplete, since %s", UNREACHED)
        headers, _ = await list_all(self._context, LIST, BLOB)
        async for header, token in live_puts(self._shard, [header for header in headers if header.closed_ms]):
            yield BlobRef(reference(header.id, token), header.head["size"], 0)


def for_namespace(blobs: Blobs, namespace: str) -> Blobs:
    """A handle for ``blobs`` that ends when they are no longer those of ``namespace``."""
    handle = copy(blobs)
    handle._taken_for = namespace
    return handle


async def _open_output(path: str | os.PathLike[str]) -> OutputFile:
    """Open the output file. This polls for the reader of a FIFO, since a waiting thread could not be cancelled."""

    async def attempt() -> OutputFile:
        return OutputFile(path, wait=False)

    return await retry(attempt, BlockingIOError, READER_POLL_S)


def name_of(ref: BlobRef | str) -> str:
    """The text form of ``ref``. Raises ``ValueError``."""
    id = str(ref)
    if not is_name(split_reference(id)[0]):
        hint = "; annotate the step or parameter as `BlobRef`, or pass `str(ref)`" if isinstance(ref, dict) else ""
        raise ValueError(f"a blob reference must look like {Fingerprint()}, got {id!r:.80}{hint}")
    return id
