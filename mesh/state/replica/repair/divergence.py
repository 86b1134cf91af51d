"""Encodes a document for comparison with another member's, and adopts the other state if they have diverged.

``members/comparisons.py`` decides when. Each job is for one ``StateVersion``, and is abandoned if the space changes.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.engine.holes import Holes, as_compacted
from gossamer.mesh.protocol.effects import Head
from gossamer.mesh.protocol.facts import StateRepaired
from gossamer.mesh.state.replica.compaction import base, checkpoints
from gossamer.mesh.state.replica.logs import retirement
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    Deciding,
    EmitFact,
    Pause,
    Rebuild,
    ReviewRights,
    RunOnThread,
    Start,
    YieldTurn,
)
from gossamer.mesh.state.replica.model.snapshot import Snapshot
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.repair import salvage
from gossamer.transport.base import SECOND, StorageFault
from gossamer.transport.identity import NodeId, Origin, fingerprint
from gossamer.transport.spool import Bytes

AGAIN_NS = SECOND // 4  # how often ``adopt`` checks whether the document has been rebuilt


class StateVersion(NamedTuple):
    """Identifies the state of a document without reading it."""

    heads: bytes  # a hash of the heads of all logs, and of what the holes lack of them
    whole_heads: bytes  # the same for a member without holes
    actors: ActorTable  # a new object after each rebuild, which may apply the same changes in another order


def version_of(state: SpaceState) -> StateVersion | None:
    """Return the version, or ``None`` if the space is empty, differs from its logs, or has writes it may not send."""
    logs = [log for log in state.logs.values() if log.head.seq]
    if not logs or state.rebuild.is_stale or state.backup.disputed or state.own.saved != state.own.head:
        return None
    held = {log.actor: log.head.seq for log in logs}
    if state.doc.is_in_transaction or dict(state.doc.clock.items()) != {**state.pruned, **held}:
        return None
    heads = _hash_of((log.slot.origin, log.head) for log in logs if not state.is_finished(log.actor))
    return StateVersion(_with_holes(heads, state.base.holes), heads, state.doc.actors)


def heads_of(snapshot: Snapshot) -> bytes:
    """Return ``StateVersion.heads`` for a replica that has exactly the changes in ``snapshot``."""
    stubs = snapshot.without(snapshot.finished()).stubs
    heads = _hash_of((origin, Head(stub.last, stub.digest)) for origin, stub in stubs.items())
    return _with_holes(heads, snapshot.holes)


def _with_holes(heads: bytes, holes: Holes) -> bytes:
    return fingerprint(heads, salvage.digest_of(holes)) if holes else heads


def _hash_of(heads: Iterable[tuple[Origin, Head]]) -> bytes:
    return fingerprint(*(bytes(origin) + head.seq.to_bytes(8) + head.hash for origin, head in sorted(heads)))


def read(state: SpaceState, write: Callable[[list[bytes]], None], *, live: bool) -> Deciding[bool]:
    """Pass the encoded state to ``write`` in steps. Returns ``False`` if it changed meanwhile."""
    version = version_of(state)
    try:
        for number, part in enumerate(state.doc.state_in_steps(live=live)):
            write([part])
            if number or state.is_large:
                yield YieldTurn()
                if version_of(state) != version:
                    return False
    except StorageFault:  # the document is about to be replaced
        return False
    return True


def signed_state(state: SpaceState) -> Deciding[Bytes | None]:
    """Return a signed snapshot of the live document. The base stays as it is, so a peer cannot force a compaction."""
    stubs = checkpoints.last_stubs(state)
    spool = state.host.spool()
    pruned = state.pruned
    holes = as_compacted(state.base.holes)
    if stubs is None or not (yield from read(state, spool.write, live=False)):
        return None

    def seal() -> Bytes:
        snapshot = Snapshot(state.name, stubs, spool.finish(), holes=holes).without(pruned)
        return snapshot.seal(state.host.identity, state.host.mesh, state.host.spool)

    raw: Bytes = yield RunOnThread(seal)
    return raw


def adopt(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Replace the base and the document by ``snapshot``, which has exactly the same changes as this node."""
    if not state.may_replace_base or state.incoming.sender is not None:
        return
    version = version_of(state)
    new = yield from base.make(state, partial(snapshot.without, {**state.pruned, **snapshot.pruned}))
    if new is None:
        return
    if version_of(state) != version:
        yield from base.drop(state, new)
        return
    yield Start(base.place(state, new, is_joined=True))
    yield Rebuild(is_forced=True)
    yield EmitFact(StateRepaired(state.title, peer))
    while state.rebuild.is_running:
        yield Pause(AGAIN_NS)
    yield from retirement.check_own_log(state)
    yield ReviewRights()
