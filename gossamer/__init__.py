"""A peer-to-peer mesh with shared state, messages, agents and durable tasks.

Start with ``Node``. This module also has every error that a node raises, every event that it reports, and every type
that its methods take or return. The simulator is in ``gossamer.sim``, documents without a node are in
``gossamer.crdt``, SQL connections in ``gossamer.dbapi``, the gateways in ``gossamer.a2a`` and ``gossamer.mcp``, and Yjs
rooms in ``gossamer.yjs``. All other modules are internal.
"""

import os
import sys
from functools import cache
from importlib import import_module
from typing import Any

# The folders ``crdt``, ``mesh``, ``sim`` and ``transport`` lie beside this one in a checkout, with a symbolic link to
# each in here. Where git makes no links, as on Windows, they are found in the folder above.
if not os.path.isdir(os.path.join(__path__[0], "mesh")):
    __path__.append(os.path.dirname(__path__[0]))


def _keep_own_imports_eager() -> None:
    """Exempt gossamer from ``-X lazy_imports=all``. Its types and the simulator's stand-ins register when imported."""
    former = sys.get_lazy_imports_filter()

    def may_be_lazy(importer: str | None, name: str, fromlist: tuple[str, ...] | None) -> bool:
        return str(importer).partition(".")[0] != "gossamer" and (former is None or former(importer, name, fromlist))

    sys.set_lazy_imports_filter(may_be_lazy)


if hasattr(sys, "set_lazy_imports_filter"):  # the stages for Windows and for fuzzing run on Python 3.14
    _keep_own_imports_eager()

# After a change, run ``python -m tests.stubs``.
_NAMES = {
    "gossamer.crdt": "Bounded Counter Cursor FieldChange Flag List Map Multi Range RecordChange Register Set Text",
    "gossamer.crdt.core.errors": (
        "BoundExceeded ChangeTooLarge CrdtError Duplicate InvalidValue ObjectRemoved TransactionOpen TypeClash"
    ),
    "gossamer.crdt.core.root_errors": "MayHaveHappened NotPermitted TryAgain UsageError",
    "gossamer.crdt.typed.registration": "register_type",
    "gossamer.mesh.base.adapter_errors": "AdapterError InvalidUrl MissingExtra",
    "gossamer.mesh.base.errors": (
        "AccessDenied AmbiguousName AnotherLoop AnotherThread AnswerLost BacklogFull BackupError BodyInvalid Busy "
        "CannotListen ChainTooLong Closed DataOfAnotherMesh Expired HandlerFailed MayNotListen MemberGone "
        "MembersMissing MeshError NoHandler NoSuchLetter NotAdmitted NotConfirmed NotHandedOver NotReached OutboxFull "
        "PublishFull RequestTimeout SpaceDropped SpaceNotReady SpaceReadOnly SpaceRestoring StorageFailed "
        "StorageFault StorageInUse TooManySpaces TransactionSpansAwait UnknownDataFormat UnknownMember ValueRefused "
        "WritesUndone"
    ),
    "gossamer.mesh.base.state_config": "StateConfig",
    "gossamer.mesh.base.urls.url": "Url",
    "gossamer.mesh.blocking_types": "BlockingClient BlockingNode",
    "gossamer.mesh.client": "Client",
    "gossamer.mesh.control.client.batch": "ClientBatch",
    "gossamer.mesh.control.client.errors": "MeshUnreachable",
    "gossamer.mesh.control.client.sql": "ClientLiveQuery",
    "gossamer.mesh.control.client.table": "ClientTable",
    "gossamer.mesh.control.client.table_watch": "ClientTableWatch",
    "gossamer.mesh.control.server.socket_extension": "ControlSocket",
    "gossamer.mesh.control.requests.sync_requests": "SyncStatus",
    "gossamer.mesh.core.config": "NodeConfig",
    "gossamer.mesh.core.extension": "ExtensionContext=Context Extension Peer",
    "gossamer.mesh.core.membership": "Member",
    "gossamer.mesh.core.node": "CoreNode",
    "gossamer.mesh.extensions.agents.agent": "Agent",
    "gossamer.mesh.extensions.agents.call": "Call",
    "gossamer.mesh.extensions.agents.caller": "Answers",
    "gossamer.mesh.extensions.agents.config": "ScoreWeights",
    "gossamer.mesh.extensions.agents.conversation": "Conversation",
    "gossamer.mesh.extensions.agents.errors": (
        "NoProvider NotPrivate ProvidersBusy QuotaExceeded RetryAfter UnexpectedResult"
    ),
    "gossamer.mesh.extensions.agents.pools": "Pool",
    "gossamer.mesh.extensions.agents.records": "AgentRecord Capability",
    "gossamer.mesh.integrations.archive.config": "ArchiveConfig",
    "gossamer.mesh.integrations.archive.drivers": "register_archive",
    "gossamer.mesh.integrations.archive.errors": "RowRefused",
    "gossamer.mesh.integrations.archive.events": "ArchiveRowsLost",
    "gossamer.mesh.integrations.archive.history": "ArchiveList",
    "gossamer.mesh.integrations.archive.interface": "Archive ArchiveQuery ArchiveRow",
    "gossamer.mesh.integrations.archive.memory": "MemoryArchive",
    "gossamer.mesh.extensions.audit.config": "AuditConfig",
    "gossamer.mesh.extensions.audit.events": "AuditLogAltered",
    "gossamer.mesh.extensions.backup.file": "Backup BackupMember",
    "gossamer.mesh.extensions.backup.local": "create_backup restore_backup verify_backup",
    "gossamer.mesh.extensions.blobs.blobs": "BlobRef Blobs",
    "gossamer.mesh.integrations.brokers.broker": "Broker Record",
    "gossamer.mesh.integrations.brokers.ends": "register_broker",
    "gossamer.mesh.integrations.brokers.errors": "RecordsRefused RouteStopped",
    "gossamer.mesh.integrations.brokers.events": (
        "RouteEnded RouteLost RouteNotDurable RouteRejected RouteResumed RouteWaiting"
    ),
    "gossamer.mesh.integrations.brokers.flow": "RouteCounts",
    "gossamer.mesh.integrations.brokers.memory": "MemoryBroker",
    "gossamer.mesh.integrations.brokers.route": "Route",
    "gossamer.mesh.extensions.connections.events": "AdapterDown AdapterUp",
    "gossamer.mesh.extensions.consensus.base.errors": (
        "Compacted ConsensusFull ConsensusRefused LeaseLost LockTimeout OutcomeUnknown VersionMismatch"
    ),
    "gossamer.mesh.extensions.consensus.base.events": "LeaseExpired LeaseNotReleased",
    "gossamer.mesh.extensions.consensus.group.events": "VoterFailed VotersChanged VotersConflict VotersLeaderChanged",
    "gossamer.mesh.extensions.consensus.group.status": "Voter VoterGroup",
    "gossamer.mesh.extensions.consensus.group.voters": "Voters",
    "gossamer.mesh.extensions.consensus.recipes.keys": "KeyEntry KeyList KeyValues",
    "gossamer.mesh.extensions.consensus.recipes.lease": "Lease LostEvent",
    "gossamer.mesh.extensions.consensus.recipes.lock": "Holder Lock",
    "gossamer.mesh.extensions.consensus.recipes.watch": "KeyChange KeyWatch",
    "gossamer.mesh.integrations.gateway.backends.base": "Backend NoEndpoint NotAMessage NotSupported Reply Turn",
    "gossamer.mesh.integrations.gateway.backends.local": "LocalBackend",
    "gossamer.mesh.integrations.gateway.backends.on_mesh": "MeshBackend",
    "gossamer.mesh.integrations.gateway.backends.remote": "Remote",
    "gossamer.mesh.extensions.namespaces.namespace": "Namespace",
    "gossamer.mesh.extensions.quotas.events": "QuotaOverdrawn QuotaReclaimed QuotaRevoked",
    "gossamer.mesh.extensions.quotas.quota": "Quota",
    "gossamer.mesh.extensions.records.errors": "NoQuorum",
    "gossamer.mesh.extensions.records.events": "MajorityOverridden TaskDuplicated TasksEvicted",
    "gossamer.mesh.integrations.registries.memory": "MemoryRegistry",
    "gossamer.mesh.integrations.registries.registry": "Registry RegistryEntry register_registry",
    "gossamer.mesh.extensions.storage.errors": (
        "BlobDamaged BlobNotDeleted BlobsFull KeepersUnreachable RecordFenced UnknownBlob UnknownRecord"
    ),
    "gossamer.mesh.extensions.tasks.api.handle": "TaskHandle",
    "gossamer.mesh.extensions.tasks.execution.context": "TaskContext",
    "gossamer.mesh.extensions.tasks.execution.step_options": "StepOptions",
    "gossamer.mesh.extensions.tasks.journal.child_records": "ChildTask",
    "gossamer.mesh.extensions.tasks.journal.entries": "Asked",
    "gossamer.mesh.extensions.tasks.journal.errors": (
        "AlreadyAnswered Fatal KeyTaken NameInUse NotAsked NotAwaited NotUncertain SignalsFull TaskCanceled "
        "TaskFailed TaskOver TasksFull TooFewCopies TookTooLong Uncertain UnfitValue UnknownTask"
    ),
    "gossamer.mesh.extensions.tasks.journal.status": "Attempt TaskEvent TaskStatus=Status",
    "gossamer.mesh.extensions.tasks.journal.timeline": "TimelineEntry",
    "gossamer.mesh.extensions.tasks.store.listing": "TaskList TaskSummary",
    "gossamer.mesh.messaging.calls.hooks": "CallInfo",
    "gossamer.mesh.messaging.config": "MessagingConfig",
    "gossamer.mesh.messaging.content.metadata": "MessageContext=Context MessageEnvelope=Envelope Trace",
    "gossamer.mesh.messaging.content.part": "Part",
    "gossamer.mesh.messaging.content.received": "Message Request",
    "gossamer.mesh.messaging.content.trace": "Traced=Arrived",
    "gossamer.mesh.messaging.durable.message": "DeadLetter PendingLetter",
    "gossamer.mesh.messaging.topics.group": "Group",
    "gossamer.mesh.messaging.topics.subscription": "Subscription TopicMessage",
    "gossamer.mesh.node": "Node",
    "gossamer.mesh.protocol.antientropy": "AntiEntropyConfig",
    "gossamer.mesh.protocol.facts": (
        "CertificateExpiring ClockAhead ClockUnset Dropped EventLoopBlocked Fact InvitationReused LinkLost LinkOpened "
        "LogForked LogRenewed MemberDown MemberRevoked MemberSuspect MemberUp MessageDeadLettered NodeRestored "
        "PartitionHealed PartitionSuspected PeerMisbehaved PeerRefused RightDenied SpaceRemoved SpaceStalled "
        "StateDamaged StateDiverged StateIncomplete StateLost StateRepaired WritesLost WritesRefused"
    ),
    "gossamer.mesh.protocol.frame_sources": "FrameSourcesConfig=TellersConfig",
    "gossamer.mesh.protocol.hyparview": "HyParViewConfig",
    "gossamer.mesh.protocol.partition": "PartitionConfig",
    "gossamer.mesh.protocol.plumtree": "PlumtreeConfig",
    "gossamer.mesh.protocol.prober": "ProberConfig",
    "gossamer.mesh.protocol.reasons": "DropReason",
    "gossamer.mesh.protocol.stack": "StackConfig",
    "gossamer.mesh.protocol.suspicion": "SuspicionConfig",
    "gossamer.mesh.protocol.swim": "SwimConfig",
    "gossamer.mesh.state.listener": "Listener ValueChange",
    "gossamer.mesh.state.replica.logs.rejected_writes": "LostWrite",
    "gossamer.mesh.state.replica.watch": "Watch",
    "gossamer.mesh.state.space": "Space Transaction",
    "gossamer.mesh.state.store": "Scan Store",
    "gossamer.mesh.state.sql": "LiveQuery",
    "gossamer.mesh.state.table": "Table TableWatch",
    "gossamer.mesh.trust.principal": "Principal",
    "gossamer.transport.base": "Announcement Discovery Env Hint Timer",
    "gossamer.transport.config": "DialerConfig",
    "gossamer.transport.errors": "Misuse",
    "gossamer.transport.identity": "NodeId Origin",
    "gossamer.transport.lanes": "LanesConfig",
}


@cache
def _table() -> Any:
    from gossamer.crdt.core.name_table import NameTable

    return NameTable(globals(), _NAMES, extensions="gossamer.mesh.base.extensions")


def __dir__() -> list[str]:
    return list(_table().all_names())


def __getattr__(name: str) -> object:
    """Import a name at its first use, because every run of pytest imports this module where gossamer is installed."""
    if name == "__version__":
        return import_module("importlib.metadata").version("gossamer")
    if name == "__all__" or name[:1].isupper() or any(name in names.split() for names in _NAMES.values()):
        return _table().installed_names() if name == "__all__" else _table().load(name)
    raise AttributeError(f"module 'gossamer' has no attribute {name!r}")
