"""The implementation of a node: shared state, messages, agents and tasks. Programs import from ``gossamer``.

The names here are for code that runs on a node, and for programs written against earlier releases. Each is imported
on first use, so that a command that needs none of them starts quickly.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

import gossamer.moved  # noqa: F401

__all__ = [
    "Agent",
    "AgentRecord",
    "BoundExceeded",
    "Call",
    "CallInfo",
    "ChangeTooLarge",
    "Conversation",
    "CrdtError",
    "DeadLetter",
    "DialerConfig",
    "DropReason",
    "InvalidValue",
    "LanesConfig",
    "Member",
    "Message",
    "MessagingConfig",
    "Misuse",
    "Node",
    "NodeConfig",
    "NodeId",
    "ObjectRemoved",
    "Part",
    "PendingLetter",
    "Request",
    "Space",
    "StackConfig",
    "StateConfig",
    "Store",
    "Subscription",
    "TaskContext",
    "TaskEvent",
    "TaskHandle",
    "TaskSummary",
    "TopicMessage",
    "Trace",
    "TransactionOpen",
    "TypeClash",
]

if TYPE_CHECKING:
    import mesh.base.errors
    import mesh.protocol.facts
    import mesh.storage.errors
    import mesh.storage.records.errors
    import mesh.storage.records.events
    import mesh.work.agents.errors
    import mesh.work.quotas.events
    import mesh.work.tasks.journal.errors
    from crdt.core.errors import (
        BoundExceeded,
        ChangeTooLarge,
        CrdtError,
        InvalidValue,
        ObjectRemoved,
        TransactionOpen,
        TypeClash,
    )
    from mesh.agent_types import Agent
    from mesh.base import errors as errors
    from mesh.base.errors import *  # noqa: F403
    from mesh.base.state_config import StateConfig
    from mesh.core.config import NodeConfig
    from mesh.core.membership import Member
    from mesh.messaging.calls.hooks import CallInfo
    from mesh.messaging.config import MessagingConfig
    from mesh.messaging.content.metadata import Trace
    from mesh.messaging.content.part import Part
    from mesh.messaging.content.received import Message, Request
    from mesh.messaging.durable.message import DeadLetter, PendingLetter
    from mesh.messaging.topics.subscription import Subscription, TopicMessage
    from mesh.node import Node
    from mesh.protocol.facts import *  # noqa: F403
    from mesh.protocol.reasons import DropReason
    from mesh.protocol.stack import StackConfig
    from mesh.state.space import Space
    from mesh.state.store import Store
    from mesh.storage.errors import *  # noqa: F403
    from mesh.storage.records.errors import *  # noqa: F403
    from mesh.storage.records.events import *  # noqa: F403
    from mesh.transport.config import DialerConfig
    from mesh.transport.errors import Misuse
    from mesh.transport.identity import NodeId
    from mesh.transport.lanes import LanesConfig
    from mesh.work.agents.call import Call
    from mesh.work.agents.conversation import Conversation
    from mesh.work.agents.errors import *  # noqa: F403
    from mesh.work.agents.records import AgentRecord
    from mesh.work.quotas.events import *  # noqa: F403
    from mesh.work.tasks.api.handle import TaskHandle
    from mesh.work.tasks.execution.context import TaskContext
    from mesh.work.tasks.journal.errors import *  # noqa: F403
    from mesh.work.tasks.journal.status import TaskEvent
    from mesh.work.tasks.store.listing import TaskSummary

    __all__ += mesh.base.errors.__all__
    __all__ += mesh.work.agents.errors.__all__
    __all__ += mesh.work.quotas.events.__all__
    __all__ += mesh.storage.records.events.__all__
    __all__ += mesh.work.tasks.journal.errors.__all__
    __all__ += mesh.storage.errors.__all__
    __all__ += mesh.storage.records.errors.__all__
    __all__ += mesh.protocol.facts.__all__
else:
    _HOMES = {
        "Agent": "mesh.work.agents.agent",
        "AgentRecord": "mesh.work.agents.records",
        "Call": "mesh.work.agents.call",
        "Conversation": "mesh.work.agents.conversation",
        "CallInfo": "mesh.messaging.calls.hooks",
        "DeadLetter": "mesh.messaging.durable.message",
        "DialerConfig": "mesh.transport.config",
        "DropReason": "mesh.protocol.reasons",
        "LanesConfig": "mesh.transport.lanes",
        "Member": "mesh.core.membership",
        "Message": "mesh.messaging.content.received",
        "MessagingConfig": "mesh.messaging.config",
        "Misuse": "mesh.transport.errors",
        "Node": "mesh.node",
        "NodeConfig": "mesh.core.config",
        "NodeId": "mesh.transport.identity",
        "PendingLetter": "mesh.messaging.durable.message",
        "Part": "mesh.messaging.content.part",
        "Request": "mesh.messaging.content.received",
        "Space": "mesh.state.space",
        "StackConfig": "mesh.protocol.stack",
        "StateConfig": "mesh.base.state_config",
        "Store": "mesh.state.store",
        "Subscription": "mesh.messaging.topics.subscription",
        "TaskContext": "mesh.work.tasks.execution.context",
        "TaskEvent": "mesh.work.tasks.journal.status",
        "TaskHandle": "mesh.work.tasks.api.handle",
        "TaskSummary": "mesh.work.tasks.store.listing",
        "TopicMessage": "mesh.messaging.topics.subscription",
        "Trace": "mesh.messaging.content.metadata",
    }
    _HOMES |= {name: "crdt.core.errors" for name in __all__ if name not in _HOMES}
    _MODULES = (  # all that their ``__all__`` names
        "mesh.base.errors",
        "mesh.protocol.facts",
        "mesh.work.agents.errors",
        "mesh.storage.errors",
        "mesh.storage.records.errors",
        "mesh.work.quotas.events",
        "mesh.storage.records.events",
        "mesh.work.tasks.journal.errors",  # last, so that no other name loads tasks
    )
    del __all__  # ``import *`` asks ``__getattr__`` for it, and gets all that type checkers see

    def __getattr__(name):
        if name in _HOMES:
            return getattr(import_module(_HOMES[name]), name)
        if name == "__all__":
            facts = import_module("mesh.protocol.facts")  # `import *` gets the old names, too, and no warning
            globals().update({old: getattr(facts, new) for old, new in facts.RENAMED.items()})
            return sorted(
                {*_HOMES, *(each for module in _MODULES for each in import_module(module).__all__), *facts.RENAMED}
            )
        if name in {"LetterDied", "LoopHeld"}:
            return getattr(import_module("mesh.protocol.facts"), name)
        if name[:1].isupper():
            for module in map(import_module, _MODULES):
                if name in module.__all__:
                    return getattr(module, name)
        raise AttributeError(f"module 'mesh' has no attribute {name!r}")

    def __dir__():
        return sorted({*globals(), *__getattr__("__all__")})
