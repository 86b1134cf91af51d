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
    from crdt.typed.registration import register_type
    from gossamer.root import MayHaveHappened, NotPermitted, TryAgain, UsageError
    from mesh.agent_types import Agent
    from mesh.audit.events import AuditLogAltered
    from mesh.backup.file import Backup, BackupMember
    from mesh.backup.local import create_backup, restore_backup, verify_backup
    from mesh.base.archive_config import ArchiveConfig
    from mesh.base.audit_config import AuditConfig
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
    from mesh.base.score_weights import ScoreWeights
    from mesh.base.state_config import StateConfig
    from mesh.base.urls.errors import AdapterError, InvalidUrl, MissingExtra
    from mesh.base.urls.url import Url
    from mesh.blocking_types import BlockingClient, BlockingNode
    from mesh.client import Client
    from mesh.consensus.base.errors import (
        Compacted,
        ConsensusFull,
        ConsensusRefused,
        LeaseLost,
        LockTimeout,
        OutcomeUnknown,
        VersionMismatch,
    )
    from mesh.consensus.base.events import LeaseExpired, LeaseNotReleased
    from mesh.consensus.group.events import VoterFailed, VotersChanged, VotersConflict, VotersLeaderChanged
    from mesh.consensus.group.status import Voter, VoterGroup
    from mesh.consensus.group.voters import Voters
    from mesh.consensus.recipes.keys import KeyEntry, KeyList, KeyValues
    from mesh.consensus.recipes.lease import Lease, LostEvent
    from mesh.consensus.recipes.lock import Holder, Lock
    from mesh.consensus.recipes.watch import KeyChange, KeyWatch
    from mesh.control.client.errors import MeshUnreachable
    from mesh.control.socket_extension import ControlSocket
    from mesh.core.config import NodeConfig
    from mesh.core.extension import Context as ExtensionContext
    from mesh.core.extension import Extension, Peer
    from mesh.core.membership import Member
    from mesh.core.node import CoreNode
    from mesh.integrations.archive.drivers import register_archive
    from mesh.integrations.archive.errors import RowRefused
    from mesh.integrations.archive.events import ArchiveRowsLost
    from mesh.integrations.archive.history import ArchiveList
    from mesh.integrations.archive.interface import Archive, ArchiveQuery, ArchiveRow
    from mesh.integrations.archive.memory import MemoryArchive
    from mesh.integrations.brokers.broker import Broker, Record
    from mesh.integrations.brokers.ends import register_broker
    from mesh.integrations.brokers.errors import RecordsRefused, RouteStopped
    from mesh.integrations.brokers.events import (
        RouteEnded,
        RouteLost,
        RouteNotDurable,
        RouteRejected,
        RouteResumed,
        RouteWaiting,
    )
    from mesh.integrations.brokers.flow import RouteCounts
    from mesh.integrations.brokers.memory import MemoryBroker
    from mesh.integrations.brokers.route import Route
    from mesh.integrations.connections.events import AdapterDown, AdapterUp
    from mesh.integrations.gateway.backends.base import Backend, NoEndpoint, NotAMessage, NotSupported, Reply, Turn
    from mesh.integrations.gateway.backends.local import LocalBackend
    from mesh.integrations.gateway.backends.on_mesh import MeshBackend
    from mesh.integrations.gateway.backends.remote import Remote
    from mesh.integrations.registries.memory import MemoryRegistry
    from mesh.integrations.registries.registry import Registry, RegistryEntry, register_registry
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
    from mesh.namespace import Namespace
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
    from mesh.storage.blobs.blobs import BlobRef, Blobs
    from mesh.storage.errors import (
        BlobDamaged,
        BlobNotDeleted,
        BlobsFull,
        KeepersUnreachable,
        RecordFenced,
        UnknownBlob,
        UnknownRecord,
    )
    from mesh.storage.records.errors import NoQuorum
    from mesh.storage.records.events import MajorityOverridden, TaskDuplicated, TasksEvicted
    from mesh.transport.base import Announcement, Discovery, Env, Hint, Timer
    from mesh.transport.config import DialerConfig
    from mesh.transport.errors import Misuse
    from mesh.transport.identity import NodeId, Origin
    from mesh.transport.lanes import LanesConfig
    from mesh.trust.principal import Principal
    from mesh.work.agents.call import Call
    from mesh.work.agents.caller import Answers
    from mesh.work.agents.conversation import Conversation
    from mesh.work.agents.errors import NoProvider, NotPrivate, ProvidersBusy, QuotaExceeded, UnexpectedResult
    from mesh.work.agents.pools import Pool
    from mesh.work.agents.records import AgentRecord, Capability
    from mesh.work.quotas.events import QuotaOverdrawn, QuotaReclaimed, QuotaRevoked
    from mesh.work.quotas.quota import Quota
    from mesh.work.tasks.api.handle import TaskHandle
    from mesh.work.tasks.execution.context import TaskContext
    from mesh.work.tasks.execution.step_options import StepOptions
    from mesh.work.tasks.journal.child_records import ChildTask
    from mesh.work.tasks.journal.entries import Asked
    from mesh.work.tasks.journal.errors import (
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
    from mesh.work.tasks.journal.status import Attempt, TaskEvent
    from mesh.work.tasks.journal.status import Status as TaskStatus
    from mesh.work.tasks.journal.timeline import TimelineEntry
    from mesh.work.tasks.store.listing import TaskList, TaskSummary

    __version__: str
else:
    # A name is imported on first use, because every run of pytest imports this module where gossamer is installed.
    # Names that are not listed here come from ``mesh``.
    _HOMES = {
        "Answers": "mesh.work.agents.caller.Answers",
        "AntiEntropyConfig": "mesh.protocol.antientropy.AntiEntropyConfig",
        "Asked": "mesh.work.tasks.journal.entries.Asked",
        "Attempt": "mesh.work.tasks.journal.status.Attempt",
        "Backend": "mesh.integrations.gateway.backends.base.Backend",
        "BlobRef": "mesh.storage.blobs.blobs.BlobRef",
        "Blobs": "mesh.storage.blobs.blobs.Blobs",
        "BlockingNode": "mesh.blocking_types.BlockingNode",
        "Bounded": "crdt.Bounded",
        "Capability": "mesh.work.agents.records.Capability",
        "ChildTask": "mesh.work.tasks.journal.child_records.ChildTask",
        "BlockingClient": "mesh.blocking_types.BlockingClient",
        "Client": "mesh.client.Client",
        "MeshUnreachable": "mesh.control.client.errors.MeshUnreachable",
        "Compacted": "mesh.consensus.base.errors.Compacted",
        "ConsensusFull": "mesh.consensus.base.errors.ConsensusFull",
        "ConsensusRefused": "mesh.consensus.base.errors.ConsensusRefused",
        "LeaseLost": "mesh.consensus.base.errors.LeaseLost",
        "LockTimeout": "mesh.consensus.base.errors.LockTimeout",
        "OutcomeUnknown": "mesh.consensus.base.errors.OutcomeUnknown",
        "VersionMismatch": "mesh.consensus.base.errors.VersionMismatch",
        "LeaseExpired": "mesh.consensus.base.events.LeaseExpired",
        "LeaseNotReleased": "mesh.consensus.base.events.LeaseNotReleased",
        "VoterFailed": "mesh.consensus.group.events.VoterFailed",
        "VotersChanged": "mesh.consensus.group.events.VotersChanged",
        "VotersConflict": "mesh.consensus.group.events.VotersConflict",
        "VotersLeaderChanged": "mesh.consensus.group.events.VotersLeaderChanged",
        "Voter": "mesh.consensus.group.status.Voter",
        "VoterGroup": "mesh.consensus.group.status.VoterGroup",
        "Voters": "mesh.consensus.group.voters.Voters",
        "KeyEntry": "mesh.consensus.recipes.keys.KeyEntry",
        "KeyList": "mesh.consensus.recipes.keys.KeyList",
        "KeyValues": "mesh.consensus.recipes.keys.KeyValues",
        "Lease": "mesh.consensus.recipes.lease.Lease",
        "LostEvent": "mesh.consensus.recipes.lease.LostEvent",
        "Holder": "mesh.consensus.recipes.lock.Holder",
        "Lock": "mesh.consensus.recipes.lock.Lock",
        "KeyChange": "mesh.consensus.recipes.watch.KeyChange",
        "KeyWatch": "mesh.consensus.recipes.watch.KeyWatch",
        "CoreNode": "mesh.core.node.CoreNode",
        "Counter": "crdt.Counter",
        "Cursor": "crdt.Cursor",
        "Env": "mesh.transport.base.Env",
        "Flag": "crdt.Flag",
        "FrameSourcesConfig": "mesh.protocol.frame_sources.TellersConfig",
        "Group": "mesh.messaging.topics.group.Group",
        "HyParViewConfig": "mesh.protocol.hyparview.HyParViewConfig",
        "List": "crdt.List",
        "LocalBackend": "mesh.integrations.gateway.backends.local.LocalBackend",
        "LostWrite": "mesh.state.replica.rejected_writes.LostWrite",
        "Map": "crdt.Map",
        "MeshBackend": "mesh.integrations.gateway.backends.on_mesh.MeshBackend",
        "MessageContext": "mesh.messaging.content.metadata.Context",
        "Multi": "crdt.Multi",
        "Namespace": "mesh.namespace.Namespace",
        "NoEndpoint": "mesh.integrations.gateway.backends.base.NoEndpoint",
        "NotAMessage": "mesh.integrations.gateway.backends.base.NotAMessage",
        "NotSupported": "mesh.integrations.gateway.backends.base.NotSupported",
        "Origin": "mesh.transport.identity.Origin",
        "PartitionConfig": "mesh.protocol.partition.PartitionConfig",
        "PlumtreeConfig": "mesh.protocol.plumtree.PlumtreeConfig",
        "Pool": "mesh.work.agents.pools.Pool",
        "ProberConfig": "mesh.protocol.prober.ProberConfig",
        "Quota": "mesh.work.quotas.quota.Quota",
        "Register": "crdt.Register",
        "Remote": "mesh.integrations.gateway.backends.remote.Remote",
        "Reply": "mesh.integrations.gateway.backends.base.Reply",
        "Scan": "mesh.state.store.Scan",
        "Set": "crdt.Set",
        "StepOptions": "mesh.work.tasks.execution.step_options.StepOptions",
        "SuspicionConfig": "mesh.protocol.suspicion.SuspicionConfig",
        "SwimConfig": "mesh.protocol.swim.SwimConfig",
        "TaskList": "mesh.work.tasks.store.listing.TaskList",
        "TaskStatus": "mesh.work.tasks.journal.status.Status",
        "Text": "crdt.Text",
        "TimelineEntry": "mesh.work.tasks.journal.timeline.TimelineEntry",
        "Traced": "mesh.messaging.content.trace.Arrived",
        "Transaction": "mesh.state.space.Transaction",
        "Turn": "mesh.integrations.gateway.backends.base.Turn",
        "Table": "mesh.state.table.Table",
        "TableWatch": "mesh.state.table.TableWatch",
        "RecordChange": "mesh.state.table.RecordChange",
        "Listener": "mesh.state.listener.Listener",
        "ValueChange": "mesh.state.listener.ValueChange",
        "Watch": "mesh.state.replica.watch.Watch",
        "Broker": "mesh.integrations.brokers.broker.Broker",
        "Record": "mesh.integrations.brokers.broker.Record",
        "RecordsRefused": "mesh.integrations.brokers.errors.RecordsRefused",
        "MemoryBroker": "mesh.integrations.brokers.memory.MemoryBroker",
        "Route": "mesh.integrations.brokers.route.Route",
        "RouteCounts": "mesh.integrations.brokers.flow.RouteCounts",
        "RouteStopped": "mesh.integrations.brokers.errors.RouteStopped",
        "register_broker": "mesh.integrations.brokers.ends.register_broker",
        "RouteEnded": "mesh.integrations.brokers.events.RouteEnded",
        "RouteLost": "mesh.integrations.brokers.events.RouteLost",
        "RouteNotDurable": "mesh.integrations.brokers.events.RouteNotDurable",
        "RouteRejected": "mesh.integrations.brokers.events.RouteRejected",
        "RouteResumed": "mesh.integrations.brokers.events.RouteResumed",
        "RouteWaiting": "mesh.integrations.brokers.events.RouteWaiting",
        "AdapterDown": "mesh.integrations.connections.events.AdapterDown",
        "AdapterUp": "mesh.integrations.connections.events.AdapterUp",
        "AdapterError": "mesh.base.urls.errors.AdapterError",
        "InvalidUrl": "mesh.base.urls.errors.InvalidUrl",
        "MissingExtra": "mesh.base.urls.errors.MissingExtra",
        "Url": "mesh.base.urls.url.Url",
        "Registry": "mesh.integrations.registries.registry.Registry",
        "RegistryEntry": "mesh.integrations.registries.registry.RegistryEntry",
        "register_registry": "mesh.integrations.registries.registry.register_registry",
        "Archive": "mesh.integrations.archive.interface.Archive",
        "ArchiveQuery": "mesh.integrations.archive.interface.ArchiveQuery",
        "ArchiveRow": "mesh.integrations.archive.interface.ArchiveRow",
        "RowRefused": "mesh.integrations.archive.errors.RowRefused",
        "Backup": "mesh.backup.file.Backup",
        "BackupMember": "mesh.backup.file.BackupMember",
        "BackupError": "mesh.base.errors.BackupError",
        "create_backup": "mesh.backup.local.create_backup",
        "verify_backup": "mesh.backup.local.verify_backup",
        "restore_backup": "mesh.backup.local.restore_backup",
        "ArchiveList": "mesh.integrations.archive.history.ArchiveList",
        "ArchiveRowsLost": "mesh.integrations.archive.events.ArchiveRowsLost",
        "MemoryArchive": "mesh.integrations.archive.memory.MemoryArchive",
        "register_archive": "mesh.integrations.archive.drivers.register_archive",
        "ArchiveConfig": "mesh.base.archive_config.ArchiveConfig",
        "NotPrivate": "mesh.work.agents.errors.NotPrivate",
        "Principal": "mesh.trust.principal.Principal",
        "RightDenied": "mesh.protocol.facts.RightDenied",
        "AuditLogAltered": "mesh.audit.events.AuditLogAltered",
        "AuditConfig": "mesh.base.audit_config.AuditConfig",
        "MessageEnvelope": "mesh.messaging.content.metadata.Envelope",
        "ScoreWeights": "mesh.base.score_weights.ScoreWeights",
        "MemoryRegistry": "mesh.integrations.registries.memory.MemoryRegistry",
        "Discovery": "mesh.transport.base.Discovery",
        "Hint": "mesh.transport.base.Hint",
        "Announcement": "mesh.transport.base.Announcement",
        "TryAgain": "gossamer.root.TryAgain",
        "MayHaveHappened": "gossamer.root.MayHaveHappened",
        "NotPermitted": "gossamer.root.NotPermitted",
        "UsageError": "gossamer.root.UsageError",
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
