"""A peer-to-peer mesh with shared state, messages, agents and durable tasks.

Start with ``Node``. This module also has every error that a node raises, every event that it reports, and every type
that its methods take or return. The simulator is in ``gossamer.sim``, documents without a node are in
``gossamer.crdt``, the gateways in ``gossamer.a2a`` and ``gossamer.mcp``, and Yjs rooms in ``gossamer.yjs``.
All other modules are internal.
"""

from functools import cache
from importlib import import_module
from typing import Any

# After a change, run ``python -m tests.stubs``.
_NAMES = {
    "crdt": "Bounded Counter Cursor FieldChange Flag List Map Multi Range RecordChange Register Set Text",
    "crdt.core.errors": "BoundExceeded ChangeTooLarge CrdtError InvalidValue ObjectRemoved TransactionOpen TypeClash",
    "crdt.core.root_errors": "MayHaveHappened NotPermitted TryAgain UsageError",
    "crdt.typed.registration": "register_type",
    "mesh.base.adapter_errors": "AdapterError InvalidUrl MissingExtra",
    "mesh.base.errors": (
        "AccessDenied AmbiguousName AnotherLoop AnotherThread AnswerLost BacklogFull BackupError BodyInvalid Busy "
        "CannotListen ChainTooLong Closed DataOfAnotherMesh Expired HandlerFailed MayNotListen MemberGone "
        "MembersMissing MeshError NoHandler NoSuchLetter NotAdmitted NotConfirmed NotHandedOver NotReached OutboxFull "
        "PublishFull RequestTimeout SpaceDropped SpaceNotReady SpaceReadOnly SpaceRestoring StorageFailed "
        "StorageFault StorageInUse TooManySpaces TransactionSpansAwait UnknownDataFormat UnknownMember ValueRefused "
        "WritesUndone"
    ),
    "mesh.base.state_config": "StateConfig",
    "mesh.base.urls.url": "Url",
    "mesh.blocking_types": "BlockingClient BlockingNode",
    "mesh.client": "Client",
    "mesh.control.client.batch": "ClientBatch",
    "mesh.control.client.errors": "MeshUnreachable",
    "mesh.control.client.sql": "ClientLiveQuery",
    "mesh.control.client.table": "ClientTable",
    "mesh.control.client.table_watch": "ClientTableWatch",
    "mesh.control.socket_extension": "ControlSocket",
    "mesh.core.config": "NodeConfig",
    "mesh.core.extension": "ExtensionContext=Context Extension Peer",
    "mesh.core.membership": "Member",
    "mesh.core.node": "CoreNode",
    "mesh.extensions.agents.agent": "Agent",
    "mesh.extensions.agents.call": "Call",
    "mesh.extensions.agents.caller": "Answers",
    "mesh.extensions.agents.config": "ScoreWeights",
    "mesh.extensions.agents.conversation": "Conversation",
    "mesh.extensions.agents.errors": "NoProvider NotPrivate ProvidersBusy QuotaExceeded RetryAfter UnexpectedResult",
    "mesh.extensions.agents.pools": "Pool",
    "mesh.extensions.agents.records": "AgentRecord Capability",
    "mesh.extensions.archive.config": "ArchiveConfig",
    "mesh.extensions.archive.drivers": "register_archive",
    "mesh.extensions.archive.errors": "RowRefused",
    "mesh.extensions.archive.events": "ArchiveRowsLost",
    "mesh.extensions.archive.history": "ArchiveList",
    "mesh.extensions.archive.interface": "Archive ArchiveQuery ArchiveRow",
    "mesh.extensions.archive.memory": "MemoryArchive",
    "mesh.extensions.audit.config": "AuditConfig",
    "mesh.extensions.audit.events": "AuditLogAltered",
    "mesh.extensions.backup.file": "Backup BackupMember",
    "mesh.extensions.backup.local": "create_backup restore_backup verify_backup",
    "mesh.extensions.blobs.blobs": "BlobRef Blobs",
    "mesh.extensions.brokers.broker": "Broker Record",
    "mesh.extensions.brokers.ends": "register_broker",
    "mesh.extensions.brokers.errors": "RecordsRefused RouteStopped",
    "mesh.extensions.brokers.events": "RouteEnded RouteLost RouteNotDurable RouteRejected RouteResumed RouteWaiting",
    "mesh.extensions.brokers.flow": "RouteCounts",
    "mesh.extensions.brokers.memory": "MemoryBroker",
    "mesh.extensions.brokers.route": "Route",
    "mesh.extensions.connections.events": "AdapterDown AdapterUp",
    "mesh.extensions.consensus.base.errors": (
        "Compacted ConsensusFull ConsensusRefused LeaseLost LockTimeout OutcomeUnknown VersionMismatch"
    ),
    "mesh.extensions.consensus.base.events": "LeaseExpired LeaseNotReleased",
    "mesh.extensions.consensus.group.events": "VoterFailed VotersChanged VotersConflict VotersLeaderChanged",
    "mesh.extensions.consensus.group.status": "Voter VoterGroup",
    "mesh.extensions.consensus.group.voters": "Voters",
    "mesh.extensions.consensus.recipes.keys": "KeyEntry KeyList KeyValues",
    "mesh.extensions.consensus.recipes.lease": "Lease LostEvent",
    "mesh.extensions.consensus.recipes.lock": "Holder Lock",
    "mesh.extensions.consensus.recipes.watch": "KeyChange KeyWatch",
    "mesh.extensions.gateway.backends.base": "Backend NoEndpoint NotAMessage NotSupported Reply Turn",
    "mesh.extensions.gateway.backends.local": "LocalBackend",
    "mesh.extensions.gateway.backends.on_mesh": "MeshBackend",
    "mesh.extensions.gateway.backends.remote": "Remote",
    "mesh.extensions.namespaces.namespace": "Namespace",
    "mesh.extensions.quotas.events": "QuotaOverdrawn QuotaReclaimed QuotaRevoked",
    "mesh.extensions.quotas.quota": "Quota",
    "mesh.extensions.records.errors": "NoQuorum",
    "mesh.extensions.records.events": "MajorityOverridden TaskDuplicated TasksEvicted",
    "mesh.extensions.registries.memory": "MemoryRegistry",
    "mesh.extensions.registries.registry": "Registry RegistryEntry register_registry",
    "mesh.extensions.storage.errors": (
        "BlobDamaged BlobNotDeleted BlobsFull KeepersUnreachable RecordFenced UnknownBlob UnknownRecord"
    ),
    "mesh.extensions.tasks.api.handle": "TaskHandle",
    "mesh.extensions.tasks.execution.context": "TaskContext",
    "mesh.extensions.tasks.execution.step_options": "StepOptions",
    "mesh.extensions.tasks.journal.child_records": "ChildTask",
    "mesh.extensions.tasks.journal.entries": "Asked",
    "mesh.extensions.tasks.journal.errors": (
        "AlreadyAnswered Fatal KeyTaken NameInUse NotAsked NotAwaited NotUncertain SignalsFull TaskCanceled "
        "TaskFailed TaskOver TasksFull TooFewCopies TookTooLong Uncertain UnfitValue UnknownTask"
    ),
    "mesh.extensions.tasks.journal.status": "Attempt TaskEvent TaskStatus=Status",
    "mesh.extensions.tasks.journal.timeline": "TimelineEntry",
    "mesh.extensions.tasks.store.listing": "TaskList TaskSummary",
    "mesh.messaging.calls.hooks": "CallInfo",
    "mesh.messaging.config": "MessagingConfig",
    "mesh.messaging.content.metadata": "MessageContext=Context MessageEnvelope=Envelope Trace",
    "mesh.messaging.content.part": "Part",
    "mesh.messaging.content.received": "Message Request",
    "mesh.messaging.content.trace": "Traced=Arrived",
    "mesh.messaging.durable.message": "DeadLetter PendingLetter",
    "mesh.messaging.topics.group": "Group",
    "mesh.messaging.topics.subscription": "Subscription TopicMessage",
    "mesh.node": "Node",
    "mesh.protocol.antientropy": "AntiEntropyConfig",
    "mesh.protocol.facts": (
        "CertificateExpiring ClockAhead ClockUnset Dropped EventLoopBlocked Fact InvitationReused LinkLost LinkOpened "
        "LogForked LogRenewed MemberDown MemberRevoked MemberSuspect MemberUp MessageDeadLettered NodeRestored "
        "PartitionHealed PartitionSuspected PeerMisbehaved PeerRefused RightDenied SpaceRemoved SpaceStalled "
        "StateDamaged StateDiverged StateIncomplete StateLost StateRepaired WritesLost WritesRefused"
    ),
    "mesh.protocol.frame_sources": "FrameSourcesConfig=TellersConfig",
    "mesh.protocol.hyparview": "HyParViewConfig",
    "mesh.protocol.partition": "PartitionConfig",
    "mesh.protocol.plumtree": "PlumtreeConfig",
    "mesh.protocol.prober": "ProberConfig",
    "mesh.protocol.reasons": "DropReason",
    "mesh.protocol.stack": "StackConfig",
    "mesh.protocol.suspicion": "SuspicionConfig",
    "mesh.protocol.swim": "SwimConfig",
    "mesh.state.listener": "Listener ValueChange",
    "mesh.state.replica.logs.rejected_writes": "LostWrite",
    "mesh.state.replica.watch": "Watch",
    "mesh.state.space": "Space Transaction",
    "mesh.state.store": "Scan Store",
    "mesh.state.sql": "LiveQuery",
    "mesh.state.table": "Table TableWatch",
    "mesh.transport.base": "Announcement Discovery Env Hint Timer",
    "mesh.transport.config": "DialerConfig",
    "mesh.transport.errors": "Misuse",
    "mesh.transport.identity": "NodeId Origin",
    "mesh.transport.lanes": "LanesConfig",
    "mesh.trust.principal": "Principal",
}


@cache
def _table() -> Any:
    import_module("gossamer.shadowing").require_ours("mesh", "crdt")
    from crdt.core.name_table import NameTable

    return NameTable(globals(), _NAMES, extensions="mesh.base.extensions")


def __dir__() -> list[str]:
    return list(_table().all_names())


def __getattr__(name: str) -> object:
    """Import a name at its first use, because every run of pytest imports this module where gossamer is installed."""
    if name == "__version__":
        return import_module("importlib.metadata").version("gossamer")
    if name == "__all__" or name[:1].isupper() or any(name in names.split() for names in _NAMES.values()):
        table = _table()
        mesh = import_module("mesh")  # it also has the old names of events
        if name == "__all__":
            return sorted({*table.installed_names(), *mesh.__all__})
        if name in table.homes:
            return table.load(name)
        if (found := getattr(mesh, name, None)) is not None:  # an old name is not kept, since each use of it warns
            return found
    raise AttributeError(f"module 'gossamer' has no attribute {name!r}")
