"""A malicious member: it runs the real node, but what it sends is wrong.

Each manner is a fault with a count: what it does to one of its messages counts once. Honest nodes must go on: nothing
forged is ever shown, who forges loses its links, and all that an honest node holds reaches every honest node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import product
from random import Random
from typing import TYPE_CHECKING, Any, Literal

import msgpack

from crdt import Document
from crdt.core.causal import STORES, more_limits, write_limits
from crdt.core.clock import INDEX_BITS, INDEX_MASK
from crdt.core.hlc import HLC_MAX
from crdt.sequence.edits import write_targets
from crdt.sequence.nested import PurgeValues
from crdt.types.bounded import ForgetBounded
from crdt.types.counter import Forget
from crdt.types.text import PurgeText
from mesh.base.messages import SnapshotPart
from mesh.protocol.generations import MARK
from mesh.state.base.rights import GRANT_BYTES, OWN_ENTRIES, UNLIMITED
from mesh.state.replica.fork_proof import Proof
from mesh.state.replica.snapshot import Snapshot
from mesh.transport.base import MILLISECOND, SECOND, Lane
from mesh.transport.frame import SignedFrame, parse, parse_stub, seal
from mesh.transport.identity import LOG_BEGINS, LOG_BYTES, SIGNATURE_BYTES, Origin
from sim.base.faults import Fault

if TYPE_CHECKING:
    from sim.node import SimNode
    from sim.world import World

Manner = Literal[
    "forge", "mutate", "equivocate", "replay", "withhold", "flood", "insult", "future", "contradict", "overstep",
    "smuggle", "purge", "rewrite",
]  # fmt: skip
AGAINST_RIGHTS = "overstep", "smuggle"
ONE_IN = 3  # of relayed frames it mutates
REPLAYED_MAX = 2000  # frames it remembers; the oldest are forgotten first
REPLAY_EVERY_NS = 50 * MILLISECOND
FLOOD_EVERY_NS = 20 * MILLISECOND
FLOOD_FRAMES = 4  # at a time, each the beginning of a log nobody has heard of
FORGE_EVERY_NS = SECOND
PURGE_EVERY_NS = 300 * MILLISECOND
PURGE = {"text": PurgeText, "list": PurgeValues}
FORGET = {"counter": Forget, "bounded": ForgetBounded}
STAMPS_LEFT = 1 << 16  # writes it has until its own clock is at its end


def corrupt(world: World, node: SimNode, manner: Manner) -> Fault:
    """Make ``node`` violate the protocol, until it restarts or the fault is removed. ``manner`` is one of:

    - "forge": it sends frames in the names of other nodes.
    - "mutate": it changes bytes in the frames that it relays.
    - "equivocate": it writes two histories of its own log, and sends each to half of its peers.
    - "replay": it repeats earlier frames.
    - "withhold": it announces the writes of other nodes, but never sends them.
    - "flood": it sends valid frames of more and more new logs.
    - "insult": its first message on each new link is invalid.
    - "future": its writes have timestamps in the far future.
    - "contradict": it publishes different messages on a topic to the two halves of its peers.
    - "overstep": in a mesh by invitation, it writes, accepts and relays as if all members had all rights.
    - "smuggle": in such a mesh, it sends writes under rights that it lacks, false proofs, and its snapshots.
    - "purge": it deletes elements of lists and texts, and entries of counters, without asking the other writers.
    - "rewrite": it sends each peer a snapshot with another text under the key "rewritten".
    """
    if manner in AGAINST_RIGHTS and node.inside.trust is None:
        raise ValueError(f"{manner!r} needs a mesh with rights: use World(invited=True)")
    fault = world.fault("byzantine", f"{node.name} {manner}")
    if fault.muted:
        return fault
    undo = _MANNERS[manner](world, node, fault)

    def end() -> None:
        undo()
        world.note(f"honest {manner}", node.name)

    fault.undo_with(end)
    world.note(f"byzantine {manner}", node.name)
    return fault


def every(world: World, node: SimNode, wait: int, act: Callable[[], None]) -> Callable[[], None]:
    """Call ``act`` as part of the node's process until the returned function is called."""
    process, running = node.process, [True]
    assert process is not None

    def turn() -> None:
        if running[0]:
            act()
            process.at(world.loop.now + wait, turn)

    process.at(world.loop.now + wait, turn)
    return lambda: running.__setitem__(0, False)


def links_of(node: SimNode) -> list[Any]:
    return list(node.inside.dialer.links.values())


def swap(owner: Any, name: str, twin: Callable[..., Any]) -> Callable[[], None]:
    """Replace a method or a callable attribute of this one object with ``twin``. Returns a function that undoes this.

    Several swaps of one name may be undone in any order.
    """
    original, current = getattr(owner, name), twin

    def forward(*args: Any, **options: Any) -> Any:
        return current(*args, **options)

    def undo() -> None:
        nonlocal current
        current = original  # a later swap, or a callback that was registered meanwhile, still calls ``forward``
        if getattr(owner, name) is forward:
            setattr(owner, name, original)

    setattr(owner, name, forward)
    return undo


def flipped(raw: bytes, at: int) -> bytes:
    """``raw`` with one bit of byte ``at`` the other way: a 1 becomes a 9."""
    return raw[:at] + bytes((raw[at] ^ 8,)) + raw[at + 1 :]


def _mutate(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    spaces, rng = node.inside.spaces, world.seed.stream(f"byzantine/{node.name}")
    frame_at, frames_after = spaces.logs.frame_at, spaces.logs.frames_after

    def spoil(raw: bytes | None) -> bytes | None:
        if raw is None or parse(raw).origin.node == node.node.id or rng.randrange(ONE_IN):
            return raw
        fault.fire()
        return flipped(raw, len(raw) - SIGNATURE_BYTES - 1)  # the last byte of what was written

    def all_after(slot: Any, after: int, bytes_max: int) -> list[bytes | None] | None:
        frames: list[bytes] | None = frames_after(slot, after, bytes_max)
        return None if frames is None else [spoil(raw) for raw in frames]

    one = swap(spaces.logs, "frame_at", lambda slot, first: spoil(frame_at(slot, first)))
    other = swap(spaces.logs, "frames_after", all_after)
    return lambda: (one(), other())[0]


def _withhold(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    spaces = node.inside.spaces
    frames_after = spaces.logs.frames_after

    def none_after(slot: Any, after: int, bytes_max: int) -> list[bytes] | None:
        if slot.origin.node == node.node.id:
            return frames_after(slot, after, bytes_max)  # type: ignore[no-any-return]
        fault.fire()
        return []

    def no_push(slot: Any, first: int) -> bytes | None:
        if slot.origin.node == node.node.id:
            return kept(slot, first)  # type: ignore[no-any-return]
        fault.fire()
        return None

    kept = spaces.logs.frame_at
    one, other = swap(spaces.logs, "frames_after", none_after), swap(spaces.logs, "frame_at", no_push)
    return lambda: (one(), other())[0]


def _equivocate(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    """The other history is written by a second document of the same name, and told to every second peer."""
    runtime = node.inside
    spaces, identity, mesh = runtime.spaces, runtime.identity, runtime.mesh
    replica = spaces._replica("main")
    log = replica.writer.own
    double = Document(replica.doc.actor, lambda: world.loop.now // MILLISECOND, keep_history=False)
    double.join(replica.doc.snapshot(), events=False)
    heads: dict[Origin, bytes] = {log.slot.origin: log.head.hash}
    twins: dict[int, bytes] = {}
    made: list[Any] = []
    double.on_change = made.append

    def twin(raw: bytes) -> bytes:
        frame = parse(raw)
        if frame.first not in twins:
            made.clear()
            for number in range(frame.count):
                double.register("forked").set(f"lie {frame.first + number}")
            other = seal(
                identity, mesh, stream=frame.stream, log=frame.origin.log, first=frame.first, count=frame.count,
                hlc=made[0].hlc, previous=heads[frame.origin], items=[each.item() for each in made],
            )  # fmt: skip
            heads[frame.origin] = other.digest
            twins[frame.first] = other.raw
        fault.fire()
        return twins[frame.first]

    links = runtime.dialer.links
    push = runtime.serving.push

    def two_faced(held: Any, peers: Iterable[Any]) -> None:
        if held.slot.origin != log.slot.origin:
            push(held, tuple(peers))
            return
        raw = spaces.logs.frame_at(held.slot, held.first)
        deceived = sorted(links)[::2]
        for peer in peers:
            if raw is not None and peer in links:
                links[peer].try_send(Lane.BROADCAST, twin(raw) if peer in deceived else raw)

    return swap(runtime.serving, "push", two_faced)


def _replay(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    runtime, rng = node.inside, world.seed.stream(f"byzantine/{node.name}")
    heard: dict[bytes, None] = {}
    receive = runtime.spaces.reception.receive

    def listen(peer: Any, raw: bytes, done: Callable[[], None]) -> None:
        heard[raw] = None
        if len(heard) > REPLAYED_MAX:
            del heard[next(iter(heard))]
        receive(peer, raw, done)

    def again() -> None:
        known = list(heard)
        for link in links_of(node):
            for _ in range(min(5, len(known))):
                link.try_send(Lane.BROADCAST, rng.choice(known))
                fault.fire()

    unhook, stop = swap(runtime.spaces.reception, "receive", listen), every(world, node, REPLAY_EVERY_NS, again)
    return lambda: (unhook(), stop())[0]


def _forge(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    """A frame that would follow another's log, signed with the wrong key."""
    runtime = node.inside

    def act() -> None:
        replica = runtime.spaces._replica("main")
        others = [log for log in replica.logs.values() if log.slot.origin.node != node.node.id and log.head.seq]
        if not others:
            return
        victim = others[world.seed.stream(f"byzantine/{node.name}").randrange(len(others))]
        lie = Document(victim.actor, keep_history=False)
        made: list[Any] = []
        lie.on_change = made.append
        lie.counter("n").increment(1_000_000)
        own = seal(
            runtime.identity, runtime.mesh, stream="main", log=victim.slot.origin.log, first=victim.head.seq + 1,
            count=1, hlc=made[0].hlc, previous=victim.head.hash, items=[made[0].item()],
        )  # fmt: skip
        at = own.raw.index(bytes(node.node.id))
        forged = own.raw[:at] + bytes(victim.slot.origin.node) + own.raw[at + len(node.node.id) :]
        for link in links_of(node):
            link.try_send(Lane.BROADCAST, forged)
            fault.fire()

    return every(world, node, FORGE_EVERY_NS, act)


def _flood(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    runtime, rng = node.inside, world.seed.stream(f"byzantine/{node.name}")

    def act() -> None:
        for link in links_of(node):
            for _ in range(FLOOD_FRAMES):
                log = rng.randbytes(LOG_BYTES)
                writer = Document(str(Origin.of(node.node.id, log)), keep_history=False)
                made: list[Any] = []
                writer.on_change = made.append
                writer.register("flood").set(rng.randrange(1 << 30))
                frame = seal(
                    runtime.identity, runtime.mesh, stream="flood", log=log, first=1, count=1, hlc=made[0].hlc,
                    previous=bytes(16), items=[made[0].item()],
                )  # fmt: skip
                fault.fire()
                if not link.try_send(Lane.BROADCAST, frame.raw):
                    break

    return every(world, node, FLOOD_EVERY_NS, act)


def _insult(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    runtime = node.inside
    greet = runtime.dialer._on_link

    def rude(link: Any) -> None:
        greet(link)
        fault.fire()
        link.try_send(Lane.CONTROL, b"\xc1")

    for link in links_of(node):
        link.close("closed")
    return swap(runtime.dialer, "_on_link", rude)


def _future(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    doc = node.inside.spaces._replica("main").doc
    doc.hlc.now = HLC_MAX - STAMPS_LEFT
    committed = doc.on_change

    def stamped(change: Any) -> None:
        fault.fire()
        committed(change)

    doc.on_change = stamped
    return lambda: setattr(doc, "on_change", committed)


def _contradict(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    """The other history has as many messages. What is proven of its own log the liar does not hear of, ever."""
    runtime = node.inside
    topics, links, push = runtime.topics, runtime.dialer.links, runtime.serving.push
    heads: dict[Origin, bytes] = {}
    twins: dict[int, bytes] = {}

    def twin(raw: bytes) -> bytes:
        frame = parse(raw)
        if frame.first not in twins:
            items = [msgpack.packb(["lies", msgpack.packb(frame.first + number)]) for number in range(frame.count)]
            other = seal(
                runtime.identity, runtime.mesh, kind=frame.kind, stream=frame.stream, log=frame.origin.log,
                first=frame.first, count=frame.count, hlc=frame.hlc,
                previous=heads.get(frame.origin, frame.previous), items=items,
            )  # fmt: skip
            heads[frame.origin] = other.digest
            twins[frame.first] = other.raw
        fault.fire()
        return twins[frame.first]

    def two_tongued(held: Any, peers: Iterable[Any]) -> None:
        if held.slot != topics._logs.own.slot:
            push(held, tuple(peers))
            return
        raw = topics.frame_at(held.slot, held.first)
        deceived = sorted(links)[::2]
        for peer in peers:
            if raw is not None and peer in links:
                links[peer].try_send(Lane.BROADCAST, twin(raw) if peer in deceived else raw)

    swap(topics, "on_proof", lambda peer, proof: None)
    swap(topics, "on_ihave", lambda peer, message: None)
    return swap(runtime.serving, "push", two_tongued)


def _overstep(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    spaces = node.inside.spaces
    rights = spaces._services.rights

    def limit(stream: str, origin: Origin) -> int:
        fault.fire()
        return UNLIMITED

    swaps = [
        swap(rights, "limit", limit),
        swap(rights, "log_prefixes", lambda key, title: [LOG_BEGINS]),
        swap(rights, "vouches", lambda key, title: True),
    ]
    for replica in spaces._replicas.values():
        replica.doc.check_op = None

    def undo() -> None:
        for each in swaps:
            each()

    return undo


def _smuggle(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    runtime, rng = node.inside, world.seed.stream(f"byzantine/{node.name}")
    identity, mesh = runtime.identity, runtime.mesh

    def first_frame(stream: str, log: bytes) -> SignedFrame:
        made: list[Any] = []
        writer = Document(str(Origin.of(identity.id, log)), on_change=made.append)
        writer.set("cooks").add(bytes(rng.choice([each for each in world.nodes if each is not node]).node.id))
        return seal(
            identity, mesh, stream=stream, log=log, first=1, count=1, hlc=made[0].hlc + rng.randrange(1 << 30),
            previous=bytes(16), items=[made[0].item()],
        )  # fmt: skip

    def snapshot(replica: Any) -> bytes:
        """All that this node shows, with the genuine ends of its logs."""
        replica.writer.seal()
        stubs = {origin: parse_stub(log.tip or log.stub) for origin, log in replica.logs.items() if log.head.seq}
        return bytes(Snapshot(replica.name, stubs, replica.doc.snapshot()).seal(identity, mesh))

    def act() -> None:
        replicas = sorted(runtime.spaces._replicas.values(), key=lambda each: each.name != "main")
        for replica, link in product(replicas, links_of(node)):
            fault.fire()
            runtime._send(link.peer, SnapshotPart(replica.name, 1, 0, 1, snapshot(replica)))
            stream = rng.choice((replica.name, f"{replica.title}{MARK}9"))  # the second would drop the space
            prefix = rng.choice([LOG_BEGINS, OWN_ENTRIES, rng.choice(list(runtime.trust.held))[:GRANT_BYTES]])
            log = prefix + rng.randbytes(LOG_BYTES - len(prefix))
            link.try_send(Lane.BROADCAST, (frame := first_frame(stream, log)).raw)
            if rng.random() < 0.3 and (proof := Proof.of(frame, first_frame(stream, log))):
                runtime._send(link.peer, proof.message)

    return every(world, node, FORGE_EVERY_NS, act)


def forge_purge(rng: Random, doc: Document, key: str, kind: str) -> bool:
    """Write a purge of some elements or a row of the object at ``key``, removed or not, and lie about what is attached
    to them. False: there is no such object."""
    if (store := doc.find((key,), STORES[kind])) is None:
        return False
    if kind in FORGET:
        actor = rng.choice(sorted(store.table))
        doc.write(FORGET[kind](key, write_limits({actor: store.table[actor].last}, doc)), True)
        return True
    every = [(s.first & INDEX_MASK, (s.first >> INDEX_BITS) + at) for s in store.spans for at in range(s.size)]
    chosen = sorted(rng.sample(every, min(len(every), rng.randint(1, 3))))
    targets = write_targets(store, [(actor, number, number) for actor, number in chosen], doc)
    known = {actor: rng.choice((each.last, 1)) for actor, each in store.authors.items() if rng.random() < 0.8}
    doc.write(PURGE[kind](key, targets, more_limits(known, doc)), True)
    return True


def _purge(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    doc, rng = node.inside.spaces._replica("main").doc, world.seed.stream(f"byzantine/{node.name}")

    def act() -> None:
        for key, kind in product(doc.live_keys(), (*PURGE, *FORGET)):
            if forge_purge(rng, doc, key, kind):
                fault.fire()

    return every(world, node, PURGE_EVERY_NS, act)


def _rewrite(world: World, node: SimNode, fault: Fault) -> Callable[[], None]:
    """Each snapshot has the signed head of a new log, whose one operation no frame ever shows."""
    runtime, rng = node.inside, world.seed.stream(f"byzantine/{node.name}")
    identity, mesh, replica = runtime.identity, runtime.mesh, runtime.spaces._replica("main")

    def act() -> None:
        replica.writer.seal()
        if replica.writer.own.saved != replica.writer.own.head:
            return
        log = LOG_BEGINS + rng.randbytes(LOG_BYTES - len(LOG_BEGINS))
        frame = seal(identity, mesh, stream="main", log=log, first=1, count=1, hlc=1, previous=bytes(16), items=[b"0"])
        stubs = {origin: parse_stub(each.tip or each.stub) for origin, each in replica.logs.items() if each.head.seq}
        for number, link in enumerate(links_of(node)):
            lie = Document.load(replica.doc.snapshot(), str(frame.origin), clock_ms=lambda: 0)
            lie.text("rewritten").append(str(number))
            snapshot = Snapshot("main", {**stubs, frame.origin: frame}, lie.snapshot())
            runtime._send(link.peer, SnapshotPart("main", 1, 0, 1, bytes(snapshot.seal(identity, mesh))))
            fault.fire()

    return every(world, node, FORGE_EVERY_NS, act)


_MANNERS: dict[str, Callable[[Any, Any, Fault], Callable[[], None]]] = {
    "forge": _forge,
    "mutate": _mutate,
    "equivocate": _equivocate,
    "replay": _replay,
    "withhold": _withhold,
    "flood": _flood,
    "insult": _insult,
    "future": _future,
    "contradict": _contradict,
    "overstep": _overstep,
    "smuggle": _smuggle,
    "purge": _purge,
    "rewrite": _rewrite,
}
