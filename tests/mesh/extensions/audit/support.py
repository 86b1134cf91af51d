"""Reads and verifies the audit log of a simulated node, by the requests that the command sends."""

from __future__ import annotations

import msgspec

from gossamer.mesh.extensions.audit.chain import AuditEntry, Fields, Head, problems, read_entry
from gossamer.mesh.extensions.audit.control import CollectHeads, ReadLog
from gossamer.sim import SimNode, World


def read(world: World, node: SimNode) -> tuple[Head, list[AuditEntry]]:
    async def lines() -> list[bytes]:
        return [line async for page in ReadLog().items(node.node) for line in page]

    head, *entries = world.run_in(node, lines())
    return msgspec.json.decode(head, type=Head), [*map(read_entry, entries)]


def logged(world: World, node: SimNode, event: str) -> list[Fields]:
    return [each.fields for each in read(world, node)[1] if each.event == event]


def witnessed(world: World, node: SimNode) -> list[tuple[str, Head]]:
    return msgspec.convert(world.run_in(node, CollectHeads().answer(node.node))["heads"], list[tuple[str, Head]])


def verify(world: World, node: SimNode) -> list[str]:
    heads = witnessed(world, node)
    return [*problems(world.suite, *read(world, node), heads)]
