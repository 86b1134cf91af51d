"""Keeps the state of a data directory when its mesh gets another secret.

The id of a mesh comes from its name and its secret, and lies under every signature. So with another secret the frames
on this disk prove nothing to others any more. They stay, each with a mark that says under which id it was signed
(``transport.frame``), and are never sent: who lacks them gets a snapshot, which this node signs as a member of today
(``bridge.py``). The logs themselves go on, with their names, chains, heads and rights; so members who hold the same
agree without a word, whoever of them was here when the secret changed.

The stubs in a snapshot and in a proof of two histories travel with their marks, and can be checked by who never knew
the former secret. Where the id itself is not known, since data of format 1 does not have it, a snapshot's
stubs count by the word of the member who sends them, and a proof counts for this node alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import NamedTuple

from mesh.base.errors import DataOfAnotherMesh
from mesh.base.messages import Evidence
from mesh.state.base import records
from mesh.state.disk import pieces
from mesh.state.replica.fork_proof import pack, unpack
from mesh.state.replica.snapshot import Snapshot
from mesh.transport.base import Cut, Put, Storage
from mesh.transport.frame import MARK_BYTES, NO_LONGER_KNOWN, SignedFrame, marked, parse, parse_stub
from mesh.transport.identity import MESH_ID_BYTES, Identity, Mesh
from mesh.transport.mesh_keys import admission
from mesh.transport.spool import Bytes

META, KEY = "node", b"mesh"  # what a node remembers of itself, and there: a ``Record``
NODE_NAME = b"name"  # in ``META``: the name at its latest start, for backups
COMMIT_BYTES = 8 << 20  # of frames that are marked in one go: what a node holds in memory for it


class Record(NamedTuple):
    """What a disk says of its mesh. ``ids``: under which of them the frames without a mark were signed; more than one
    while they are marked, in more than one commit, and ``NO_LONGER_KNOWN`` for data of format 1."""

    ids: tuple[bytes, ...]
    name: str

    def pack(self) -> bytes:
        return bytes((len(self.ids),)) + b"".join(self.ids) + self.name.encode()

    @classmethod
    def unpack(cls, raw: bytes) -> Record:
        end = 1 + raw[0] * MESH_ID_BYTES
        return cls(tuple(raw[at : at + MESH_ID_BYTES] for at in range(1, end, MESH_ID_BYTES)), str(raw[end:], "utf-8"))


def name_of(storage: Storage) -> str | None:
    """The name of the mesh that ``storage`` belongs to; None if it says none."""
    kept = storage.get(META, KEY)
    return None if kept is None else Record.unpack(kept).name


def belong(storage: Storage, identity: Identity, mesh: Mesh, data: str, entropy: Callable[[int], bytes]) -> None:
    """Let what ``storage`` holds, from the directory ``data``, go on in ``mesh``.

    Raises ``DataOfAnotherMesh``, and nothing is changed then. A crash harms nothing, whatever secret comes next. Reads
    all frames if the id changed, so run it off the loop.
    """
    kept = storage.get(META, KEY)
    now = Record((mesh.id,), mesh.name)
    if kept is None:
        _check_tags(storage, mesh, data)
        _Change(storage, identity, mesh, entropy, (NO_LONGER_KNOWN,)).make(now)
    elif (before := Record.unpack(kept)).name != mesh.name:
        raise DataOfAnotherMesh(data, before.name, mesh.name)
    elif before != now:
        _Change(storage, identity, mesh, entropy, before.ids).make(now)


def _check_tags(storage: Storage, mesh: Mesh, data: str) -> None:
    """Data of format 1 does not record to which mesh it belongs: each frame has the hash of the name."""
    tags = set()
    for frame in _signed(storage):
        if frame.mesh_tag == mesh.tag:
            return
        tags.add(frame.mesh_tag)
    if tags:
        default = admission("default", secret=None, open=True)
        raise DataOfAnotherMesh(data, default.name if default.tag in tags else "", mesh.name)


def _signed(storage: Storage) -> Iterator[SignedFrame]:
    """All frames and stubs."""
    for _, raw in storage.scan(records.FRAMES, b""):
        yield parse(raw)
    for _, base in _bases(storage):
        yield from Snapshot.parse(base).stubs.values()


def _bases(storage: Storage) -> Iterator[tuple[bytes, Bytes]]:
    """The key and the folded history of each space; a damaged one is left as it is, and found when the space loads."""
    for key, _ in storage.scan(records.BASE, b""):
        if key == records.stream_key(records.read_stream(key)):  # else it is a piece
            raw = pieces.load(storage, records.BASE, key)
            if raw is not None:
                yield key, raw


class _Change:
    """To the id of ``mesh``. ``ids`` are those of ``Record``."""

    def __init__(
        self, storage: Storage, identity: Identity, mesh: Mesh, entropy: Callable[[int], bytes], ids: tuple[bytes, ...]
    ) -> None:
        self._storage, self._identity, self._mesh, self._entropy, self._ids = storage, identity, mesh, entropy, ids

    def make(self, now: Record) -> None:
        """Mark what was signed under another id. ``now`` becomes durable with the end of it."""
        under_way = Record(tuple(dict.fromkeys((*self._ids, self._mesh.id))), self._mesh.name)
        puts: list[Put] = []
        size = 0
        for key, raw in self._storage.scan(records.FRAMES, b""):
            if (kept := self._marked(parse(raw), raw)) != raw:
                puts.append((records.FRAMES, key, kept))
                size += len(kept)
                if size >= COMMIT_BYTES:
                    self._storage.commit([*puts, (META, KEY, under_way.pack())])
                    puts, size = [], 0
        cuts: list[Cut] = []
        for key, base in _bases(self._storage):
            parts, head = pieces.split(records.BASE, key, self._vouched(Snapshot.parse(base)), self._entropy)
            cuts += pieces.named(records.BASE, key, self._storage.get(records.BASE, key) or b"")
            puts += [*parts, head]
        for key, raw in self._storage.scan(records.FORKS, b""):
            puts.append((records.FORKS, key, self._proof(unpack(raw))))
        self._storage.commit([*puts, (META, KEY, now.pack())], cuts)

    def _marked(self, frame: SignedFrame, raw: bytes) -> bytes:
        """``raw``, which is ``frame`` or its stub, as it is kept from now on: with a mark, unless it was signed under
        the present id. That may be a former one, which is back: after a mistake in a secret, say."""
        plain, signed_under = raw[MARK_BYTES:] if frame.former else raw, self._signed_under(frame)
        return plain if signed_under == self._mesh.id else marked(plain, signed_under)

    def _signed_under(self, frame: SignedFrame) -> bytes:
        ids = (frame.former,) if frame.former else self._ids
        if len(ids) == 1 and ids[0] != NO_LONGER_KNOWN:
            return ids[0]
        suite = self._identity.suite
        return next((each for each in (*ids, self._mesh.id) if frame.is_signed_under(each, suite)), NO_LONGER_KNOWN)

    def _vouched(self, base: Snapshot) -> Bytes:
        stubs = {origin: parse_stub(self._marked(stub, stub.stub())) for origin, stub in base.stubs.items()}
        return replace(base, stubs=stubs).seal(self._identity, self._mesh)

    def _proof(self, proof: Evidence) -> bytes:
        return pack(Evidence(*(self._marked(parse_stub(stub), stub) for stub in (proof.one, proof.other))))
