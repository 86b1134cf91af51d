"""The control requests that export and import a space. The text travels in parts, and is converted off the loop."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from functools import partial
from typing import Any

from crdt import Document, Restored
from crdt.export.capture import Export, capture
from crdt.export.decoder import decode
from crdt.export.encoder import encode
from crdt.export.restore import Restore
from mesh.audit.extension import AuditExtension
from mesh.control.session import PART_BYTES
from mesh.control.state_requests import Level, SpaceQuery
from mesh.core.control_request import ControlStream, ControlUpload, Name, NotSo, Seconds
from mesh.core.node import CoreNode
from mesh.state.space import Space
from mesh.trust.policy import space_need

EXPORT_BYTES_MAX = 4 << 30  # as for a snapshot
STRAY_KEYS_MAX = 2  # guess: a mesh with one space and no more keys than this is still being set up
TURN_S = 0.05  # guess: far below the time after which peers suspect a node, and above that of a commit


class ExportSpace(SpaceQuery, ControlStream, frozen=True, tag="export"):
    """The export of a space: a stream of bytes."""

    repeatable = False  # the parts of two members do not fit together

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        context = AuditExtension.of(node).context
        spaces = node._readable(self.space).spaces
        # A mistyped name must not give an empty backup.
        if self.space != "main" and spaces.held(self.space) is None and not spaces.is_partial(self.space):
            raise NotSo(f"this node has no space {self.space!r}")
        async with node._borrow(self.space) as space:
            export = capture(space._doc)
        raw = await context.offload(lambda: encode(export).encode())
        for start in range(0, len(raw), PART_BYTES):
            yield raw[start : start + PART_BYTES]


class ImportSpace(ControlUpload, frozen=True, tag="import"):
    """Make a space equal to the export that follows. Answered with what has changed, once that is durable."""

    delays_stop = True

    space: Name = "main"
    is_space_given: bool = True
    dry_run: bool = False
    confirm: Level | None = None
    timeout: Seconds = 10.0

    async def receive(self, node: CoreNode, items: AsyncIterator[Any]) -> Any:
        context = AuditExtension.of(node).context
        node._protect(self.space)
        context.require(space_need(self.space, "write"), context.id)
        raw = await _joined(items)
        export = await context.offload(partial(decode, raw))
        async with node._borrow(self.space) as space:
            # Counts and elements that arrived later would be added to the restored ones.
            await space.ready()
            if self.dry_run:
                restored = await context.offload(partial(_restore_copy, space._doc.snapshot(), export))
            else:
                if not self.is_space_given:
                    _check_is_meant(node, space, export)
                space._begin_restore(export, len(raw))
                restored = await _restore(space, export, context.clock)
                if self.confirm is not None:
                    await space.confirm(self.confirm, timeout=self.timeout)
        return dataclasses.asdict(restored)


def _check_is_meant(node: CoreNode, space: Space, export: Export) -> None:
    """An export does not name its space, so a forgotten ``--space`` shows only in keys that do not fit."""
    keys = set(space.live_keys())
    deleted = keys - export.values.keys()
    has_other_spaces = bool(node._readable(space.name).spaces.ever_named() - {space.name})
    if 2 * len(deleted) > len(keys) and (has_other_spaces or len(deleted) > STRAY_KEYS_MAX):
        raise NotSo(
            f"this would delete {len(deleted)} of the {len(keys)} keys of the space {space.name!r}, so the file may be "
            f"of another space. Nothing was changed. Name the space with --space, even if it is {space.name}"
        )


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
