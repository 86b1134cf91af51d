"""Computes the cut of a statement that ends a right: how far the logs of its former holders still count."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from mesh.protocol.generations import Generations, read_stream
from mesh.state.base.services import Services
from mesh.state.holders.directory import SPACE as DIRECTORY
from mesh.state.holders.holders import Holders
from mesh.state.intake.authorization import Authorization
from mesh.state.members.quorum import Quorum
from mesh.state.replica.replica import Replica
from mesh.transport.identity import NodeId, Origin
from mesh.trust import cut
from mesh.trust.cut import Position
from mesh.trust.notice import Notice


class Cuts:
    """For a mesh with invitations. ``seal`` signs this node's own waiting writes, so that they are before the cut."""

    def __init__(
        self, services: Services, replicas: Mapping[str, Replica], holders: Holders, quorum: Quorum,
        generations: Generations, authorization: Authorization, seal: Callable[[], None],
    ) -> None:  # fmt: skip
        assert services.rights is not None
        self._me, self._rights = services.identity.id, services.rights
        self._replicas, self._holders, self._quorum, self._services = replicas, holders, quorum, services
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

    def receives(self, stream: str) -> bool:
        """Whether this node holds the space, or will without opening it."""
        return stream in self._replicas or stream not in self._holders.audience.partial

    def hold_back(self, notice: Notice, ago_ns: int = 0) -> None:
        """See ``Authorization.hold_back``. Frames that wait for their causes are fetched again later."""
        self._authorization.hold_back(notice, ago_ns)
        for stream, replica in self._replicas.items():
            for origin in list(replica.state.early.frames):
                if self._authorization.is_held_back(stream, origin.node):
                    replica.state.early.drop(origin, since=0)

    def time_left_ns(self, notice: Notice) -> int:
        return self._authorization.time_left_ns(notice)

    def of_keys(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]] | None = None) -> bytes:
        """The cut for a statement that ends a right of ``keys``. It includes what they wrote to a namespace before that
        became private: no member reports those logs to a node outside."""
        self._seal()
        privacy = [each for cuts in self._rights.trust.privacy_cuts.values() for each in cuts]
        return cut.pack(keys, [*self.positions(keys, self._me), *self._believed(keys, heard or {})], privacy)

    def _believed(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]]) -> list[Position]:
        """Another member's position counts if that is another writer of the space: a false one would let the keys
        write on."""
        return [
            each
            for member, positions in heard.items()
            for each in positions
            if member == self._me or (member not in keys and self._rights.vouches(member, read_stream(each[0])[0]))
        ]

    def beyond(self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]]) -> set[tuple[NodeId, str]]:
        """The members that report more of a stream than the cut will have, each with that stream."""
        ends = _ends([self._believed(keys, heard)])
        return {(member, it[0]) for member, held in heard.items() for it in held if it[2] > ends.get(it[:2], 0)}

    def unreported(
        self, keys: Collection[NodeId], heard: Mapping[NodeId, Sequence[Position]]
    ) -> tuple[str, list[NodeId]] | None:
        """A partial space that ``keys`` may write, and the silent members that may hold confirmed writes of it alone.

        ``confirm`` skips offline holders only with ``replicas`` keepers online, so it takes that many among the silent
        ones and the authors. If those are most of the mesh, they may have chosen keepers that are not listed here.
        """
        trust, network, quorum = self._rights.trust, self._services.network, self._quorum
        answered, beyond, may_keep = {self._me, *heard}, self.beyond(keys, heard), self._holders.audience.may_keep
        nodes = {*quorum.counted(), *(key for key, each in trust.standings.items() if not each.is_client)}
        absent = {each for each in nodes - answered if not quorum.why_gone(each)}
        knows_holders = (
            len(absent) <= len(answered) and not network.joining.awaits("directory") and not network.lacks(DIRECTORY)
        )
        for stream, entries in sorted(self._holders.directory.holders.items()):
            name, _ = read_stream(stream)
            authors = {each for each in keys if self._rights.may_have_written(each, name)}
            reported = {each for each in answered & entries.keys() if (each, stream) not in beyond}
            sources = {each for each in reported if entries[each].is_complete}
            if self._generations.is_over(stream) or authors <= sources:
                continue
            others = {
                each for each in (*entries, *(() if knows_holders else absent)) if may_keep(each, name)
            } - reported
            silent = sorted(each for each in others if each not in keys and not quorum.why_gone(each))
            keepers = len(silent) + len(others & authors)
            if silent and (not sources or keepers >= min(each.replicas for each in entries.values())):
                return name, silent
        return None

    def of_namespace(
        self, namespace: str, heard: Mapping[NodeId, Sequence[Position]]
    ) -> tuple[bytes, list[tuple[str, int]]]:
        """For ``Privacy``: the cut of all logs in a namespace, and how often its spaces were dropped. Raises
        ``LookupError`` if one is partial, since only outsiders may hold it.

        Outsiders pass nothing on afterwards. So if members inside were ``heard``, it ends where their copies do.
        """
        prefix, generations = f"{namespace}/", self._generations
        if partial := sorted(read_stream(it)[0] for it in self._holders.audience.partial if it.startswith(prefix)):
            raise LookupError(
                f"only some members hold {partial[0]!r}: copy it to a space without replicas, and drop it"
            )
        self._seal()
        ends = self._ends_in(namespace, {**heard, self._me: self.positions(self.authors(), self._me)})
        if insiders := self.insiders(namespace, heard):
            inside = _ends(heard[each] for each in insiders)
            ends |= {log: min(ends[log], inside.get(log, 0)) for log in _ends(heard.values()) if log in ends}
        heads = [(*log, seq) for log, seq in ends.items()] + self._rights.marks(namespace)
        dropped = sorted((each, generations[each]) for each in generations if each.startswith(prefix))
        return cut.pack({origin.node for _, origin, _ in heads}, heads), dropped

    def insiders(self, namespace: str, members: Iterable[NodeId]) -> list[NodeId]:
        """Those of ``members`` that will be inside when ``namespace`` is private."""
        trust = self._rights.trust
        return [
            key
            for key in members
            if (key in trust.standings and trust.standings[key].role == "admin")
            or any(not it.cuts and it.grant.covers("namespace", namespace, "read") for it in trust.grants(key))
        ]

    def is_inside(
        self, namespace: str, before: Mapping[NodeId, Sequence[Position]], heard: Mapping[NodeId, Sequence[Position]]
    ) -> bool:
        """Whether the ``insiders`` that were ``heard`` have all that members had of the namespace ``before``."""
        inside = _ends(heard[each] for each in self.insiders(namespace, heard))
        return all(inside.get(log, 0) >= seq for log, seq in self._ends_in(namespace, before).items())

    def _ends_in(self, namespace: str, heard: Mapping[NodeId, Sequence[Position]]) -> dict[tuple[str, Origin], int]:
        prefix = f"{namespace}/"
        believed = (it for member, it in heard.items() if member == self._me or self._rights.vouches(member, prefix))
        return {log: seq for log, seq in _ends(believed).items() if log[0].startswith(prefix)}


def _ends(reports: Iterable[Sequence[Position]]) -> dict[tuple[str, Origin], int]:
    """The highest position of each log."""
    return {(stream, origin): seq for stream, origin, seq in sorted(each for it in reports for each in it)}
