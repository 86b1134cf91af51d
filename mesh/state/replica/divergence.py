"""Reads the state of a space for a comparison with another member, and replaces it if the other's state stays.

All of this is about one ``Version``, and is given up when the space changes meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from crdt.core.actors import ActorTable
from mesh.protocol.effects import Head
from mesh.protocol.facts import StateRepaired
from mesh.state.replica import base, checkpoints, retirement
from mesh.state.replica.actions import Actions, Deciding, GiveWay, Pause, Rebuild, Review, Start, Tell, Work
from mesh.state.replica.snapshot import Snapshot
from mesh.state.replica.state import SpaceState
from mesh.transport.base import SECOND, StorageFault
from mesh.transport.identity import NodeId, Origin, fingerprint
from mesh.transport.spool import Bytes

AGAIN_NS = SECOND // 4  # the new document is being made


class Version(NamedTuple):
    """``heads``: a hash of where all logs end. ``actors`` is another object once the document was made anew, which may
    apply the same changes in another order."""

    heads: bytes
    actors: ActorTable


def version_of(state: SpaceState) -> Version | None:
    """``None``: the space is empty, its document is not what its logs say, or they may not leave this node yet."""
    logs = [log for log in state.logs.values() if log.head.seq]
    if not logs or state.is_stale or state.doubted or state.own.saved != state.own.head:
        return None
    held = {log.actor: log.head.seq for log in logs}
    if state.doc.is_in_transaction or dict(state.doc.clock.items()) != {**state.pruned, **held}:
        return None
    heads = ((log.slot.origin, log.head) for log in logs if not state.is_finished(log.actor))
    return Version(_hash_of(heads), state.doc.actors)


def heads_of(snapshot: Snapshot) -> bytes:
    """``Version.heads`` of a replica that has exactly the changes in ``snapshot``."""
    stubs = snapshot.without(snapshot.finished()).stubs
    return _hash_of((origin, Head(stub.last, stub.digest)) for origin, stub in stubs.items())


def _hash_of(heads: Iterable[tuple[Origin, Head]]) -> bytes:
    return fingerprint(*(bytes(origin) + head.seq.to_bytes(8) + head.hash for origin, head in sorted(heads)))


def read(state: SpaceState, write: Callable[[list[bytes]], None], *, live: bool) -> Deciding[bool]:
    """Pass the encoded state to ``write``, a large one in many turns of the loop. False: it changed meanwhile."""
    version = version_of(state)
    try:
        for number, part in enumerate(state.doc.state_in_steps(live=live)):
            write([part])
            if number or state.is_large:
                yield GiveWay()
                if version_of(state) != version:
                    return False
    except StorageFault:  # the document is about to be replaced
        return False
    return True


def signed_state(state: SpaceState) -> Deciding[Bytes | None]:
    """A snapshot of the document as it is. The base is left alone, so that a peer cannot force this node to fold."""
    stubs, spool = checkpoints.last_stubs(state), state.spool()
    pruned = state.pruned
    if stubs is None or not (yield from read(state, spool.write, live=False)):
        return None
    raw: Bytes = yield Work(
        lambda: (
            Snapshot(state.name, stubs, spool.finish()).without(pruned).seal(state.identity, state.mesh, state.spool)
        )
    )
    return raw


def adopt(state: SpaceState, snapshot: Snapshot, peer: NodeId) -> Actions:
    """Let ``snapshot``, which has exactly the changes that are held here, replace the base and the document."""
    if not state.may_replace_base or state.joining is not None:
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
    yield Tell(StateRepaired(state.title, peer))
    while state.is_rebuilding:
        yield Pause(AGAIN_NS)
    yield from retirement.look(state)
    yield Review()
