"""Fetches the members' data for a backup, through a running node. If a member is missing, the backup is partial."""

import asyncio
import os
from collections.abc import AsyncGenerator, Collection, Iterable
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass, field
from typing import Any

import msgspec

from gossamer.crdt.core.root_errors import TryAgain
from gossamer.mesh.base.errors import AnswerLost, BackupError, MeshError, NoHandler
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.mesh.core.extension import UNREACHED, Context
from gossamer.mesh.extensions.backup.extension import ABSENT_REQUEST, REPORT_REQUEST, BackupExtension, Report
from gossamer.mesh.extensions.backup.file import (
    Backup,
    BackupMember,
    BackupWriter,
    Progress,
    Stage,
    explained,
    incomplete,
    is_valid,
    log,
    now,
)
from gossamer.mesh.extensions.backup.log_ranges import LogRanges
from gossamer.mesh.extensions.backup.positions import POSITIONS_MAX, Position, look_up
from gossamer.mesh.extensions.backup.rights import BACK_UP, BACKUP_REQUEST, LOGS_REQUEST, LOOK_UP_REQUEST
from gossamer.mesh.extensions.connections.worker import Worker
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.identity import NodeId

COPY_S = 3600.0  # timeout for a member to copy its directory
BLOCK_S = 120.0  # timeout for its next block
ASK_S = 10.0
LOOK_UP_S = 60.0  # the member reads the headers of all its blobs and tasks
TRIES = 3
RETRY_S = 2.0  # time for a link to open again
# Members announce their agents and bridges at each start, so a restore does not need these spaces.
ANNOUNCEMENTS = frozenset(space for manifest in MANIFESTS for space in manifest.member_spaces)
OUTDATED = "the member is refused as outdated, so upgrade it or back it up on its own machine"
NO_BACKUPS = "the member does not serve backups, so back it up on its own machine"


@dataclass(slots=True)
class _Plan:
    """The ``ids`` of the members to ask. The other fields are those of ``Backup``."""

    ids: list[NodeId] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    diskless: list[str] = field(default_factory=list)
    left: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)


async def write_backup(
    context: Context,
    file: str | os.PathLike[str],
    is_all: bool,
    skip: Collection[str],
    encrypt_to: str | Iterable[str] | None,
    progress: Progress | None,
) -> Backup:
    """See ``Node.backup``."""
    if context.is_simulated:
        raise BackupError("a simulated node has no files to back up. Use a real node")
    with explained(f"make the backup {file}"):
        writer = BackupWriter(file, encrypt_to)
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


async def collect(context: Context, is_all: bool, skip: Collection[str]) -> AsyncGenerator[Any]:
    """The manifest, and then the blocks of its files. Raises ``BackupError`` and ``AccessDenied``."""
    plan = await _plan(context, skip) if is_all else _Plan([context.id])
    created = now()
    async with AsyncExitStack() as opened:
        for tries_left in reversed(range(TRIES)):
            streams = [await opened.enter_async_context(aclosing(_read(context, id))) for id in plan.ids]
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
        missing = (*plan.missing, *map(str, failures))
        members = tuple(outcome for outcome in outcomes if isinstance(outcome, BackupMember))
        if not members:
            raise incomplete(missing) if missing else BackupError("there is no member with a data directory to back up")
        skipped = tuple(plan.skipped)
        diskless = tuple(plan.diskless)
        left = tuple(plan.left)
        yield Backup(created, members, skipped, diskless, left=left, missing=missing)
        for stream in streams:  # those that have failed are at their end
            async for block in stream:
                yield block


async def _plan(context: Context, skip: Collection[str]) -> _Plan:
    context.rights.require(BACK_UP)
    await context.wait_for("required member")
    is_reached = not context.joining.misses_mesh()
    await context.catch_up()
    peers = context.peers.values()
    present = {peer.id: peer.name for peer in peers if peer.has_disk and peer.is_present}
    plan = _Plan(diskless=[peer.name for peer in peers if peer.is_present and not peer.has_disk])

    def is_skipped(id: NodeId, name: str) -> bool:
        return any(label in skip for label in (name, str(id), id.short))

    # This node may have joined after a member stopped, so the others are asked too.
    asked = dict.fromkeys([context.id, *(id for id, name in present.items() if not is_skipped(id, name))])
    answers, emptied = await asyncio.gather(
        asyncio.gather(*(_absent_disks(context, member) for member in asked), return_exceptions=True),
        _emptied(context, asked),
    )
    seen = set(present)
    left: dict[NodeId, str] = {}
    for member, absent in zip(asked, answers, strict=True):
        if isinstance(absent, BackupError):
            plan.missing.append(str(absent))
            present.pop(member)
            continue
        if isinstance(absent, BaseException):
            raise absent
        for id, name in absent.items():
            if id in seen or context.members.is_retired(id):
                continue
            seen.add(id)
            if is_skipped(id, name):
                plan.skipped.append(name)
            elif str(id) in emptied:
                left[id] = name
            else:
                writer = member if context.rights.may_keep(member) else context.id  # a reader cannot retire a member
                retire = f"run `gossamer retire {id.short}` on {context.members.name_of(writer)}"
                plan.missing.append(f"{name} ({id.short}) is offline, so start it, or {retire} if it will not return")
    # A name that an offline member shares with its replacement means the offline one.
    skip = set(skip) - set(plan.skipped)
    plan.ids = [id for id, name in present.items() if not is_skipped(id, name)]
    plan.skipped += [name for id, name in present.items() if is_skipped(id, name)]
    lacking = await _lacking(context, plan.ids, {position for id in left for position in emptied[str(id)]})
    compacted = await _spaces_needing_writer(context, plan.ids) if left else []
    for id, name in left.items():
        titles = [title for title in compacted if context.rights.vouches(id, title)]
        if not lacking.isdisjoint(emptied[str(id)]):
            plan.missing.append(
                f"{name} ({id.short}) is offline, and has data that no member in this backup has, "
                f"so start it, or run `gossamer retire {id.short}` if it will not return"
            )
        elif titles:
            plan.missing.append(
                f"{name} ({id.short}) is offline, and no writer in this backup can obtain all of the space "
                f"{titles[0]!r}, which a read-only member has compacted, so start {name} or another writer that has it"
            )
        else:
            plan.left.append(name)
    for name in context.outdated_nodes():
        if name in skip:
            plan.skipped.append(name)
        elif name not in plan.skipped:
            plan.missing.append(f"{name}: {OUTDATED}")
    if not is_reached and not (plan.skipped or plan.missing or plan.left):
        plan.missing.append(f"{UNREACHED}, so run `gossamer doctor`")
    return plan


async def _absent_disks(context: Context, member: NodeId) -> dict[NodeId, str]:
    if member == context.id:
        return context.members.absent_disks()
    try:
        answer = await context.request(member, ABSENT_REQUEST, timeout=ASK_S)
        return {NodeId.parse(id): name for id, name in msgspec.convert(answer, dict[str, str]).items()}
    except NoHandler:
        return {}  # it lacks this extension, which the request for its data reports
    except (MeshError, ValueError, msgspec.ValidationError) as failed:
        raise BackupError(f"{context.members.name_of(member)} cannot be backed up: {failed}") from failed


async def _emptied(context: Context, asked: Collection[NodeId]) -> dict[str, set[Position]]:
    """The ids of the members that have handed over all that they could, and the positions of the rest.

    A member counts if one reports it, and none denies it.
    """
    answers = await asyncio.gather(*(report_of(context, member) for member in asked))
    reports = [report for report in answers if report is not None]
    verdicts = [pair for report in reports for pair in report.departures.items()]
    emptied = {id for id, is_empty in verdicts if is_empty} - {id for id, is_empty in verdicts if not is_empty}
    return {id: {position for report in reports for position in report.positions.get(id, ())} for id in emptied}


async def _lacking(context: Context, included: Collection[NodeId], positions: set[Position]) -> set[Position]:
    """Return the positions that a backup needs, and that none of the ``included`` members has reached."""
    now_ms = context.now_ms()
    lacking = {position for position in positions if position.is_needed(now_ms)}
    # A node that takes backups has the role admin, so it is in every private namespace.
    authorized = {id for private in context.private.values() for id in private.peers if id in included}
    authorized.update(filter(context.rights.may_write, included))
    for member in sorted(authorized, key=lambda id: (id != context.id, id)):
        try:
            reached = await _look_up(context, member, sorted({position.key for position in lacking}))
        except (MeshError, msgspec.ValidationError) as failed:
            log.warning("cannot tell which data %s has: %s", context.members.name_of(member), failed)
        else:
            lacking = {position for position in lacking if reached.get(position.key, 0) < position.seq}
    return lacking


async def _look_up(context: Context, member: NodeId, keys: list[int]) -> dict[int, int]:
    """Return how far ``member`` has the data with these keys."""
    reached: dict[int, int] = {}
    for start in range(0, len(keys), POSITIONS_MAX):
        batch = keys[start : start + POSITIONS_MAX]
        if member == context.id:
            reached.update(await look_up(context, batch))
        else:
            answer = await context.request(member, LOOK_UP_REQUEST, batch, timeout=LOOK_UP_S)
            reached.update(msgspec.convert(answer, list[tuple[int, int]]))
    return reached


async def _spaces_needing_writer(context: Context, included: Collection[NodeId]) -> list[str]:
    """Return the titles of the spaces with writes that the ``included`` members have only in a reader's snapshot."""
    rights = context.rights
    ranges = LogRanges()
    # Readers come first. Logs only grow, so a write during this check cannot look as if the writers lacked it.
    for member in sorted(included, key=lambda id: (rights.may_keep(id), id != context.id, id)):
        if rights.may_keep(member) and not ranges.streams_with_gaps():
            break
        try:
            logs = await _logs_of(context, member)
        except (MeshError, TimeoutError, msgspec.ValidationError) as failed:
            log.warning("cannot tell which data %s has: %s", context.members.name_of(member), failed)
        else:
            for stream, actor, floor, head in logs:
                title = context.disk.title_of(stream)
                if title.split("/", 1)[-1] not in ANNOUNCEMENTS:
                    ranges.add(stream, actor, 0 if rights.vouches(member, title) else floor, head)
    titles = set(map(context.disk.title_of, ranges.streams_with_gaps()))
    return sorted(titles, key=lambda title: (is_own_space(title), title))


async def _logs_of(context: Context, member: NodeId) -> list[tuple[str, str, int, int]]:
    """Return the ``LocalDisk.log_ranges`` of ``member``."""
    if member == context.id:
        return [*context.disk.log_ranges()]
    logs = []
    async with asyncio.timeout(LOOK_UP_S), aclosing(context.stream(member, LOGS_REQUEST, None)) as batches:
        async for batch in batches:
            logs += msgspec.convert(batch, list[tuple[str, str, int, int]])
    return logs


async def report_of(context: Context, member: NodeId) -> Report | None:
    """Fetch a member's report. Returns None if it does not respond, or lacks this extension."""
    if member == context.id:
        return BackupExtension.of(context.node).report()
    try:
        return msgspec.convert(await context.request(member, REPORT_REQUEST, timeout=ASK_S), Report)
    except MeshError, msgspec.ValidationError:
        return None


def _is_transient(failure: BaseException) -> bool:
    return isinstance(failure.__cause__, AnswerLost | TryAgain)


async def _read(context: Context, id: NodeId) -> AsyncGenerator[Any]:
    """The ``BackupMember``, and then exactly the bytes that it announces, so none can pass for another member's."""
    name = context.members.name_of(id)
    own = BackupExtension.of(context.node)
    try:
        items = own.own_data(name) if id == context.id else context.stream(id, BACKUP_REQUEST, None)
        async with aclosing(items):
            files = msgspec.convert(await _next(items, COPY_S), list[tuple[str, int]])
            report = await report_of(context, id) or Report()
            member = BackupMember(name, str(id), dict(files), report.damaged_records, report.lineage)
            if not is_valid(member):
                raise BackupError("the member has files unknown to this version, so use a node of its version")
            yield member
            for left in member.files.values():
                while left:
                    block = await _next(items, BLOCK_S)
                    if not isinstance(block, bytes) or not 0 < len(block) <= left:
                        raise BackupError("malformed response: the member did not send the data that it had announced")
                    left -= len(block)
                    yield block
            await _next(items, BLOCK_S)  # it ends when it has removed its copy
    except (MeshError, TimeoutError, msgspec.ValidationError) as failed:
        if isinstance(failed, NoHandler):
            why = NO_BACKUPS
        elif isinstance(failed, AnswerLost | TimeoutError):
            why = "the member has stopped answering, so check it and try again"
        else:
            why = str(failed)
        raise BackupError(f"{name} cannot be backed up: {why}") from failed


async def _next(items: AsyncGenerator[Any], timeout_s: float) -> Any:
    async with asyncio.timeout(timeout_s):
        item = await anext(items, None)
    if isinstance(item, str):
        raise BackupError(item)
    return item
