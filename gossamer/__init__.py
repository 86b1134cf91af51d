"""A peer-to-peer mesh with shared state, messages, agents and durable tasks.

Start with ``Node``. This module also has every error that a node raises, every event that it reports, and every type
that its methods take or return. The simulator is in ``gossamer.sim``, documents without a node are in
``gossamer.crdt``, the gateways in ``gossamer.a2a`` and ``gossamer.mcp``, and Yjs rooms in ``gossamer.yjs``.
All other modules are internal.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

__all__ = [
    "AccessDenied",
    "AdapterDown",
    "AdapterError",
    "AdapterUp",
    "Agent",
    "AgentRecord",
    "AlreadyAnswered",
    "AmbiguousName",
    "Announcement",
    "AnotherLoop",
    "AnotherThread",
    "AnswerLost",
    "Answers",
    "AntiEntropyConfig",
    "Archive",
    "ArchiveConfig",
    "ArchiveList",
    "ArchiveQuery",
    "ArchiveRow",
    "ArchiveRowsLost",
    "Asked",
    "Attempt",
    "AuditConfig",
    "AuditLogAltered",
    "Backend",
    "BacklogFull",
    "Backup",
    "BackupError",
    "BackupMember",
    "BlobDamaged",
    "BlobNotDeleted",
    "BlobRef",
    "Blobs",
    "BlobsFull",
    "BlockingClient",
    "BlockingNode",
    "BodyInvalid",
    "BoundExceeded",
    "Bounded",
    "Broker",
    "Busy",
    "Call",
    "CallInfo",
    "CannotListen",
    "Capability",
    "CertificateExpiring",
    "ChainTooLong",
    "ChangeTooLarge",
    "ChildTask",
    "Client",
    "ClockAhead",
    "ClockUnset",
    "Closed",
    "Compacted",
    "ConsensusFull",
    "ConsensusRefused",
    "ControlSocket",
    "Conversation",
    "CoreNode",
    "Counter",
    "CrdtError",
    "Cursor",
    "DataOfAnotherMesh",
    "DeadLetter",
    "DialerConfig",
    "Discovery",
    "DropReason",
    "Dropped",
    "Env",
    "EventLoopBlocked",
    "Expired",
    "Extension",
    "ExtensionContext",
    "Fact",
    "Fatal",
    "Flag",
    "FrameSourcesConfig",
    "Group",
    "HandlerFailed",
    "Hint",
    "Holder",
    "HyParViewConfig",
    "InvalidUrl",
    "InvalidValue",
    "InvitationReused",
    "KeepersUnreachable",
    "KeyChange",
    "KeyEntry",
    "KeyList",
    "KeyTaken",
    "KeyValues",
    "KeyWatch",
    "LanesConfig",
    "Lease",
    "LeaseExpired",
    "LeaseLost",
    "LeaseNotReleased",
    "LinkLost",
    "LinkOpened",
    "List",
    "Listener",
    "LocalBackend",
    "Lock",
    "LockTimeout",
    "LogForked",
    "LogRenewed",
    "LostEvent",
    "LostWrite",
    "MajorityOverridden",
    "Map",
    "MayHaveHappened",
    "MayNotListen",
    "Member",
    "MemberDown",
    "MemberGone",
    "MemberRevoked",
    "MemberSuspect",
    "MemberUp",
    "MembersMissing",
    "MemoryArchive",
    "MemoryBroker",
    "MemoryRegistry",
    "MeshBackend",
    "MeshError",
    "MeshUnreachable",
    "Message",
    "MessageContext",
    "MessageDeadLettered",
    "MessageEnvelope",
    "MessagingConfig",
    "MissingExtra",
    "Misuse",
    "Multi",
    "NameInUse",
    "Namespace",
    "NoEndpoint",
    "NoHandler",
    "NoProvider",
    "NoQuorum",
    "NoSuchLetter",
    "Node",
    "NodeConfig",
    "NodeId",
    "NodeRestored",
    "NotAMessage",
    "NotAdmitted",
    "NotAsked",
    "NotAwaited",
    "NotConfirmed",
    "NotHandedOver",
    "NotPermitted",
    "NotPrivate",
    "NotReached",
    "NotSupported",
    "NotUncertain",
    "ObjectRemoved",
    "Origin",
    "OutboxFull",
    "OutcomeUnknown",
    "Part",
    "PartitionConfig",
    "PartitionHealed",
    "PartitionSuspected",
    "Peer",
    "PeerMisbehaved",
    "PeerRefused",
    "PendingLetter",
    "PlumtreeConfig",
    "Pool",
    "Principal",
    "ProberConfig",
    "ProvidersBusy",
    "PublishFull",
    "Quota",
    "QuotaExceeded",
    "QuotaOverdrawn",
    "QuotaReclaimed",
    "QuotaRevoked",
    "Record",
    "RecordChange",
    "RecordFenced",
    "RecordsRefused",
    "Register",
    "Registry",
    "RegistryEntry",
    "Remote",
    "Reply",
    "Request",
    "RequestTimeout",
    "RightDenied",
    "Route",
    "RouteCounts",
    "RouteEnded",
    "RouteLost",
    "RouteNotDurable",
    "RouteRejected",
    "RouteResumed",
    "RouteStopped",
    "RouteWaiting",
    "RowRefused",
    "Scan",
    "ScoreWeights",
    "Set",
    "SignalsFull",
    "Space",
    "SpaceDropped",
    "SpaceNotReady",
    "SpaceReadOnly",
    "SpaceRemoved",
    "SpaceRestoring",
    "SpaceStalled",
    "StackConfig",
    "StateConfig",
    "StateDamaged",
    "StateDiverged",
    "StateLost",
    "StateRepaired",
    "StepOptions",
    "StorageFailed",
    "StorageFault",
    "StorageInUse",
    "Store",
    "Subscription",
    "SuspicionConfig",
    "SwimConfig",
    "Table",
    "TableWatch",
    "TaskCanceled",
    "TaskContext",
    "TaskDuplicated",
    "TaskEvent",
    "TaskFailed",
    "TaskHandle",
    "TaskList",
    "TaskOver",
    "TaskStatus",
    "TaskSummary",
    "TasksEvicted",
    "TasksFull",
    "Text",
    "TimelineEntry",
    "Timer",
    "TooFewCopies",
    "TooManySpaces",
    "TookTooLong",
    "TopicMessage",
    "Trace",
    "Traced",
    "Transaction",
    "TransactionOpen",
    "TransactionSpansAwait",
    "TryAgain",
    "Turn",
    "TypeClash",
    "Uncertain",
    "UnexpectedResult",
    "UnfitValue",
    "UnknownBlob",
    "UnknownDataFormat",
    "UnknownMember",
    "UnknownRecord",
    "UnknownTask",
    "Url",
    "UsageError",
    "ValueChange",
    "ValueRefused",
    "VersionMismatch",
    "Voter",
    "VoterFailed",
    "VoterGroup",
    "Voters",
    "VotersChanged",
    "VotersConflict",
    "VotersLeaderChanged",
    "Watch",
    "WritesLost",
    "WritesRefused",
    "WritesUndone",
    "create_backup",
    "register_archive",
    "register_broker",
    "register_registry",
    "register_type",
    "restore_backup",
    "verify_backup",
]

if TYPE_CHECKING:
    from crdt import Bounded, Counter, Cursor, Flag, List, Map, Multi, Register, Set, Text
    from crdt.core.errors import (
        BoundExceeded,
        ChangeTooLarge,
        CrdtError,
        InvalidValue,
        ObjectRemoved,
        TransactionOpen,
        TypeClash,
    )
    from crdt.core.root_errors import MayHaveHappened, NotPermitted, TryAgain, UsageError
    from crdt.typed.registration import register_type
    from mesh.agent_types import Agent
    from mesh.base.adapter_errors import AdapterError, InvalidUrl, MissingExtra
    from mesh.base.errors import (
        AccessDenied,
        AmbiguousName,
        AnotherLoop,
        AnotherThread,
        AnswerLost,
        BacklogFull,
        BackupError,
        BodyInvalid,
        Busy,
        CannotListen,
        ChainTooLong,
        Closed,
        DataOfAnotherMesh,
        Expired,
        HandlerFailed,
        MayNotListen,
        MemberGone,
        MembersMissing,
        MeshError,
        NoHandler,
        NoSuchLetter,
        NotAdmitted,
        NotConfirmed,
        NotHandedOver,
        NotReached,
        OutboxFull,
        PublishFull,
        RequestTimeout,
        SpaceDropped,
        SpaceNotReady,
        SpaceReadOnly,
        SpaceRestoring,
        StorageFailed,
        StorageFault,
        StorageInUse,
        TooManySpaces,
        TransactionSpansAwait,
        UnknownDataFormat,
        UnknownMember,
        ValueRefused,
        WritesUndone,
    )
    from mesh.base.state_config import StateConfig
    from mesh.base.urls.url import Url
    from mesh.blocking_types import BlockingClient, BlockingNode
    from mesh.client import Client
    from mesh.control.client.errors import MeshUnreachable
    from mesh.control.socket_extension import ControlSocket
    from mesh.core.config import NodeConfig
    from mesh.core.extension import Context as ExtensionContext
    from mesh.core.extension import Extension, Peer
    from mesh.core.membership import Member
    from mesh.core.node import CoreNode
    from mesh.extensions.agents.call import Call
    from mesh.extensions.agents.caller import Answers
    from mesh.extensions.agents.config import ScoreWeights
    from mesh.extensions.agents.conversation import Conversation
    from mesh.extensions.agents.errors import NoProvider, NotPrivate, ProvidersBusy, QuotaExceeded, UnexpectedResult
    from mesh.extensions.agents.pools import Pool
    from mesh.extensions.agents.records import AgentRecord, Capability
    from mesh.extensions.archive.config import ArchiveConfig
    from mesh.extensions.archive.drivers import register_archive
    from mesh.extensions.archive.errors import RowRefused
    from mesh.extensions.archive.events import ArchiveRowsLost
    from mesh.extensions.archive.history import ArchiveList
    from mesh.extensions.archive.interface import Archive, ArchiveQuery, ArchiveRow
    from mesh.extensions.archive.memory import MemoryArchive
    from mesh.extensions.audit.config import AuditConfig
    from mesh.extensions.audit.events import AuditLogAltered
    from mesh.extensions.backup.file import Backup, BackupMember
    from mesh.extensions.backup.local import create_backup, restore_backup, verify_backup
    from mesh.extensions.blobs.blobs import BlobRef, Blobs
    from mesh.extensions.brokers.broker import Broker, Record
    from mesh.extensions.brokers.ends import register_broker
    from mesh.extensions.brokers.errors import RecordsRefused, RouteStopped
    from mesh.extensions.brokers.events import (
        RouteEnded,
        RouteLost,
        RouteNotDurable,
        RouteRejected,
        RouteResumed,
        RouteWaiting,
    )
    from mesh.extensions.brokers.flow import RouteCounts
    from mesh.extensions.brokers.memory import MemoryBroker
    from mesh.extensions.brokers.route import Route
    from mesh.extensions.connections.events import AdapterDown, AdapterUp
    from mesh.extensions.consensus.base.errors import (
        Compacted,
        ConsensusFull,
        ConsensusRefused,
        LeaseLost,
        LockTimeout,
        OutcomeUnknown,
        VersionMismatch,
    )
    from mesh.extensions.consensus.base.events import LeaseExpired, LeaseNotReleased
    from mesh.extensions.consensus.group.events import VoterFailed, VotersChanged, VotersConflict, VotersLeaderChanged
    from mesh.extensions.consensus.group.status import Voter, VoterGroup
    from mesh.extensions.consensus.group.voters import Voters
    from mesh.extensions.consensus.recipes.keys import KeyEntry, KeyList, KeyValues
    from mesh.extensions.consensus.recipes.lease import Lease, LostEvent
    from mesh.extensions.consensus.recipes.lock import Holder, Lock
    from mesh.extensions.consensus.recipes.watch import KeyChange, KeyWatch
    from mesh.extensions.gateway.backends.base import Backend, NoEndpoint, NotAMessage, NotSupported, Reply, Turn
    from mesh.extensions.gateway.backends.local import LocalBackend
    from mesh.extensions.gateway.backends.on_mesh import MeshBackend
    from mesh.extensions.gateway.backends.remote import Remote
    from mesh.extensions.namespaces.namespace import Namespace
    from mesh.extensions.quotas.events import QuotaOverdrawn, QuotaReclaimed, QuotaRevoked
    from mesh.extensions.quotas.quota import Quota
    from mesh.extensions.records.errors import NoQuorum
    from mesh.extensions.records.events import MajorityOverridden, TaskDuplicated, TasksEvicted
    from mesh.extensions.registries.memory import MemoryRegistry
    from mesh.extensions.registries.registry import Registry, RegistryEntry, register_registry
    from mesh.extensions.storage.errors import (
        BlobDamaged,
        BlobNotDeleted,
        BlobsFull,
        KeepersUnreachable,
        RecordFenced,
        UnknownBlob,
        UnknownRecord,
    )
    from mesh.extensions.tasks.api.handle import TaskHandle
    from mesh.extensions.tasks.execution.context import TaskContext
    from mesh.extensions.tasks.execution.step_options import StepOptions
    from mesh.extensions.tasks.journal.child_records import ChildTask
    from mesh.extensions.tasks.journal.entries import Asked
    from mesh.extensions.tasks.journal.errors import (
        AlreadyAnswered,
        Fatal,
        KeyTaken,
        NameInUse,
        NotAsked,
        NotAwaited,
        NotUncertain,
        SignalsFull,
        TaskCanceled,
        TaskFailed,
        TaskOver,
        TasksFull,
        TooFewCopies,
        TookTooLong,
        Uncertain,
        UnfitValue,
        UnknownTask,
    )
    from mesh.extensions.tasks.journal.status import Attempt, TaskEvent
    from mesh.extensions.tasks.journal.status import Status as TaskStatus
    from mesh.extensions.tasks.journal.timeline import TimelineEntry
    from mesh.extensions.tasks.store.listing import TaskList, TaskSummary
    from mesh.messaging.calls.hooks import CallInfo
    from mesh.messaging.config import MessagingConfig
    from mesh.messaging.content.metadata import Context as MessageContext
    from mesh.messaging.content.metadata import Envelope as MessageEnvelope
    from mesh.messaging.content.metadata import Trace
    from mesh.messaging.content.part import Part
    from mesh.messaging.content.received import Message, Request
    from mesh.messaging.content.trace import Arrived as Traced
    from mesh.messaging.durable.message import DeadLetter, PendingLetter
    from mesh.messaging.topics.group import Group
    from mesh.messaging.topics.subscription import Subscription, TopicMessage
    from mesh.node import Node
    from mesh.protocol.antientropy import AntiEntropyConfig
    from mesh.protocol.facts import (
        CertificateExpiring,
        ClockAhead,
        ClockUnset,
        Dropped,
        EventLoopBlocked,
        Fact,
        InvitationReused,
        LinkLost,
        LinkOpened,
        LogForked,
        LogRenewed,
        MemberDown,
        MemberRevoked,
        MemberSuspect,
        MemberUp,
        MessageDeadLettered,
        NodeRestored,
        PartitionHealed,
        PartitionSuspected,
        PeerMisbehaved,
        PeerRefused,
        RightDenied,
        SpaceRemoved,
        SpaceStalled,
        StateDamaged,
        StateDiverged,
        StateLost,
        StateRepaired,
        WritesLost,
        WritesRefused,
    )
    from mesh.protocol.frame_sources import TellersConfig as FrameSourcesConfig
    from mesh.protocol.hyparview import HyParViewConfig
    from mesh.protocol.partition import PartitionConfig
    from mesh.protocol.plumtree import PlumtreeConfig
    from mesh.protocol.prober import ProberConfig
    from mesh.protocol.reasons import DropReason
    from mesh.protocol.stack import StackConfig
    from mesh.protocol.suspicion import SuspicionConfig
    from mesh.protocol.swim import SwimConfig
    from mesh.state.listener import Listener, ValueChange
    from mesh.state.replica.rejected_writes import LostWrite
    from mesh.state.replica.watch import Watch
    from mesh.state.space import Space, Transaction
    from mesh.state.store import Scan, Store
    from mesh.state.table import RecordChange, Table, TableWatch
    from mesh.transport.base import Announcement, Discovery, Env, Hint, Timer
    from mesh.transport.config import DialerConfig
    from mesh.transport.errors import Misuse
    from mesh.transport.identity import NodeId, Origin
    from mesh.transport.lanes import LanesConfig
    from mesh.trust.principal import Principal

    __version__: str
else:
    # A name is imported on first use, because every run of pytest imports this module where gossamer is installed.
    # Names that are not listed here come from ``mesh``.
    _HOMES = {
        "Answers": "mesh.extensions.agents.caller.Answers",
        "AntiEntropyConfig": "mesh.protocol.antientropy.AntiEntropyConfig",
        "Asked": "mesh.extensions.tasks.journal.entries.Asked",
        "Attempt": "mesh.extensions.tasks.journal.status.Attempt",
        "Backend": "mesh.extensions.gateway.backends.base.Backend",
        "BlobRef": "mesh.extensions.blobs.blobs.BlobRef",
        "Blobs": "mesh.extensions.blobs.blobs.Blobs",
        "BlockingNode": "mesh.blocking_types.BlockingNode",
        "Bounded": "crdt.Bounded",
        "Capability": "mesh.extensions.agents.records.Capability",
        "ChildTask": "mesh.extensions.tasks.journal.child_records.ChildTask",
        "BlockingClient": "mesh.blocking_types.BlockingClient",
        "Client": "mesh.client.Client",
        "MeshUnreachable": "mesh.control.client.errors.MeshUnreachable",
        "Compacted": "mesh.extensions.consensus.base.errors.Compacted",
        "ConsensusFull": "mesh.extensions.consensus.base.errors.ConsensusFull",
        "ConsensusRefused": "mesh.extensions.consensus.base.errors.ConsensusRefused",
        "LeaseLost": "mesh.extensions.consensus.base.errors.LeaseLost",
        "LockTimeout": "mesh.extensions.consensus.base.errors.LockTimeout",
        "OutcomeUnknown": "mesh.extensions.consensus.base.errors.OutcomeUnknown",
        "VersionMismatch": "mesh.extensions.consensus.base.errors.VersionMismatch",
        "LeaseExpired": "mesh.extensions.consensus.base.events.LeaseExpired",
        "LeaseNotReleased": "mesh.extensions.consensus.base.events.LeaseNotReleased",
        "VoterFailed": "mesh.extensions.consensus.group.events.VoterFailed",
        "VotersChanged": "mesh.extensions.consensus.group.events.VotersChanged",
        "VotersConflict": "mesh.extensions.consensus.group.events.VotersConflict",
        "VotersLeaderChanged": "mesh.extensions.consensus.group.events.VotersLeaderChanged",
        "Voter": "mesh.extensions.consensus.group.status.Voter",
        "VoterGroup": "mesh.extensions.consensus.group.status.VoterGroup",
        "Voters": "mesh.extensions.consensus.group.voters.Voters",
        "KeyEntry": "mesh.extensions.consensus.recipes.keys.KeyEntry",
        "KeyList": "mesh.extensions.consensus.recipes.keys.KeyList",
        "KeyValues": "mesh.extensions.consensus.recipes.keys.KeyValues",
        "Lease": "mesh.extensions.consensus.recipes.lease.Lease",
        "LostEvent": "mesh.extensions.consensus.recipes.lease.LostEvent",
        "Holder": "mesh.extensions.consensus.recipes.lock.Holder",
        "Lock": "mesh.extensions.consensus.recipes.lock.Lock",
        "KeyChange": "mesh.extensions.consensus.recipes.watch.KeyChange",
        "KeyWatch": "mesh.extensions.consensus.recipes.watch.KeyWatch",
        "CoreNode": "mesh.core.node.CoreNode",
        "Counter": "crdt.Counter",
        "Cursor": "crdt.Cursor",
        "Env": "mesh.transport.base.Env",
        "Flag": "crdt.Flag",
        "FrameSourcesConfig": "mesh.protocol.frame_sources.TellersConfig",
        "Group": "mesh.messaging.topics.group.Group",
        "HyParViewConfig": "mesh.protocol.hyparview.HyParViewConfig",
        "List": "crdt.List",
        "LocalBackend": "mesh.extensions.gateway.backends.local.LocalBackend",
        "LostWrite": "mesh.state.replica.rejected_writes.LostWrite",
        "Map": "crdt.Map",
        "MeshBackend": "mesh.extensions.gateway.backends.on_mesh.MeshBackend",
        "MessageContext": "mesh.messaging.content.metadata.Context",
        "Multi": "crdt.Multi",
        "Namespace": "mesh.extensions.namespaces.namespace.Namespace",
        "NoEndpoint": "mesh.extensions.gateway.backends.base.NoEndpoint",
        "NotAMessage": "mesh.extensions.gateway.backends.base.NotAMessage",
        "NotSupported": "mesh.extensions.gateway.backends.base.NotSupported",
        "Origin": "mesh.transport.identity.Origin",
        "PartitionConfig": "mesh.protocol.partition.PartitionConfig",
        "PlumtreeConfig": "mesh.protocol.plumtree.PlumtreeConfig",
        "Pool": "mesh.extensions.agents.pools.Pool",
        "ProberConfig": "mesh.protocol.prober.ProberConfig",
        "Quota": "mesh.extensions.quotas.quota.Quota",
        "Register": "crdt.Register",
        "Remote": "mesh.extensions.gateway.backends.remote.Remote",
        "Reply": "mesh.extensions.gateway.backends.base.Reply",
        "Scan": "mesh.state.store.Scan",
        "Set": "crdt.Set",
        "StepOptions": "mesh.extensions.tasks.execution.step_options.StepOptions",
        "SuspicionConfig": "mesh.protocol.suspicion.SuspicionConfig",
        "SwimConfig": "mesh.protocol.swim.SwimConfig",
        "TaskList": "mesh.extensions.tasks.store.listing.TaskList",
        "TaskStatus": "mesh.extensions.tasks.journal.status.Status",
        "Text": "crdt.Text",
        "TimelineEntry": "mesh.extensions.tasks.journal.timeline.TimelineEntry",
        "Traced": "mesh.messaging.content.trace.Arrived",
        "Transaction": "mesh.state.space.Transaction",
        "Turn": "mesh.extensions.gateway.backends.base.Turn",
        "Table": "mesh.state.table.Table",
        "TableWatch": "mesh.state.table.TableWatch",
        "RecordChange": "mesh.state.table.RecordChange",
        "Listener": "mesh.state.listener.Listener",
        "ValueChange": "mesh.state.listener.ValueChange",
        "Watch": "mesh.state.replica.watch.Watch",
        "Broker": "mesh.extensions.brokers.broker.Broker",
        "Record": "mesh.extensions.brokers.broker.Record",
        "RecordsRefused": "mesh.extensions.brokers.errors.RecordsRefused",
        "MemoryBroker": "mesh.extensions.brokers.memory.MemoryBroker",
        "Route": "mesh.extensions.brokers.route.Route",
        "RouteCounts": "mesh.extensions.brokers.flow.RouteCounts",
        "RouteStopped": "mesh.extensions.brokers.errors.RouteStopped",
        "register_broker": "mesh.extensions.brokers.ends.register_broker",
        "RouteEnded": "mesh.extensions.brokers.events.RouteEnded",
        "RouteLost": "mesh.extensions.brokers.events.RouteLost",
        "RouteNotDurable": "mesh.extensions.brokers.events.RouteNotDurable",
        "RouteRejected": "mesh.extensions.brokers.events.RouteRejected",
        "RouteResumed": "mesh.extensions.brokers.events.RouteResumed",
        "RouteWaiting": "mesh.extensions.brokers.events.RouteWaiting",
        "AdapterDown": "mesh.extensions.connections.events.AdapterDown",
        "AdapterUp": "mesh.extensions.connections.events.AdapterUp",
        "AdapterError": "mesh.base.adapter_errors.AdapterError",
        "InvalidUrl": "mesh.base.adapter_errors.InvalidUrl",
        "MissingExtra": "mesh.base.adapter_errors.MissingExtra",
        "Url": "mesh.base.urls.url.Url",
        "Registry": "mesh.extensions.registries.registry.Registry",
        "RegistryEntry": "mesh.extensions.registries.registry.RegistryEntry",
        "register_registry": "mesh.extensions.registries.registry.register_registry",
        "Archive": "mesh.extensions.archive.interface.Archive",
        "ArchiveQuery": "mesh.extensions.archive.interface.ArchiveQuery",
        "ArchiveRow": "mesh.extensions.archive.interface.ArchiveRow",
        "RowRefused": "mesh.extensions.archive.errors.RowRefused",
        "Backup": "mesh.extensions.backup.file.Backup",
        "BackupMember": "mesh.extensions.backup.file.BackupMember",
        "BackupError": "mesh.base.errors.BackupError",
        "create_backup": "mesh.extensions.backup.local.create_backup",
        "verify_backup": "mesh.extensions.backup.local.verify_backup",
        "restore_backup": "mesh.extensions.backup.local.restore_backup",
        "ArchiveList": "mesh.extensions.archive.history.ArchiveList",
        "ArchiveRowsLost": "mesh.extensions.archive.events.ArchiveRowsLost",
        "MemoryArchive": "mesh.extensions.archive.memory.MemoryArchive",
        "register_archive": "mesh.extensions.archive.drivers.register_archive",
        "ArchiveConfig": "mesh.extensions.archive.config.ArchiveConfig",
        "NotPrivate": "mesh.extensions.agents.errors.NotPrivate",
        "Principal": "mesh.trust.principal.Principal",
        "RightDenied": "mesh.protocol.facts.RightDenied",
        "AuditLogAltered": "mesh.extensions.audit.events.AuditLogAltered",
        "AuditConfig": "mesh.extensions.audit.config.AuditConfig",
        "MessageEnvelope": "mesh.messaging.content.metadata.Envelope",
        "ScoreWeights": "mesh.extensions.agents.config.ScoreWeights",
        "MemoryRegistry": "mesh.extensions.registries.memory.MemoryRegistry",
        "Discovery": "mesh.transport.base.Discovery",
        "Hint": "mesh.transport.base.Hint",
        "Announcement": "mesh.transport.base.Announcement",
        "TryAgain": "crdt.core.root_errors.TryAgain",
        "MayHaveHappened": "crdt.core.root_errors.MayHaveHappened",
        "NotPermitted": "crdt.core.root_errors.NotPermitted",
        "UsageError": "crdt.core.root_errors.UsageError",
        "Extension": "mesh.core.extension.Extension",
        "ExtensionContext": "mesh.core.extension.Context",
        "ControlSocket": "mesh.control.socket_extension.ControlSocket",
        "Peer": "mesh.core.extension.Peer",
        "Timer": "mesh.transport.base.Timer",
        "register_type": "crdt.typed.registration.register_type",
    }
    _NAMES = globals().pop("__all__")  # ``import *`` asks ``__getattr__``, which adds the old names of events

    def __getattr__(name):
        from importlib import import_module

        if name == "__version__":
            return import_module("importlib.metadata").version("gossamer")
        if name[:1].isupper() or name == "__all__" or name in _HOMES:
            import_module("gossamer.shadowing").require_ours("mesh", "crdt")
            import mesh

            if name == "__all__":
                return sorted({*_NAMES, *mesh.__all__})
            if name in _HOMES:
                module, _, attribute = _HOMES[name].rpartition(".")
                import_module("mesh.base.extensions").require_module(module, name)
                found = getattr(import_module(module), attribute)
            else:
                found = getattr(mesh, name, None)
            if found is not None:
                if name in _NAMES:  # an old name is not kept, since each use of it warns
                    globals()[name] = found
                return found
        raise AttributeError(f"module 'gossamer' has no attribute {name!r}")

    def __dir__():
        return sorted({*globals(), *_NAMES})
