"""Collects the data of members through a running node. A member that is missing fails the backup."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Collection
from contextlib import AsyncExitStack, aclosing
from typing import Any

import msgspec

from crdt.core.root_errors import TryAgain
from mesh.base.errors import AnswerLost, BackupError, MeshError, NoHandler
from mesh.core.extension import UNREACHED, Context
from mesh.extensions.backup.extension import ABSENT_REQUEST, BackupExtension
from mesh.extensions.backup.file import Backup, BackupMember, BackupWriter, Progress, Stage, explained, is_valid, now
from mesh.extensions.backup.rights import BACK_UP, BACKUP_REQUEST
from mesh.extensions.connections.worker import Worker
from mesh.transport.identity import NodeId

COPY_S = 3600.0  # for a member to copy its directory
BLOCK_S = 120.0  # for its next block
ASK_S = 10.0
TRIES = 3
RETRY_S = 2.0  # for a link to open again
OUTDATED = "it is refused as outdated, so upgrade it or back it up on its own machine"
NO_BACKUPS = "it does not serve backups, so back it up on its own machine"


async def write_backup(
    context: Context, file: str | os.PathLike[str], is_all: bool, skip: Collection[str], progress: Progress | None
) -> Backup:
    """See ``Node.backup``."""
    if context.is_simulated:
        raise BackupError("a simulated node has no files to back up. Use a real node")
    with explained(f"make the backup {file}"):
        writer = BackupWriter(file)
        worker = Worker("backup")
        try:
            async with aclosing(collect(context, is_all, skip)) as items:
                backup: Backup = await anext(items)
                await worker.run(writer.begin, backup)
                stage = Stage(progress, "writing", backup.size)
                async for block in items:
                    await worker.run(writer.write, block)
                    stage.advance(len(block))
            await worker.run(writer.finish)
        finally:
            await worker.close(writer.close)
    return backup


async def collect(context: Context, is_all: bool, skip: Collection[str]) -> AsyncGenerator[Any, None]:
    """The manifest, and then the blocks of its files. Raises ``BackupError`` and ``AccessDenied``."""
    ids, skipped, diskless = await _choose(context, skip) if is_all else ([context.id], [], [])
    created = now()
    async with AsyncExitStack() as opened:
        for tries_left in reversed(range(TRIES)):
            streams = [await opened.enter_async_context(aclosing(_read(context, id))) for id in ids]
            # All take their snapshots at once, so that a task or a blob has no time to move from one to another.
            outcomes = await asyncio.gather(*map(anext, streams), return_exceptions=True)
            failures = [outcome for outcome in outcomes if isinstance(outcome, BaseException)]
            if not (failures and tries_left and all(map(_is_transient, failures))):
                break
            await opened.aclose()
            await asyncio.sleep(RETRY_S)
        for failure in failures:
            if not (is_all and isinstance(failure, BackupError)):
                raise failure
        if failures:
            raise _incomplete([str(failure) for failure in failures])
        members = [outcome for outcome in outcomes if isinstance(outcome, BackupMember)]
        yield Backup(created, tuple(members), tuple(skipped), tuple(diskless))
        for stream in streams:
            async for block in stream:
                yield block


async def _choose(context: Context, skip: Collection[str]) -> tuple[list[NodeId], list[str], list[str]]:
    """The members to ask, the names of the skipped ones, and the names of those without a disk."""
    context.require(BACK_UP)
    is_reached = await context.reach_mesh()
    await context.catch_up()
    peers = context.peers.values()
    present = {peer.id: peer.name for peer in peers if peer.has_disk and peer.is_present}

    def is_skipped(id: NodeId, name: str) -> bool:
        return any(label in skip for label in (name, str(id), id.short))

    skipped, problems = [], []
    # This node may have joined after a member stopped, so the others are asked too.
    asked = dict.fromkeys([context.id, *(id for id, name in present.items() if not is_skipped(id, name))])
    answers = await asyncio.gather(*(_absent_disks(context, member) for member in asked))
    seen = set(present)
    for member, absent in zip(asked, answers, strict=True):
        for id, name in absent.items():
            if id in seen or context.is_retired(id):
                continue
            seen.add(id)
            if is_skipped(id, name):
                skipped.append(name)
            else:
                retire = f"run `gossamer retire {id.short}` on {context.name_of(member)}"
                problems.append(f"{name} ({id.short}) is offline, so start it, or {retire} if it will not return")
    # A name that an offline member shares with its replacement means the offline one.
    skip = set(skip) - set(skipped)
    ids = [id for id, name in present.items() if not is_skipped(id, name)]
    skipped += [name for id, name in present.items() if is_skipped(id, name)]
    for name in context.outdated_nodes():
        if name in skip:
            skipped.append(name)
        elif name not in skipped:
            problems.append(f"{name}: {OUTDATED}")
    if problems:
        raise _incomplete(problems)
    if not is_reached and not skipped:
        raise BackupError(f"no backup was written, since {UNREACHED}. Run `gossamer doctor`")
    if not ids:
        raise BackupError("there is no member with a data directory to back up")
    return ids, skipped, [peer.name for peer in peers if peer.is_present and not peer.has_disk]


async def _absent_disks(context: Context, member: NodeId) -> dict[NodeId, str]:
    if member == context.id:
        return BackupExtension.of(context.node).absent_disks()
    try:
        answer = await context.query(member, ABSENT_REQUEST, timeout=ASK_S)
        return {NodeId.parse(id): name for id, name in msgspec.convert(answer, dict[str, str]).items()}
    except NoHandler:
        return {}  # it lacks this extension, which the request for its data reports
    except (MeshError, ValueError, msgspec.ValidationError) as failed:
        raise _incomplete([f"{context.name_of(member)} cannot be backed up: {failed}"]) from failed


def _is_transient(failure: BaseException) -> bool:
    return isinstance(failure.__cause__, AnswerLost | TryAgain)


def _incomplete(problems: list[str]) -> BackupError:
    return BackupError(
        f"no backup was written: {'; '.join(problems)}. To leave a member out, use --skip NAME (in Python, skip=)"
    )


async def _read(context: Context, id: NodeId) -> AsyncGenerator[Any, None]:
    """The ``BackupMember``, and then exactly the bytes that it announces, so none can pass for another member's."""
    name = context.name_of(id)
    own = BackupExtension.of(context.node)
    try:
        items = own.own_data(name) if id == context.id else context.stream(id, BACKUP_REQUEST, None)
        async with aclosing(items):
            files = msgspec.convert(await _next(items, COPY_S), list[tuple[str, int]])
            member = BackupMember(name, str(id), dict(files))
            if not is_valid(member):
                raise BackupError("this version does not know its files, so use a node of its version")
            yield member
            for left in member.files.values():
                while left:
                    block = await _next(items, BLOCK_S)
                    if not isinstance(block, bytes) or not 0 < len(block) <= left:
                        raise BackupError("it did not send the data that it had announced")
                    left -= len(block)
                    yield block
            await _next(items, BLOCK_S)  # it ends when it has removed its copy
    except (MeshError, TimeoutError, msgspec.ValidationError) as failed:
        if isinstance(failed, NoHandler):
            why = NO_BACKUPS
        elif isinstance(failed, AnswerLost | TimeoutError):
            why = "it has stopped answering, so check it and try again"
        else:
            why = str(failed)
        raise BackupError(f"{name} cannot be backed up: {why}") from failed


async def _next(items: AsyncGenerator[Any, None], timeout_s: float) -> Any:
    async with asyncio.timeout(timeout_s):
        item = await anext(items, None)
    if isinstance(item, str):
        raise BackupError(item)
    return item
