"""Computes the cut of a statement that ends a right: how far the logs of its former holders still count."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import filterfalse

from mesh.protocol.generations import Generations, read_stream
from mesh.state.base.services import Services
from mesh.state.holders.holders import Holders
from mesh.state.intake.authorization import Authorization
from mesh.state.members.quorum import Quorum
from mesh.state.replica.replica import Replica
from mesh.transport.identity import NodeId
from mesh.trust import cut
from mesh.trust.cut import Position


class Cuts:
    """For a mesh with invitations. ``seal`` signs this node's own waiting writes, so that they are before the cut."""

    def __init__(
        self, services: Services, replicas: Mapping[str, Replica], holders: Holders, quorum: Quorum,
        generations: Generations, authorization: Authorization, seal: Callable[[], None],
    ) -> None:  # fmt: skip
        assert services.rights is not None
        self._me, self._rights = services.identity.id, services.rights
        self._replicas, self._holders, self._quorum = replicas, holders, quorum
        self._generations, self._authorization, self._seal = generations, authorization, seal

    def authors(self) -> set[NodeId]:
        """The keys that have written to a space that is held here."""
        return {origin.node for each in self._replicas.values() for origin, log in each.logs.items() if log.head.seq}

    def positions(self, keys: Collection[NodeId], asker: NodeId) -> list[Position]:
        """How far this node holds the logs of ``keys``, in the spaces that ``asker`` may read."""
        is_own = asker == self._me
        replicas = [each for each in self._replicas.values() if is_own or self._rights.reads(asker, each.title)]
        logs = (log for each in replicas for log in each.logs.values())
        return [(*log.slot, log.head.seq) for log in logs if log.head.seq and log.slot.origin.node in keys]

    def of_keys(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]] | None = None) -> bytes:
        """The cut for a statement that ends a right of ``keys``. A position that was ``heard`` counts if it comes from
        another writer of that space: a false one would let the keys write on."""
        self._seal()
        heads = self.positions(keys, self._me)
        self._authorization.hold_back(keys)
        for member, positions in (heard or {}).items():
            if member not in keys:
                heads += [each for each in positions if self._rights.vouches(member, read_stream(each[0])[0])]
        return cut.pack(keys, heads)

    def unreported(self, keys: Collection[NodeId], heard: Collection[NodeId]) -> tuple[str, list[NodeId]] | None:
        """A partial space that ``keys`` may write and that a cut would miss, and its holders: none was ``heard``."""
        may_keep = self._holders.audience.may_keep
        for stream, entries in sorted(self._holders.directory.holders.items()):
            name, _ = read_stream(stream)
            others = [each for each in entries if each not in keys and may_keep(each, name)]
            if self._me in entries or self._generations.is_over(stream) or any(each in heard for each in others):
                continue
            awaited = [*filterfalse(self._quorum.why_gone, others)]
            if awaited and any(self._rights.may_have_written(each, name) for each in keys):
                return name, awaited
        return None

    def of_namespace(
        self, namespace: str, heard: Mapping[NodeId, Sequence[Position]]
    ) -> tuple[bytes, list[tuple[str, int]]]:
        """For ``Privacy``: the cut of all logs in a namespace, and how often its spaces were dropped. Raises
        ``LookupError`` if one is partial, since only outsiders may hold it."""
        prefix, generations = f"{namespace}/", self._generations
        if partial := sorted(read_stream(it)[0] for it in self._holders.audience.partial if it.startswith(prefix)):
            raise LookupError(
                f"only some members hold {partial[0]!r}: copy it to a space without replicas, and drop it"
            )
        self._seal()
        heads = self.positions(self.authors(), self._me)
        heads += [each for member, theirs in heard.items() if self._rights.vouches(member, prefix) for each in theirs]
        heads = [each for each in heads if each[0].startswith(prefix)]
        dropped = sorted((each, generations[each]) for each in generations if each.startswith(prefix))
        return cut.pack({origin.node for _, origin, _ in heads}, heads), dropped
