"""Computes the cutoff for revoking a write permission: the position in each affected log up to which writes stay valid.

A cutoff that is too low undoes confirmed writes, and one that is too high lets the writer continue. So the node asks
the other members for their positions first (``mesh/control/server/log_positions.py``). The methods receive the answers,
by member, as ``heard``, which includes this node's own positions.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from gossamer.mesh.protocol.generations import Generations, read_stream
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.holders.directory import SPACE as DIRECTORY
from gossamer.mesh.state.holders.holders import Holders
from gossamer.mesh.state.intake.authorization import Authorization
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.trust import cutoff
from gossamer.mesh.trust.cutoff import Position
from gossamer.mesh.trust.notice import Notice
from gossamer.transport.identity import NodeId, Origin


class Cutoffs:
    """Computes cutoffs in a mesh with invitations. ``seal`` signs pending local writes, so that they are included."""

    def __init__(
        self,
        services: Services,
        replicas: Mapping[str, Replica],
        holders: Holders,
        quorum: Quorum,
        generations: Generations,
        authorization: Authorization,
        seal: Callable[[], None],
    ) -> None:
        assert services.rights is not None
        self._services = services
        self._me = services.identity.id
        self._rights = services.rights
        self._replicas = replicas
        self._holders = holders
        self._quorum = quorum
        self._generations = generations
        self._authorization = authorization
        self._seal = seal

    def authors(self) -> set[NodeId]:
        """Return the keys that have written to a space that this node holds."""
        logs = (log for replica in self._replicas.values() for log in replica.logs.values())
        return {log.slot.origin.node for log in logs if log.head.seq}

    def positions(self, keys: Collection[NodeId], asker: NodeId) -> list[Position]:
        """Return how far this node has the logs of ``keys``, in the spaces that ``asker`` may read."""
        is_own = asker == self._me
        replicas = [
            replica for replica in self._replicas.values() if is_own or self._rights.reads(asker, replica.title)
        ]
        logs = (log for replica in replicas for log in replica.logs.values())
        return [(*log.slot, log.head.seq) for log in logs if log.head.seq and log.slot.origin.node in keys]

    def receives(self, stream: str) -> bool:
        """Whether this node holds the space, or will without opening it."""
        return stream in self._replicas or stream not in self._holders.audience.partial

    def hold_back(self, notice: Notice, ago_ns: int = 0) -> None:
        """Pause the logs in ``notice`` while their cutoff is signed. Buffered frames are dropped, and fetched later."""
        self._authorization.hold_back(notice, ago_ns)
        for stream, replica in self._replicas.items():
            for origin in list(replica.state.early.frames):
                if self._authorization.is_held_back(stream, origin.node):
                    replica.state.early.drop(origin, since=0)

    def time_left_ns(self, notice: Notice) -> int:
        return self._authorization.time_left_ns(notice)

    def of_keys(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]] | None = None) -> bytes:
        """Return the cutoff for a statement that ends a right of ``keys``."""
        self._seal()
        # No member reports the logs of a private namespace to a node outside. So the cutoff includes what the keys
        # wrote there before it became private.
        privacy = [packed for cutoffs in self._rights.trust.privacy_cutoffs.values() for packed in cutoffs]
        return cutoff.pack(keys, [*self.positions(keys, self._me), *self._trusted(keys, heard or {})], privacy)

    def _trusted(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]]) -> list[Position]:
        """Return the reported positions that may enter the cutoff: this node's, and those from writers of that space.

        Reports from readers and from ``keys`` themselves are ignored, since a position that is too high would let
        ``keys`` continue to write.
        """
        believed = []
        for member, positions in heard.items():
            for stream, origin, seq in positions:
                title, _ = read_stream(stream)
                if member == self._me or (member not in keys and self._rights.vouches(member, title)):
                    believed.append((stream, origin, seq))
        return believed

    def beyond(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]]) -> set[tuple[NodeId, str]]:
        """Return the members that report more of a stream than the cutoff will have, each with that stream."""
        ends = _ends([self._trusted(keys, heard)])
        return {
            (member, stream)
            for member, positions in heard.items()
            for stream, origin, seq in positions
            if seq > ends.get((stream, origin), 0)
        }

    def unreported(
        self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]]
    ) -> tuple[str, list[NodeId]] | None:
        """Return a partial space whose cutoff might undo confirmed writes of ``keys``, and its silent holders.

        A member is silent if it has not answered, or if it reports more than the cutoff will have. Each partial space
        has a wanted number of keepers. ``confirm`` skips offline holders only while that many keepers are online, so a
        confirmed write is on at least that many nodes. It can be missing from all answers only if the silent holders
        and the authors together reach that number, or if no complete copy was reported.

        If most of the mesh is absent, it may have chosen keepers that this node's directory does not list. Every absent
        member is then treated as a possible holder.
        """
        trust = self._rights.trust
        network = self._services.network
        quorum = self._quorum
        may_keep = self._holders.audience.may_keep
        answered = {self._me, *heard}
        beyond = self.beyond(keys, heard)
        nodes = {*quorum.counted(), *(key for key, invitee in trust.invitees.items() if not invitee.is_client)}
        absent = {node for node in nodes - answered if not quorum.why_gone(node)}
        knows_holders = (
            len(absent) <= len(answered) and not network.joining.awaits("directory") and not network.lacks(DIRECTORY)
        )
        for stream, entries in sorted(self._holders.directory.holders.items()):
            name, _ = read_stream(stream)
            authors = {key for key in keys if self._rights.may_have_written(key, name)}
            reported = {node for node in answered & entries.keys() if (node, stream) not in beyond}
            sources = {node for node in reported if entries[node].is_complete}
            if self._generations.is_over(stream) or authors <= sources:
                continue
            candidates = set(entries) if knows_holders else {*entries, *absent}
            others = {node for node in candidates - reported if may_keep(node, name)}
            silent = sorted(node for node in others if node not in keys and not quorum.why_gone(node))
            keepers = len(silent) + len(others & authors)
            if silent and (not sources or keepers >= min(entry.replicas for entry in entries.values())):
                return name, silent
        return None

    def of_namespace(
        self, namespace: str, heard: Mapping[NodeId, Sequence[Position]]
    ) -> tuple[bytes, list[tuple[str, int]]]:
        """Return what ``Privacy`` needs: the cutoff of all logs in a namespace, and how often its spaces were dropped.

        Raises ``LookupError`` if one of the spaces is partial, since all its holders might be outside.
        """
        prefix = f"{namespace}/"
        generations = self._generations
        streams = (stream for stream in self._holders.audience.partial if stream.startswith(prefix))
        partial = sorted(title for title, _ in map(read_stream, streams))
        if partial:
            raise LookupError(
                f"only some members hold the space {partial[0]!r}: copy it to a space without replicas, and drop it"
            )
        self._seal()
        ends = self._ends_in(namespace, {**heard, self._me: self.positions(self.authors(), self._me)})
        if insiders := self.insiders(namespace, heard):
            # Members outside will pass nothing on, so the cutoff ends where the copies inside end.
            inside = _ends(heard[member] for member in insiders)
            ends |= {log: min(ends[log], inside.get(log, 0)) for log in _ends(heard.values()) if log in ends}
        heads = [(*log, seq) for log, seq in ends.items()] + self._rights.grant_entries(namespace)
        dropped = sorted((name, generations[name]) for name in generations if name.startswith(prefix))
        return cutoff.pack({origin.node for _, origin, _ in heads}, heads), dropped

    def insiders(self, namespace: str, members: Iterable[NodeId]) -> list[NodeId]:
        """Return those of ``members`` that will be inside when ``namespace`` is private."""
        trust = self._rights.trust
        return [
            key
            for key in members
            if (key in trust.invitees and trust.invitees[key].role == "admin")
            or any(
                not right.cutoffs and right.grant.covers("namespace", namespace, "read") for right in trust.grants(key)
            )
        ]

    def is_inside(
        self, namespace: str, before: Mapping[NodeId, Sequence[Position]], heard: Mapping[NodeId, Sequence[Position]]
    ) -> bool:
        """Whether the namespace's data has reached the members that will keep access to it.

        ``before`` and ``heard`` are two rounds of reports. Each log must be at least as long on one of the ``insiders``
        in ``heard`` as it was on any writer in ``before``.
        """
        inside = _ends(heard[member] for member in self.insiders(namespace, heard))
        return all(inside.get(log, 0) >= seq for log, seq in self._ends_in(namespace, before).items())

    def _ends_in(self, namespace: str, heard: Mapping[NodeId, Sequence[Position]]) -> dict[tuple[str, Origin], int]:
        prefix = f"{namespace}/"
        # The prefix stands for any space in the namespace, so only members that may write to all of them are believed.
        believed = (heard[member] for member in heard if member == self._me or self._rights.vouches(member, prefix))
        return {(stream, origin): seq for (stream, origin), seq in _ends(believed).items() if stream.startswith(prefix)}


def _ends(reports: Iterable[Sequence[Position]]) -> dict[tuple[str, Origin], int]:
    """Return the highest reported sequence number of each log."""
    ascending = sorted(position for report in reports for position in report)
    return {(stream, origin): seq for stream, origin, seq in ascending}
