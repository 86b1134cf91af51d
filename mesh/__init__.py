"""The implementation of a node: shared state, messages, agents and tasks. Programs import from ``gossamer``.

The names here are for code that runs on a node, and for programs that import them from here. Each is imported
on first use, so that a command that needs none of them starts quickly.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from mesh.compat import old_paths, second_names  # noqa: F401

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
    import mesh.extensions.agents.errors
    import mesh.extensions.quotas.events
    import mesh.extensions.records.errors
    import mesh.extensions.records.events
    import mesh.extensions.storage.errors
    import mesh.extensions.tasks.journal.errors
    import mesh.protocol.facts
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
    from mesh.extensions.agents.call import Call
    from mesh.extensions.agents.conversation import Conversation
    from mesh.extensions.agents.errors import *  # noqa: F403
    from mesh.extensions.agents.records import AgentRecord
    from mesh.extensions.quotas.events import *  # noqa: F403
    from mesh.extensions.records.errors import *  # noqa: F403
    from mesh.extensions.records.events import *  # noqa: F403
    from mesh.extensions.storage.errors import *  # noqa: F403
    from mesh.extensions.tasks.api.handle import TaskHandle
    from mesh.extensions.tasks.execution.context import TaskContext
    from mesh.extensions.tasks.journal.errors import *  # noqa: F403
    from mesh.extensions.tasks.journal.status import TaskEvent
    from mesh.extensions.tasks.store.listing import TaskSummary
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
    from mesh.transport.config import DialerConfig
    from mesh.transport.errors import Misuse
    from mesh.transport.identity import NodeId
    from mesh.transport.lanes import LanesConfig

    __all__ += mesh.base.errors.__all__
    __all__ += mesh.extensions.agents.errors.__all__
    __all__ += mesh.extensions.quotas.events.__all__
    __all__ += mesh.extensions.records.events.__all__
    __all__ += mesh.extensions.tasks.journal.errors.__all__
    __all__ += mesh.extensions.storage.errors.__all__
    __all__ += mesh.extensions.records.errors.__all__
    __all__ += mesh.protocol.facts.__all__
else:
    _HOMES = {
        "Agent": "mesh.extensions.agents.agent",
        "AgentRecord": "mesh.extensions.agents.records",
        "Call": "mesh.extensions.agents.call",
        "Conversation": "mesh.extensions.agents.conversation",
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
        "TaskContext": "mesh.extensions.tasks.execution.context",
        "TaskEvent": "mesh.extensions.tasks.journal.status",
        "TaskHandle": "mesh.extensions.tasks.api.handle",
        "TaskSummary": "mesh.extensions.tasks.store.listing",
        "TopicMessage": "mesh.messaging.topics.subscription",
        "Trace": "mesh.messaging.content.metadata",
    }
    _HOMES |= {name: "crdt.core.errors" for name in __all__ if name not in _HOMES}
    _MODULES = (  # all that their ``__all__`` names
        "mesh.base.errors",
        "mesh.protocol.facts",
        "mesh.extensions.agents.errors",
        "mesh.extensions.storage.errors",
        "mesh.extensions.records.errors",
        "mesh.extensions.quotas.events",
        "mesh.extensions.records.events",
        "mesh.extensions.tasks.journal.errors",  # last, so that no other name loads tasks
    )
    del __all__  # ``import *`` asks ``__getattr__`` for it, and gets all that type checkers see

    def __getattr__(name):
        from mesh.base.extensions import is_module_installed, require_module

        if name in _HOMES:
            require_module(_HOMES[name], name)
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
            for module in map(import_module, filter(is_module_installed, _MODULES)):
                if name in module.__all__:
                    return getattr(module, name)
        raise AttributeError(f"module 'mesh' has no attribute {name!r}")

    def __dir__():
        return sorted({*globals(), *__getattr__("__all__")})
