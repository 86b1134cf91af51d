"""Finds and damages the copies of blobs on simulated disks."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import Any

from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES, split_reference
from gossamer.sim.node import SimNode

HEADER = 0  # beside the numbers of entries: 1 is empty, and the parts follow


def noise(number: int, size: int = 3000) -> bytes:
    """Data that is stored as it is, since it cannot be compressed."""
    return Random(number).randbytes(size)


def holders(nodes: Iterable[SimNode[Any]], data: bytes) -> list[SimNode[Any]]:
    """The nodes that have all parts of ``data`` sound on their disks."""
    parts = [data[at : at + CHUNK_BYTES] for at in range(0, len(data), CHUNK_BYTES)]
    found = []
    for node in nodes:
        values = [raw for _, key, raw in node.machine.disk.intact() if b"mesh.blobs" in key]
        if all(any(part in raw for raw in values) for part in parts):
            found.append(node)
    return found


def damage(node: SimNode[Any], ref: object, *places: int) -> None:
    """Damage these entries of a copy, or its ``HEADER``."""
    id, _ = split_reference(str(ref))
    ends = tuple((f"e/{id}/{each:010d}" if each else f"c/{id}").encode() for each in places)
    assert node.rot(1 << 20, lambda table, key: not key.endswith(ends)) == len(ends)


def is_sound(node: SimNode[Any]) -> bool:
    """Whether all that was damaged on its disk is replaced or removed."""
    return not node.machine.disk.rotten()
