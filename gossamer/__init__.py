"""A peer-to-peer mesh with shared state, messages, agents and durable tasks.

Start with ``Node``. This module also has every error that a node raises, every event that it reports, and every type
that its methods take or return. The simulator is in ``gossamer.sim``, documents without a node are in
``gossamer.crdt``, and the gateways are in ``gossamer.a2a`` and ``gossamer.mcp``. All other modules are internal.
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
    "Closed",
    "Compacted",
    "ConsensusFull",
    "ConsensusRefused",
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
    "LocalBackend",
    "Lock",
    "LockTimeout",
    "LogForked",
    "LogRenewed",
    "LostEvent",
    "LostWrite",
    "MajorityOverridden",
    "Map",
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
    "NotAMessage",
    "NotAdmitted",
    "NotAsked",
    "NotAwaited",
    "NotConfirmed",
    "NotHandedOver",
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
    "Set",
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
    "TooFewCopies",
    "TooManySpaces",
    "TookTooLong",
    "TopicMessage",
    "Trace",
    "Traced",
    "Transaction",
    "TransactionOpen",
    "TransactionSpansAwait",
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
    "register_archive",
    "register_broker",
    "register_registry",
    "register_type",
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
    from mesh.adapters.archive.drivers import register_archive
    from mesh.adapters.archive.errors import RowRefused
    from mesh.adapters.archive.events import ArchiveRowsLost
    from mesh.adapters.archive.history import ArchiveList
    from mesh.adapters.archive.interface import Archive, ArchiveQuery, ArchiveRow
    from mesh.adapters.archive.memory import MemoryArchive
    from mesh.adapters.base.errors import AdapterError, InvalidUrl, MissingExtra
    from mesh.adapters.base.events import AdapterDown, AdapterUp
    from mesh.adapters.base.url import Url
    from mesh.adapters.bridges.broker import Broker, Record
    from mesh.adapters.bridges.ends import register_broker
    from mesh.adapters.bridges.errors import RecordsRefused, RouteStopped
    from mesh.adapters.bridges.events import (
        RouteEnded,
        RouteLost,
        RouteNotDurable,
        RouteRejected,
        RouteResumed,
        RouteWaiting,
    )
    from mesh.adapters.bridges.flow import RouteCounts
    from mesh.adapters.bridges.memory import MemoryBroker
    from mesh.adapters.bridges.route import Route
    from mesh.adapters.registries.memory import MemoryRegistry
    from mesh.adapters.registries.registry import Registry, RegistryEntry, register_registry
    from mesh.agent_types import Agent
    from mesh.agents.call import Call
    from mesh.agents.caller import Answers
    from mesh.agents.conversation import Conversation
    from mesh.agents.errors import NoProvider, NotPrivate, ProvidersBusy, QuotaExceeded, UnexpectedResult
    from mesh.agents.events import QuotaOverdrawn, QuotaReclaimed, QuotaRevoked
    from mesh.agents.pools import Pool
    from mesh.agents.quota import Quota
    from mesh.agents.records import AgentRecord, Capability
    from mesh.agents.values.registration import register_type
    from mesh.audit.events import AuditLogAltered
    from mesh.base.archive_config import ArchiveConfig
    from mesh.base.audit_config import AuditConfig
    from mesh.base.errors import (
        AccessDenied,
        AmbiguousName,
        AnotherLoop,
        AnotherThread,
        AnswerLost,
        BacklogFull,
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
    from mesh.core.config import NodeConfig
    from mesh.core.membership import Member
    from mesh.core.node import CoreNode
    from mesh.gateway.backends.base import Backend, NoEndpoint, NotAMessage, NotSupported, Reply, Turn
    from mesh.gateway.backends.local import LocalBackend
    from mesh.gateway.backends.on_mesh import MeshBackend
    from mesh.gateway.backends.remote import Remote
    from mesh.keepers.blobs import BlobRef, Blobs
    from mesh.keepers.errors import (
        BlobDamaged,
        BlobNotDeleted,
        BlobsFull,
        KeepersUnreachable,
        RecordFenced,
        UnknownBlob,
        UnknownRecord,
    )
    from mesh.messaging.calls.hooks import CallInfo
    from mesh.messaging.config import MessagingConfig
    from mesh.messaging.content.metadata import Context as MessageContext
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
    from mesh.records.errors import NoQuorum
    from mesh.records.events import MajorityOverridden, TaskDuplicated, TasksEvicted
    from mesh.remote.errors import MeshUnreachable
    from mesh.state.replica.rejected_writes import LostWrite
    from mesh.state.replica.watch import Watch
    from mesh.state.space import Space, Transaction
    from mesh.state.store import Scan, Store
    from mesh.tasks.child_records import ChildTask
    from mesh.tasks.context import TaskContext
    from mesh.tasks.entries import Asked
    from mesh.tasks.errors import (
        AlreadyAnswered,
        Fatal,
        KeyTaken,
        NameInUse,
        NotAsked,
        NotAwaited,
        NotUncertain,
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
    from mesh.tasks.handle import TaskHandle
    from mesh.tasks.listing import TaskList, TaskSummary
    from mesh.tasks.status import Attempt, TaskEvent
    from mesh.tasks.status import Status as TaskStatus
    from mesh.tasks.step_options import StepOptions
    from mesh.tasks.timeline import TimelineEntry
    from mesh.transport.base import Announcement, Discovery, Env, Hint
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
        "Answers": "mesh.agents.caller.Answers",
        "AntiEntropyConfig": "mesh.protocol.antientropy.AntiEntropyConfig",
        "Asked": "mesh.tasks.entries.Asked",
        "Attempt": "mesh.tasks.status.Attempt",
        "Backend": "mesh.gateway.backends.base.Backend",
        "BlobRef": "mesh.keepers.blobs.BlobRef",
        "Blobs": "mesh.keepers.blobs.Blobs",
        "BlockingNode": "mesh.blocking_types.BlockingNode",
        "Bounded": "crdt.Bounded",
        "Capability": "mesh.agents.records.Capability",
        "ChildTask": "mesh.tasks.child_records.ChildTask",
        "BlockingClient": "mesh.blocking_types.BlockingClient",
        "Client": "mesh.client.Client",
        "MeshUnreachable": "mesh.remote.errors.MeshUnreachable",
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
        "LocalBackend": "mesh.gateway.backends.local.LocalBackend",
        "LostWrite": "mesh.state.replica.rejected_writes.LostWrite",
        "Map": "crdt.Map",
        "MeshBackend": "mesh.gateway.backends.on_mesh.MeshBackend",
        "MessageContext": "mesh.messaging.content.metadata.Context",
        "Multi": "crdt.Multi",
        "Namespace": "mesh.namespace.Namespace",
        "NoEndpoint": "mesh.gateway.backends.base.NoEndpoint",
        "NotAMessage": "mesh.gateway.backends.base.NotAMessage",
        "NotSupported": "mesh.gateway.backends.base.NotSupported",
        "Origin": "mesh.transport.identity.Origin",
        "PartitionConfig": "mesh.protocol.partition.PartitionConfig",
        "PlumtreeConfig": "mesh.protocol.plumtree.PlumtreeConfig",
        "Pool": "mesh.agents.pools.Pool",
        "ProberConfig": "mesh.protocol.prober.ProberConfig",
        "Quota": "mesh.agents.quota.Quota",
        "Register": "crdt.Register",
        "Remote": "mesh.gateway.backends.remote.Remote",
        "Reply": "mesh.gateway.backends.base.Reply",
        "Scan": "mesh.state.store.Scan",
        "Set": "crdt.Set",
        "StepOptions": "mesh.tasks.step_options.StepOptions",
        "SuspicionConfig": "mesh.protocol.suspicion.SuspicionConfig",
        "SwimConfig": "mesh.protocol.swim.SwimConfig",
        "TaskList": "mesh.tasks.listing.TaskList",
        "TaskStatus": "mesh.tasks.status.Status",
        "Text": "crdt.Text",
        "TimelineEntry": "mesh.tasks.timeline.TimelineEntry",
        "Traced": "mesh.messaging.content.trace.Arrived",
        "Transaction": "mesh.state.space.Transaction",
        "Turn": "mesh.gateway.backends.base.Turn",
        "Watch": "mesh.state.replica.watch.Watch",
        "Broker": "mesh.adapters.bridges.broker.Broker",
        "Record": "mesh.adapters.bridges.broker.Record",
        "RecordsRefused": "mesh.adapters.bridges.errors.RecordsRefused",
        "MemoryBroker": "mesh.adapters.bridges.memory.MemoryBroker",
        "Route": "mesh.adapters.bridges.route.Route",
        "RouteCounts": "mesh.adapters.bridges.flow.RouteCounts",
        "RouteStopped": "mesh.adapters.bridges.errors.RouteStopped",
        "register_broker": "mesh.adapters.bridges.ends.register_broker",
        "RouteEnded": "mesh.adapters.bridges.events.RouteEnded",
        "RouteLost": "mesh.adapters.bridges.events.RouteLost",
        "RouteNotDurable": "mesh.adapters.bridges.events.RouteNotDurable",
        "RouteRejected": "mesh.adapters.bridges.events.RouteRejected",
        "RouteResumed": "mesh.adapters.bridges.events.RouteResumed",
        "RouteWaiting": "mesh.adapters.bridges.events.RouteWaiting",
        "AdapterDown": "mesh.adapters.base.events.AdapterDown",
        "AdapterUp": "mesh.adapters.base.events.AdapterUp",
        "AdapterError": "mesh.adapters.base.errors.AdapterError",
        "InvalidUrl": "mesh.adapters.base.errors.InvalidUrl",
        "MissingExtra": "mesh.adapters.base.errors.MissingExtra",
        "Url": "mesh.adapters.base.url.Url",
        "Registry": "mesh.adapters.registries.registry.Registry",
        "RegistryEntry": "mesh.adapters.registries.registry.RegistryEntry",
        "register_registry": "mesh.adapters.registries.registry.register_registry",
        "Archive": "mesh.adapters.archive.interface.Archive",
        "ArchiveQuery": "mesh.adapters.archive.interface.ArchiveQuery",
        "ArchiveRow": "mesh.adapters.archive.interface.ArchiveRow",
        "RowRefused": "mesh.adapters.archive.errors.RowRefused",
        "ArchiveList": "mesh.adapters.archive.history.ArchiveList",
        "ArchiveRowsLost": "mesh.adapters.archive.events.ArchiveRowsLost",
        "MemoryArchive": "mesh.adapters.archive.memory.MemoryArchive",
        "register_archive": "mesh.adapters.archive.drivers.register_archive",
        "ArchiveConfig": "mesh.base.archive_config.ArchiveConfig",
        "NotPrivate": "mesh.agents.errors.NotPrivate",
        "Principal": "mesh.trust.principal.Principal",
        "RightDenied": "mesh.protocol.facts.RightDenied",
        "AuditLogAltered": "mesh.audit.events.AuditLogAltered",
        "AuditConfig": "mesh.base.audit_config.AuditConfig",
        "MemoryRegistry": "mesh.adapters.registries.memory.MemoryRegistry",
        "Discovery": "mesh.transport.base.Discovery",
        "Hint": "mesh.transport.base.Hint",
        "Announcement": "mesh.transport.base.Announcement",
        "register_type": "mesh.agents.values.registration.register_type",
    }
    _NAMES = globals().pop("__all__")  # ``import *`` asks ``__getattr__``, which adds the old names of events

    def __getattr__(name):
        from importlib import import_module

        if name == "__version__":
            return import_module("importlib.metadata").version("gossamer")
        if name[:1].isupper() or name == "__all__" or name in _HOMES:
            import mesh

            if not hasattr(mesh, "_HOMES"):
                raise ImportError(f"{mesh.__file__} hides gossamer's package 'mesh': give your file another name")
            if name == "__all__":
                return sorted({*_NAMES, *mesh.__all__})
            if name in _HOMES:
                module, _, name = _HOMES[name].rpartition(".")
                return getattr(import_module(module), name)
            if (found := getattr(mesh, name, None)) is not None:
                return found
        raise AttributeError(f"module 'gossamer' has no attribute {name!r}")

    def __dir__():
        return sorted({*globals(), *_NAMES})
