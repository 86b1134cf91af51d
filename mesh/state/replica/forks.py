"""Handles forked logs: one key has signed two histories (equivocation).

A proof is two genuine frames after one predecessor: as stubs, so that it is small and whole whatever was folded.
"""

from __future__ import annotations

from mesh.base.messages import Want
from mesh.protocol.effects import Forked
from mesh.protocol.facts import LogForked
from mesh.state.base import records
from mesh.state.replica import backup, own_log, rejected_writes
from mesh.state.replica.actions import Actions, Feed, Offer, Rebuild, Retry, Send, Spread, Tell, Write
from mesh.state.replica.fork_proof import Proof, pack
from mesh.state.replica.log import Log
from mesh.state.replica.state import SpaceState
from mesh.transport.frame import SignedFrame, parse
from mesh.transport.identity import NodeId, Origin


def is_proven(state: SpaceState, log: Log, seq: int) -> bool:
    """Whether it can be shown to everybody that ``log`` has two histories from ``seq`` on, or from before."""
    return log.slot.origin in state.proofs and log.fork <= seq


def grown(state: SpaceState, log: Log) -> Actions:
    """``log`` is held further than before, or from the start: as far as it goes if it forked, so nothing more of it is
    compared or asked for."""
    if is_proven(state, log, log.head.seq + 1):
        yield Feed(Forked(log.slot.origin))


def differs(state: SpaceState, log: Log, frame: SignedFrame, peer: NodeId | None) -> Actions:
    """``frame`` is genuine and not of the history held. Proof are two frames after one common predecessor."""
    held = log.frame_over(state.disk, frame.first)
    proof = None if held is None else Proof.of(held, frame)
    if backup.contradicts_base(state, log, frame):
        yield from backup.start_over(state, log)
    elif proof is not None and proof.has_one_predecessor:
        if backup.is_ours_alone(state, log):
            yield from backup.withdraw(state, log, frame.first)
            yield Offer(frame, peer)
        else:
            yield from prove(state, log, proof)
    elif peer is not None:
        # The branches parted earlier: let the peer serve its own, and they will meet at the fork.
        yield from _ask(state, log, peer, log.floor.seq)


def _ask(state: SpaceState, log: Log, peer: NodeId, after: int) -> Actions:
    if (log.slot.origin, peer) not in state.asked:
        state.asked.add((log.slot.origin, peer))
        yield Send(peer, Want(state.name, log.slot.origin, after))


def prove(state: SpaceState, log: Log, proof: Proof) -> Actions:
    """Keep the proof, drop the log's changes from there on, accept no more of them, tell everyone.

    The lowest proven fork counts, so that all nodes end at the same one. Below the floor every member had agreed on one
    history already, and nothing is dropped.
    """
    seq, slot = proof.seq, log.slot
    if seq <= log.floor.seq or is_proven(state, log, seq):
        return
    cut = log.head_before(state.disk, seq)
    if slot.origin.node == state.node:
        ours = [parse(raw) for raw in log.frames_after(state.disk, cut.seq, log.saved.seq)]
        yield from rejected_writes.keep(
            state, slot, ours, "its log has two histories, and is dropped from there on by all"
        )
    log.fork = state.forks[log.actor] = seq
    kept = state.proofs[slot.origin] = proof.message
    yield Write([(records.FORKS, records.log_key(slot), pack(kept))], [records.cut_from(slot, cut.seq + 1)])
    state.early.drop(slot.origin, since=seq)
    if log is state.own:
        yield from own_log.take_back(state, "another signed with this node's key", "its history forked", to=cut)
    elif log.head.seq > cut.seq:
        log.fall(cut)
        yield Rebuild()
    yield Tell(LogForked(slot.origin, state.title, seq))
    yield from grown(state, log)
    yield Spread(kept)
    yield Retry(state.early.unblock())


def unlinked(state: SpaceState, peer: NodeId) -> None:
    """The next link to ``peer`` may be asked again."""
    state.asked = {pair for pair in state.asked if pair[1] != peer}


def seen(state: SpaceState, origin: Origin, seq: int, peer: NodeId) -> Actions:
    """A peer holds more of a forked log than is kept here. If it had folded that before the proof came, everyone had
    agreed on it: its snapshot will say so. Otherwise it sends frames, and they are ignored."""
    log = state.logs.get(origin)
    if log is not None and log.fork and seq >= log.fork:
        yield from _ask(state, log, peer, log.head.seq)
