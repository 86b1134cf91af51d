"""The control requests that export and import a space. The text travels in parts, and is converted off the loop."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from functools import partial
from typing import Any

from crdt import Document, Restored
from crdt.export.capture import Export, capture
from crdt.export.decoder import decode
from crdt.export.deletions import describe_deletions
from crdt.export.encoder import encode
from crdt.export.restore import Restore
from mesh.control.node_requests import Process
from mesh.control.session import PART_BYTES
from mesh.control.state_requests import Level, SpaceQuery
from mesh.core.control_request import ControlStream, ControlUpload, Name, NotSo, Seconds
from mesh.core.node import CoreNode
from mesh.state.space import Space
from mesh.trust.policy import space_need

EXPORT_BYTES_MAX = 4 << 30  # as for a snapshot
LOSSES_SHOWN = 20
TURN_S = 0.05  # guess: far below the time after which peers suspect a node, and above that of a commit


class ExportSpace(SpaceQuery, ControlStream, frozen=True, tag="export"):
    """The export of a space: a stream of bytes."""

    repeatable = False  # the parts of two members do not fit together

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        context = Process.of(node).context
        # A mistyped name must not give an empty backup.
        if not node._has_space(self.space):
            raise NotSo(f"this node has no space {self.space!r}")
        async with node._borrow(self.space) as space:
            export = capture(space._doc)._replace(space=self.space)
        raw = await context.offload(lambda: encode(export).encode())
        for start in range(0, len(raw), PART_BYTES):
            yield raw[start : start + PART_BYTES]


class ImportSpace(ControlUpload, frozen=True, tag="import"):
    """Make a space equal to the export that follows. Answered with what has changed, once that is durable."""

    delays_stop = True

    space: Name | None = None  # by default that of the export
    dry_run: bool = False
    preview: bool = False  # only answer with what it would delete, which is much faster than a dry run
    confirm: Level | None = None
    timeout: Seconds = 10.0

    async def receive(self, node: CoreNode, items: AsyncIterator[Any]) -> Any:
        context = Process.of(node).context
        raw = await _joined(items)
        export = await context.offload(partial(decode, raw))
        name = export.space if self.space is None else self.space
        node._protect(name)
        context.require(space_need(name, "write"), context.id)
        if self.preview:
            return await _losses(node, name, export)
        if self.dry_run and not node._has_space(name):
            restored = await context.offload(partial(_restore_copy, Document("empty").snapshot(), export))
            return {"space": name, **dataclasses.asdict(restored)}
        async with node._borrow(name) as space:
            # Counts and elements that arrived later would be added to the restored ones.
            await space.ready()
            if self.dry_run:
                restored = await context.offload(partial(_restore_copy, space._doc.snapshot(), export))
            else:
                space._begin_restore(export, len(raw))
                restored = await _restore(space, export, context.clock)
                if self.confirm is not None:
                    await space.confirm(self.confirm, timeout=self.timeout)
        return {"space": name, **dataclasses.asdict(restored)}


async def _losses(node: CoreNode, name: str, export: Export) -> list[str]:
    if not node._has_space(name):
        return []
    async with node._borrow(name) as space:
        await space.ready()
        present = capture(space._doc)
    return await Process.of(node).context.offload(partial(describe_deletions, present, export, LOSSES_SHOWN))


async def _joined(parts: AsyncIterator[bytes]) -> bytes:
    raw = bytearray()
    async for part in parts:
        raw += part
        if len(raw) > EXPORT_BYTES_MAX:
            raise NotSo(f"an export has at most {EXPORT_BYTES_MAX >> 30} GiB; nothing was changed")
    return bytes(raw)


def _restore_copy(snapshot: bytes, export: Export) -> Restored:
    return Restore(Document.load(snapshot, "dry-run", keep_history=False), export).run()


async def _restore(space: Space, export: Export, clock: Callable[[], float]) -> Restored:
    """Like ``Space.restore``, but it waits for the disk between steps, while the node serves its peers."""
    restore = Restore(space._doc, export)
    steps = restore.steps()
    while True:
        deadline = clock() + TURN_S
        with space._doc.bulk():
            is_done = all(clock() < deadline for _ in steps)
        await space.flush()
        if is_done:
            return restore.result
