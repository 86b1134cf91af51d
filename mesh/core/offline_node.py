"""The node of a stopped directory, for one command that writes. It needs no secret, and meets no other node."""

import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.known_addresses import Known, KnownAddresses
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.core.release import RELEASED
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.state.disk.sqlite import FILE, while_stopped
from gossamer.mesh.state.replica.logs.secret_change import KEY, META, NODE_NAME, MeshRecord
from gossamer.transport.base import Env, Records, Storage, StorageFault
from gossamer.transport.identity import KEY_BYTES, Mesh

GRACE_S = 3600.0  # an import that has begun to write is finished even after Ctrl-C


def copy_node(directory: Path, target: Path) -> None:
    """Copy what an ``OfflineNode`` needs, and change nothing in ``directory``. Raises ``StorageInUse``."""
    with while_stopped(directory):
        for name in ("node.key", "state.format", FILE, f"{FILE}-wal"):
            if (directory / name).exists():
                shutil.copy(directory / name, target)


class _NoAddresses(KnownAddresses):
    """Dials none of the stored addresses, and leaves them as they are."""

    def load(self, storage: Records, *, has_new_seeds: bool) -> Known:
        return []

    def store(self, runtime: Runtime, given: Sequence[str]) -> None:
        pass


class OfflineNode(CoreNode):
    """Keeps the mesh, name and role that ``directory`` has stored. Without extensions, it runs no task or election."""

    def __init__(self, directory: Path) -> None:
        super().__init__(data=directory, discovery=False, listen="127.0.0.1:0", config=NodeConfig(grace_s=GRACE_S))
        self._known_addresses = _NoAddresses()

    def _open_storage(self, env: Env) -> Storage:
        storage = super()._open_storage(env)
        record = storage.get(META, KEY)
        mesh_ids = () if record is None else MeshRecord.unpack(record).ids
        if len(mesh_ids) != 1:
            raise StorageFault(
                f"{self._data} has an old format, or an unfinished change of its secret: start its node once"
            )
        (self._mesh_id,) = mesh_ids
        self._proof_key = env.entropy(KEY_BYTES)
        self._given_name = (storage.get(META, NODE_NAME) or b"").decode() or None
        self._is_keeper = not storage.get(META, RELEASED)
        return storage

    def _mesh_without_invitation(self, storage: Storage, mesh: Mesh) -> Mesh:
        """Writes are signed under the stored id, so members accept them later. The random key admits no node."""
        return replace(mesh, id=self._mesh_id, proof_key=self._proof_key)
