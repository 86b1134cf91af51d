"""The extension for consensus. ``loader.py`` loads it, and it imports the rest when voters are used."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from gossamer.mesh.base.dangers import Row
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.metrics import EMPTY, Fill, Labels
from gossamer.mesh.extensions.consensus.agreement import UNKNOWN, Agreement, moving
from gossamer.mesh.extensions.consensus.base.names import CHOICES, SPACE
from gossamer.mesh.extensions.consensus.choices import VOTERS, Choices
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId

if TYPE_CHECKING:
    from gossamer.mesh.extensions.consensus.group.group import Group
    from gossamer.mesh.extensions.consensus.group.machine import StateMachine
    from gossamer.mesh.extensions.consensus.group.replica import Replica
    from gossamer.mesh.extensions.consensus.group.voters import Voters

GAUGES: dict[str, tuple[str, Callable[[Replica], float]]] = {
    "has_leader": ("1 if this voter knows a leader.", lambda each: each.has_leader),
    "is_leader": ("1 if this voter is the leader.", lambda each: each.is_leader),
    "term": ("The term of this voter.", lambda each: each.raft.term),
    "commit_index": ("The last entry that this voter knows as committed.", lambda each: each.raft.commit),
    "voters": ("The number of voters, as this voter knows it.", lambda each: len(each.raft.config.voters)),
    "voter_failed": ("1 if a disk problem keeps this voter from participating.", lambda each: bool(each.problem)),
}


class ConsensusExtension(Extension):
    """A node's part in consensus. ``new_machine`` creates the Raft state machine. ``url`` selects etcd instead."""

    def __init__(self) -> None:
        self._group: Group | None = None
        self.new_machine: Callable[[], StateMachine] = self._key_value_machine
        self.url: str | None = None
        self._fault = ""  # the last reported reason why there is no group

    def _key_value_machine(self) -> StateMachine:
        from gossamer.mesh.extensions.consensus.embedded.machine import KeyValueMachine

        return KeyValueMachine(self.context.heartbeat_clock)

    def open(self, context: Context) -> None:
        super().open(context)
        self.agreement = Agreement(context)
        self.inherited: set[str] = set()  # the store of the last call to an etcd that this node was not given
        self.identify: Callable[[], Awaitable[str]] | None = None  # checks the id of the etcd that it was given
        metrics = context.metrics
        for name, (description, read) in GAUGES.items():
            metrics.computed("gauge", f"consensus_{name}", description, (), self._of_replica(read))
        metrics.computed(
            "gauge",
            "consensus_lag_entries",
            "On the leader: committed entries that a voter lacks.",
            ("voter",),
            self._lag,
        )
        metrics.computed(
            "counter",
            "consensus_leader_changes_total",
            "Leaders that this voter has seen.",
            (),
            lambda: {(): self._group.leader_changes if self._group else 0},
        )
        metrics.gauge(
            "consensus_groups",
            "Raft groups in the mesh. If several were bootstrapped separately, none serves requests.",
            lambda: len(self.group.directory.groups) if self.is_bootstrapped else 0,
        )
        metrics.queue(
            "consensus_calls",
            "items",
            "Calls that wait for the voters. At the limit they raise `ConsensusFull`.",
            self._fill,
        )

    @property
    def is_bootstrapped(self) -> bool:
        """Whether this member knows of voters. Without them it imports nothing."""
        return self.context.has_space(SPACE) and bool(self.context.space(SPACE).live_keys())

    def groups(self) -> dict[str, list[NodeId]]:
        """The groups of voters, each with its members."""
        if self._group is None and self.context.node._held(SPACE) is None:
            return {}
        from gossamer.mesh.extensions.consensus.group.wire import node_of

        directory = self.group.directory
        return {group: [*map(node_of, directory.roster(group).voters)] for group in directory.groups}

    def stores(self) -> set[str]:
        """See ``Choices.stores``. Empty after the node has stopped."""
        if self._context is None or self._context.node._held(CHOICES) is None:
            return set()
        return Choices(self._context).stores(self.groups())

    @property
    def uses_voters(self) -> bool:
        """Whether neither this node nor its mesh has chosen etcd."""
        return self.url is None and self.stores() <= {VOTERS}

    @property
    def has_voters(self) -> bool:
        """Whether voters were bootstrapped, and the mesh has not left them for etcd."""
        return self.is_bootstrapped and VOTERS in (self.stores() or {VOTERS})

    @property
    def has_consensus(self) -> bool:
        """Whether there are voters, or an etcd cluster."""
        return self.is_bootstrapped or not self.uses_voters

    @property
    def group(self) -> Group:
        """Raises ``Closed``."""
        if self._group is None:
            from gossamer.mesh.extensions.consensus.group.group import Group

            self._group = Group(
                self.context,
                self.new_machine,
                is_in_use=lambda: self.stores() <= {VOTERS},
                before_bootstrap=self._before_bootstrap,
            )
        return self._group

    @property
    def voters(self) -> Voters:
        """Raises ``ConsensusRefused`` if this node was given an etcd cluster."""
        if self.url is not None:
            self.require_voters()
        return self.group.voters

    def require_voters(self) -> None:
        """Raises ``ConsensusRefused`` if this node uses an etcd cluster."""
        if not self.uses_voters:
            from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused

            raise ConsensusRefused(
                "this node uses an etcd cluster, and no voters. Manage its members with `etcdctl`. "
                f"{self.agreement.describe(VOTERS) if self.url is None else ''}To leave etcd, "
                "restart all members without `--consensus`, and run `gossamer voters found`"
            )

    async def used_store(self) -> str | None:
        """This member's answer to ``Agreement.ask``."""
        if self.url is not None:
            return UNKNOWN if self.identify is None else await self.identify()
        if self.uses_voters and any(self.context.id in group for group in self.groups().values()):
            return VOTERS
        return min(self.inherited & self.stores(), default=None)

    async def _before_bootstrap(self, timeout: float) -> None:
        await self.leave_etcd(timeout)
        self.require_voters()

    async def leave_etcd(self, timeout: float) -> None:
        """Choose the voters, if no member uses the mesh's etcd any more."""
        stores = self.stores()
        if self.uses_voters or len(stores) != 1 or self.inherited == stores:
            return
        if await self.agreement.allows(VOTERS, timeout) and stores == self.stores() != self.inherited:
            choices = Choices(self.context)
            self.context.dangers.begin(moving(choices.describe(*stores), VOTERS))
            choices.choose(VOTERS, ())

    def voter_groups(self) -> list[list[Row]]:
        """The voters on which this mesh depends."""
        if not self.has_voters:
            return []
        directory = self.group.directory
        return [directory.rows(group) for group in directory.groups]

    def _group_for_message(self) -> Group | None:
        """None if the node has stopped, or cannot open the space. The sender repeats its message."""
        try:
            return None if self._context is None else self.group
        except MeshError as error:
            from gossamer.mesh.extensions.consensus.group.events import VoterFailed

            if self._fault != str(error):
                self._fault = str(error)
                self.context.emit(VoterFailed(f"cannot open the space {SPACE}", self._fault))
            return None

    def on_note(self, sender: NodeId, body: bytes) -> None:
        if (group := self._group_for_message()) is not None:
            group.on_note(sender, body)

    async def on_request(self, request: Request[bytes]) -> bytes:
        group = self._group_for_message()
        if group is None or (self.url and group.replica is None):  # a user of etcd becomes no voter
            return b""
        return await group.on_request(request.sender, request.body)

    def _of_replica(self, read: Callable[[Replica], float]) -> Callable[[], dict[Labels, float]]:
        return lambda: {(): float(read(self._group.replica))} if self._group and self._group.replica else {}

    def _lag(self) -> dict[Labels, float]:
        if (group := self._group) is None or group.replica is None:
            return {}
        raft = group.replica.raft
        name = group.directory.name
        return {(name(voter),): max(0, raft.commit - each.match) for voter, each in raft.followers.items()}

    def _fill(self) -> Fill:
        return self._group.forwarder.fill() if self._group else EMPTY

    async def hand_over(self, deadline: float) -> None:
        if self._group is not None:
            await self._group.hand_over()

    def close(self) -> None:
        group = self._group
        self._group = None
        if group is not None:
            group.close()
        super().close()
