"""Errors of records and blobs."""

from collections.abc import Sequence

from gossamer.crdt.core.root_errors import MayHaveHappened
from gossamer.mesh.base.errors import MeshError, names_of
from gossamer.mesh.base.setting_names import how_to_set
from gossamer.transport.identity import NodeId

__all__ = [
    "BlobDamaged",
    "BlobNotDeleted",
    "BlobsFull",
    "KeepersUnreachable",
    "RecordFenced",
    "UnknownBlob",
    "UnknownRecord",
]


class UnknownRecord(MeshError):
    """No member keeps ``record``: it never existed, or it has expired."""

    _may_be_hidden = True

    def __init__(self, record: str) -> None:
        super().__init__(f"no member stores {record!r}: it never existed, or has expired")
        self.record = record


class KeepersUnreachable(MayHaveHappened):
    """No keeper of ``record`` answers; ``nodes`` may have it. It may or may not have been written."""

    def __init__(self, record: str, nodes: Sequence[NodeId], why: str = "") -> None:
        super().__init__(
            f"no keeper of {record!r} answers; {why or f'it may be on {names_of(nodes)}'}. Try again when one of them "
            "is reachable; retrying is safe"
        )
        self.record, self.nodes = record, tuple(nodes)


class RecordFenced(MeshError):
    """Another node now owns ``record``, or it is closed. Nothing was written; stop working on it.

    ``owner`` is the id of the owning node, as text.
    """

    def __init__(self, record: str, owner: str, why: str = "") -> None:
        super().__init__(
            f"{record!r} {why or f'is owned by {owner[:8]} by now'}; nothing was written. Stop working on it"
        )
        self.record, self.owner = record, owner


class UnknownBlob(MeshError):
    """No member keeps the blob ``blob``."""

    def __init__(self, blob: str, why: str = "") -> None:
        why = why or "it was never put, was deleted, or has expired"
        super().__init__(f"no member stores {blob}: {why}. Put the data again")
        self.blob = blob


class BlobDamaged(MeshError):
    """Part of ``blob`` is damaged on the disks of ``nodes``, and no other member has it."""

    def __init__(self, blob: str, nodes: Sequence[NodeId]) -> None:
        super().__init__(
            f"part of {blob} is damaged at {names_of(nodes)}, and no other reachable member has it. Put the data "
            "again, or wait for offline members"
        )
        self.blob, self.nodes = blob, tuple(nodes)


class BlobNotDeleted(MeshError):
    """``nodes`` cannot write to their disks, so ``blob`` was not deleted. Nothing was changed."""

    def __init__(self, blob: str, nodes: Sequence[NodeId], why: str) -> None:
        super().__init__(f"{blob} was not deleted: {names_of(nodes)} {why}, then delete it again")
        self.blob, self.nodes = blob, tuple(nodes)


class BlobsFull(MeshError):
    """None of ``nodes`` has enough free space for ``blob``. It was not stored."""

    def __init__(self, blob: str, nodes: Sequence[NodeId]) -> None:
        super().__init__(
            f"{blob} was not stored: not enough free space on {names_of(nodes)}. Delete other blobs, free disk space, "
            f"raise {how_to_set('state.blob_bytes_max')} there, or add a member with a disk"
        )
        self.blob, self.nodes = blob, tuple(nodes)
