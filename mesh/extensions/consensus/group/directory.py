"""Lists the Raft groups of a mesh and their voters, in a space that is replicated to every member.

It only helps to find the voters. The group's own log decides which of them count for a quorum.
"""

from contextlib import suppress
from hashlib import blake2b

from msgspec import DecodeError, msgpack

from gossamer.mesh.base.dangers import Row
from gossamer.mesh.base.errors import WAS_REVOKED, MeshError
from gossamer.mesh.core.extension import UNREACHED, Context
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused
from gossamer.mesh.extensions.consensus.base.names import SPACE
from gossamer.mesh.extensions.consensus.group.disk import LOST, REJOINS
from gossamer.mesh.extensions.consensus.group.machine import GENERATION_BITS, GENERATION_STEP
from gossamer.mesh.extensions.consensus.group.wire import Charter, Report, Roster, node_of

NO_ROSTER = Roster(0, (), (), {})
EPOCH_S = 1_735_689_600  # 2025-01-01 UTC
CLOCK_MAX_S = 2**GENERATION_BITS - 2**16 * GENERATION_STEP  # in 2092; a later time is ignored, so that steps remain


def short_hash(value: object) -> str:
    """A name for ``value`` that all members compute alike."""
    return blake2b(msgpack.encode(value), digest_size=8).hexdigest()


class Directory:
    """The known Raft groups. ``groups`` has the valid ones with their generations. More than one is a conflict."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.space = context.space(SPACE)
        self.read()

    def read(self) -> None:
        """Reload the groups and their voters from the space."""
        self.charters = self._decoded("charters", Charter)
        self._rosters = self._decoded("rosters", Roster)
        replaced = {key for each in self.charters.values() for key in each.replaces}
        self.groups: dict[str, int] = {}
        for key, each in self.charters.items():
            if key not in replaced:
                self.groups[each.group] = max(each.generation, self.groups.get(each.group, 0))
        self.group = next(iter(self.groups)) if len(self.groups) == 1 else ""
        self._context.progress.notify()

    def reopen(self) -> bool:
        """Rewrite all entries if the space was dropped, as data of format 3 may record. Returns whether it was.

        New members would otherwise find no voters, and bootstrap a second group.
        """
        dropped = self.space
        with suppress(MeshError):  # the node stops, or it may not write and gets them from the voters
            self.space = self._context.space(SPACE)
            if self.space is not dropped:
                with self.space.transaction():
                    for name, entries in (("charters", self.charters), ("rosters", self._rosters)):
                        for key, entry in entries.items():
                            self.space.map(name)[key] = msgpack.encode(entry)
        return self.space is not dropped

    def _decoded[T](self, name: str, kind: type[T]) -> dict[str, T]:
        found = {}
        values = self.space.get(name)
        for key, raw in sorted(values.items()) if isinstance(values, dict) else ():
            with suppress(DecodeError, TypeError):  # no member of this version has written it
                found[key] = msgpack.decode(raw, type=kind)
        return found

    def roster(self, group: str) -> Roster:
        """The last known voters of ``group``."""
        return self._rosters.get(group, NO_ROSTER)

    def group_named(self, name: str) -> str:
        """The group with this id, or with a voter of this name. Raises ``ConsensusRefused``."""
        found = [group for group in self.groups if name == group or name in self.roster(group).names.values()]
        if len(found) != 1:
            raise ConsensusRefused(f"{name!r} does not name one group of voters: give one of {[*self.groups]}")
        return found[0]

    def rows(self, group: str) -> list[Row]:
        """The voters of ``group`` for a ``Removal``, without asking them."""
        is_present = self._context.is_present
        return [
            {"id": str(node_of(voter)), "name": self.name(voter), "problem": not is_present(node_of(voter))}
            for voter in self.roster(group).voters
        ]

    def name(self, voter: bytes) -> str:
        """The name of a voter, also if this node has not met it."""
        if (peer := self._context.peers.get(node_of(voter))) is not None:
            return peer.name
        return next((each.names[voter] for each in self._rosters.values() if voter in each.names), node_of(voter).short)

    def names(self, voters: tuple[bytes, ...]) -> str:
        """Return the names of these voters as one string."""
        return ", ".join(sorted(map(self.name, voters)))

    def problem(self, voter: bytes, report: Report | None) -> str:
        """Why ``voter`` takes no part, given the report of its node. Empty if it does."""
        if report is not None:
            return report.problem if report.voter == voter or report.successor or report.problem == REJOINS else LOST
        if self._context.rights.is_revoked(node_of(voter)):
            return WAS_REVOKED
        admission = self._context.rights.admission
        if admission is not None and any(map(admission.has_certificate_ended, (self._context.id, node_of(voter)))):
            return "is disconnected by an expired certificate (start a node with the role admin)"
        name = self.name(voter)
        present = [each.id for each in self._context.peers.values() if each.is_present and each.name == name]
        return "runs with a new data directory" if present and node_of(voter) not in present else "does not answer"

    def is_recovery_of(self, group: str, charter: Charter) -> bool:
        """Whether ``charter``, which need not be published, continues ``group`` under another id."""
        known = [key for key, each in self.charters.items() if each.group == group]
        return charter.group != group and not charter.founders and bool(known) and {*known} <= {*charter.replaces}

    def next_charter(self, group: str = "", founders: tuple[bytes, ...] = (), *, is_restore: bool = False) -> Charter:
        """A charter that replaces all known ones. Without ``group`` it names a new one, after its initial voters:
        members that bootstrap the same voters at the same time then get the same group.

        After the first, a generation is at least the wall time in seconds. So it is also above that of an earlier
        charter which this member has missed.
        """
        generation = max((each.generation + GENERATION_STEP for each in self.charters.values()), default=0)
        if generation and (now_s := self._context.now_ms() // 1000 - EPOCH_S) < CLOCK_MAX_S:
            # A whole step could lead beyond the time, and then to the same generation at each restore of one backup.
            is_time_enough = is_restore and now_s > generation - GENERATION_STEP
            generation = now_s if is_time_enough else max(generation, now_s)
        replaces = tuple(self.charters)
        return Charter(group or short_hash((founders, replaces))[:8], generation, replaces, founders)

    def publish(self, charter: Charter, roster: Roster) -> None:
        """Write the charter and the roster atomically, if they are new. Raises the errors of a write to a space."""
        key = short_hash(charter)
        is_new = key not in self.charters
        is_newer = roster.index > self.roster(charter.group).index
        if is_new or is_newer:
            with self.space.transaction():
                if is_new:
                    self.space.map("charters")[key] = msgpack.encode(charter)
                if is_newer:
                    self.space.map("rosters")[charter.group] = msgpack.encode(roster)
            self.read()

    def try_publish(self, charter: Charter, roster: Roster) -> None:
        """Like ``publish``, but ignore a failed write: the node has reported it, and the caller retries."""
        with suppress(MeshError):
            self.publish(charter, roster)

    def obstacle(self) -> tuple[str, str]:
        """Why there is no single ``group``, and the remedy."""
        if not self.groups and self._context.joining.misses_mesh():
            return UNREACHED, self._context.joining.describe_expiry() or self._context.joining.usual_advice
        if not self.groups:
            return "this mesh has none yet", (
                "Bootstrap the Raft group with `gossamer voters found NAME NAME NAME`. If other members use etcd, "
                "give this one the same `--consensus` instead"
            )
        groups = " and ".join(f"{each} ({self.names(self.roster(each).voters)})" for each in self.groups)
        return (
            f"the groups {groups} were bootstrapped separately",
            "Keep one with `gossamer voters choose GROUP`; the keys and locks of the others are discarded",
        )
