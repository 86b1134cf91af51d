"""Sends the signed head (latest hash) of this node's audit log to a few peers as witnesses, and stores their heads.

Only a log that has grown is shared, and only over links that exist. So an idle mesh sends nothing for it.
"""

import asyncio
from contextlib import suppress

import msgspec
from msgspec.msgpack import decode, encode

from gossamer.mesh.base.errors import Closed, MeshError, NoHandler
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.extensions.audit.chain import Head, Number, read_entry
from gossamer.mesh.extensions.audit.events import AuditLogAltered
from gossamer.mesh.extensions.audit.log import AuditLog
from gossamer.mesh.extensions.audit.witness import DIGESTS_MAX, Proof, Witnessed, witness
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.backoff import Backoff
from gossamer.transport.base import StorageFault
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

WITNESS = "mesh/audit/witness"
HEADS = "mesh/audit/heads"
WITNESSES = 3
SHARE_S = 5.0  # between two rounds; entries that are younger can be removed unnoticed
RETRY_MAX_S = 300.0
ASK_S = 3.0
PROOFS_MAX = 64  # for one witness in one round
ASKED_MAX = 64  # members at a time, when a log is verified
LOGS_MAX = 4096  # logs whose head this node stores; beyond that it forgets one whose node is not present
FAILURES = (MeshError, StorageFault, msgspec.MsgspecError)


class Sharing:
    """Sends this node's head to its witnesses, and acts as a witness for other members."""

    def __init__(self, context: Context, log: AuditLog) -> None:
        self._context = context
        self._log = log
        self._store = context.store("mesh.audit")
        self._shared: dict[NodeId, int] = {}  # the last entry that each witness holds
        self._held: dict[str, Witnessed] | None = None
        self._lock = asyncio.Lock()
        context.serve(WITNESS, self._on_proof)
        context.serve(HEADS, self._on_heads)
        self._task = context.spawn(self._run(), "audit heads")

    def close(self) -> None:
        self._task.cancel()

    async def _run(self) -> None:
        backoff = Backoff(2 * SHARE_S, RETRY_MAX_S, self._context.rng("backoff"))
        retry_s = None
        while True:
            # Without a witness this repeats for as long as the other members are off.
            with Upkeep():
                await wait_for_event(self._log.has_grown, retry_s)
            self._log.has_grown.clear()
            if await self.share():
                backoff.reset()
                retry_s = None
            else:
                retry_s = backoff.next_s()
            with Upkeep():
                await asyncio.sleep(SHARE_S)

    async def share(self) -> bool:
        """Send the current head to the witnesses. Returns False if that should be retried."""
        context = self._context
        shared: dict[NodeId, int] = {}
        has_failed = False
        linked = [each for each in context.peers.values() if each.id != context.id and context.is_linked(each.id)]
        linked.sort(key=lambda each: (not each.has_disk, each.id not in self._shared, each.id < context.id, each.id))
        for peer in linked[: 3 * WITNESSES]:
            try:
                shared[peer.id] = await self._update(peer.id)
            except NoHandler:
                continue  # it keeps no audit log
            except FAILURES:
                has_failed = True
            if len(shared) == WITNESSES:
                break
        self._shared = shared
        return len(shared) == WITNESSES or (bool(linked) and not has_failed)

    async def _update(self, peer: NodeId) -> int:
        after = self._shared.get(peer, 0)
        goal = self._log.head.last
        for _ in range(PROOFS_MAX):
            proof = self._proof(after)
            after = msgspec.convert(await self._context.request(peer, WITNESS, encode(proof), timeout=ASK_S), Number)
            if proof.after and after == proof.head.last >= goal:
                break
        return after

    def _proof(self, after: int) -> Proof:
        head = self._log.head
        if not after or not head.first - 1 <= after < head.last:
            return Proof(head, after, [])
        entries = [*filter(None, map(read_entry, self._log.lines(after + 1, min(head.last, after + DIGESTS_MAX))))]
        if entries and after + DIGESTS_MAX < head.last:
            head = Head.sign(self._context.identity, head.first, entries[-1].seq, entries[-1].hash)
        return Proof(head, after, [each.digest for each in entries])

    async def collect(self, node: str) -> tuple[list[tuple[str, Head]], list[str]]:
        """The heads that members hold of the log of ``node``, with their names; and the members that did not answer."""
        heads: list[tuple[str, Head]] = []
        silent: list[str] = []
        slots = asyncio.Semaphore(ASKED_MAX)

        async def ask(peer: Peer) -> None:
            try:
                async with slots:
                    raw = await self._context.request(peer.id, HEADS, node, timeout=ASK_S)
                if raw is not None:
                    held = decode(raw, type=Witnessed)
                    heads.extend((peer.name, each) for each in (held.head, *held.evidence))
            except NoHandler:
                pass
            except (*FAILURES, TypeError):
                silent.append(peer.name)

        peers = [each for each in self._context.peers.values() if str(each.id) != node]
        silent += [each.name for each in peers if each.state == "down"]
        await asyncio.gather(*(ask(each) for each in peers if each.is_present))
        valid = (each for each in heads if each[1].node == node and each[1].is_authentic(self._context.identity.suite))
        return sorted(valid, key=lambda each: (each[0], each[1].last)), sorted(silent)

    # -- as a witness ------------------------------------------------------------------------------------------------

    async def _load(self) -> dict[str, Witnessed]:
        if self._held is None:
            held = {}
            with suppress(StorageFault):  # raised after the last record, for damaged ones
                async for node, raw in self._store.scan():
                    held[node] = decode(raw, type=Witnessed)
            self._held = held
        return self._held

    async def _on_proof(self, request: Request[bytes]) -> int | None:
        """The last entry of the sender that this node now vouches for. None for an invalid proof, and if this node
        stops."""
        try:
            proof = decode(request.body, type=Proof)
            node = str(request.sender)
        except msgspec.MsgspecError, ValueError:
            return None
        if proof.head.node != node or not proof.head.is_authentic(self._context.identity.suite):
            return None
        with suppress(Closed):
            return await self._witness(request.sender, proof)
        return None

    async def _witness(self, sender: NodeId, proof: Proof) -> int:
        node = str(sender)
        async with self._lock:
            held = await self._load()
            new, is_altered = witness(held.get(node), proof)
            if is_altered:
                self._context.emit(AuditLogAltered(sender, proof.after))
            if new != held.get(node):
                forgotten = []
                if node not in held and len(held) >= LOGS_MAX:
                    forgotten = [min(held, key=lambda each: self._context.is_present(NodeId.parse(each)))]
                    del held[forgotten[0]]
                await self._store.update({node: encode(new)}, forgotten)
                held[node] = new
        return new.head.last

    async def _on_heads(self, request: Request[str]) -> bytes | None:
        try:
            async with self._lock:
                held = (await self._load()).get(request.body)
        except Closed:
            return b""  # the requester counts this as no response; None would say that it holds no head
        return None if held is None else encode(held)
