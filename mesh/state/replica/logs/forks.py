"""Handles forked logs: one key has signed two histories (equivocation).

Neither history can be preferred, so every node drops both from the fork on, and their writer repeats them in new logs
(``branches.py``). The proof is two signed frames with the same predecessor. It is stored and sent as stubs, so it is
small and does not depend on frames that may be compacted.
"""

from gossamer.mesh.base.messages import Want
from gossamer.mesh.protocol.effects import Forked
from gossamer.mesh.protocol.facts import LogForked, LogRenewed
from gossamer.mesh.state.base import records
from gossamer.mesh.state.replica.logs import backup, branches, own_log
from gossamer.mesh.state.replica.model.actions import (
    Actions,
    EmitFact,
    Feed,
    OfferFrame,
    Rebuild,
    RestartConfirms,
    Retry,
    SaveOwnFrames,
    Seal,
    SendToHolders,
    SendToPeer,
    Start,
    Write,
)
from gossamer.mesh.state.replica.model.fork_proof import Proof, pack
from gossamer.mesh.state.replica.model.log import Log
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import NodeId, Origin


def is_proven(state: SpaceState, log: Log, seq: int) -> bool:
    """Whether this node can prove that ``log`` forks at or before ``seq``."""
    return log.slot.origin in state.forks.proofs and log.fork <= seq


def on_grown(state: SpaceState, log: Log) -> Actions:
    """Stop anti-entropy for a forked log once this node has all of it up to the fork."""
    if is_proven(state, log, log.head.seq + 1):
        yield Feed(Forked(log.slot.origin))


def on_conflict(state: SpaceState, log: Log, frame: SignedFrame, peer: NodeId | None) -> Actions:
    """Handle a verified frame that contradicts this node's history of ``log``."""
    held = log.frame_over(state.disk, frame.first)
    proof = None if held is None else Proof.of(held, frame)
    if backup.contradicts_base(state, log, frame):
        yield from backup.start_over(state, log)
    elif proof is not None and proof.has_one_predecessor:
        if backup.is_unsent(state, log, frame.first):
            yield from backup.withdraw(state, log, frame.first)
        else:
            yield from prove(state, log, proof)
        if frame.items:  # the stub of a snapshot has no changes
            yield OfferFrame(frame, peer)
    elif peer is not None:
        # The histories diverged earlier. One of the peer's frames will show where.
        yield from _ask(state, log, peer, log.floor.seq)


def _ask(state: SpaceState, log: Log, peer: NodeId, after: int) -> Actions:
    if (log.slot.origin, peer) not in state.forks.asked:
        state.forks.asked.add((log.slot.origin, peer))
        yield SendToPeer(peer, Want(state.name, log.slot.origin, after))


def prove(state: SpaceState, log: Log, proof: Proof) -> Actions:
    """Store the proof, truncate the log at the fork, and send the proof to all peers.

    The lowest proven fork counts, so that all nodes end at the same one. Below the floor every member had agreed on one
    history already, and nothing is dropped.
    """
    seq = proof.seq
    slot = log.slot
    if seq <= log.floor.seq or is_proven(state, log, seq):
        return
    yield Seal()
    shared = log.head_before(state.disk, seq)
    kept = branches.enter(state, log.frames_beyond(state.disk, shared.seq))
    log.fork = seq
    state.forks.starts[log.actor] = seq
    evidence = proof.message
    state.forks.proofs[slot.origin] = evidence
    puts = [(records.FORKS, records.log_key(slot), pack(evidence)), *kept]
    deletes = [records.range_from(slot, shared.seq + 1)]
    state.early.drop(slot.origin, since=seq)
    must_rebuild = log.head.seq > shared.seq or log is state.own
    state.truncate(log, shared)
    if log is state.own:
        yield from own_log.save_unsaved(state)
        yield from own_log.begin(state, state.new_origin())
        yield SaveOwnFrames(state.own, puts, deletes)
        yield EmitFact(LogRenewed(slot.origin, state.own.slot.origin, "its history forked"))
    else:
        yield Write(puts, deletes)
    if must_rebuild:
        yield Rebuild()
    if slot.origin.node == state.node:
        yield from own_log.mark_checked(state, log)
        yield Start(branches.repeat(state))
        yield RestartConfirms()
    yield EmitFact(LogForked(slot.origin, state.title, seq))
    yield from on_grown(state, log)
    yield SendToHolders(evidence)
    yield SendToHolders(Want(state.name, slot.origin, shared.seq))
    yield Retry(state.early.unblock())


def on_proof(state: SpaceState, log: Log, proof: Proof, peer: NodeId) -> Actions:
    """Handle a verified proof. ``peer`` sends it on each new link, and whenever it has learned more of a branch."""
    if is_proven(state, log, proof.seq):
        yield SendToPeer(peer, Want(state.name, log.slot.origin, log.head.seq))
    else:
        yield from prove(state, log, proof)


def on_unlinked(state: SpaceState, peer: NodeId) -> None:
    """Allow ``peer`` to be asked again on its next link."""
    state.forks.asked = {(origin, asked) for origin, asked in state.forks.asked if asked != peer}


def on_peer_head(state: SpaceState, origin: Origin, seq: int, peer: NodeId) -> Actions:
    """Ask a peer that has a forked log beyond the fork for that part.

    If it compacted the part before the proof arrived, all members had agreed on it, and its snapshot is joined.
    Otherwise it sends the frames of a branch.
    """
    log = state.logs.get(origin)
    if log is not None and log.fork and seq >= log.fork:
        yield from _ask(state, log, peer, log.head.seq)
