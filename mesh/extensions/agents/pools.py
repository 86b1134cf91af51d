"""Pools: all agents of a namespace that offer one capability, and how busy they are now."""

import asyncio
from dataclasses import dataclass, field

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.records import AgentRecord, version_label
from gossamer.mesh.extensions.agents.wire import LOAD, handler_name
from gossamer.transport.identity import NodeId

ANSWER_S = 2.0  # a node that takes longer to report its load counts as having no free slots
ASKED_AT_ONCE = 64

Load = dict[str, tuple[int, int]]  # of a node: running calls and free slots, by function


@dataclass(slots=True)
class Pool:
    """The agents that offer ``capability``, and their load.

    - ``size``: the number of these agents.
    - ``ready``: how many of them accept calls.
    - ``running``: the number of calls in progress, from all callers.
    - ``free``: how many more concurrent calls they accept.
    - ``versions``: the names of the nodes that run each version.

    An agent without ``max_concurrency`` counts as accepting 64 calls at once.
    """

    capability: str
    size: int = 0
    ready: int = 0
    running: int = 0
    free: int = 0
    nodes: list[str] = field(default_factory=list)  # their names
    versions: dict[str, list[str]] = field(default_factory=dict, compare=False, repr=False)


async def pools(node: CoreNode, agents: list[AgentRecord]) -> list[Pool]:
    """Ask each node with one of ``agents`` for its load, and add it up by capability."""
    turns = asyncio.Semaphore(ASKED_AT_ONCE)

    async def load(of: NodeId) -> Load:
        async with turns:
            try:
                return msgspec.convert(await node.request(of, LOAD, timeout=ANSWER_S), Load)
            except MeshError, msgspec.ValidationError:
                return {}

    asked = sorted({each.node.id for each in agents if each.capabilities and not each.stale})
    loads = dict(zip(asked, await asyncio.gather(*map(load, asked)), strict=True))
    found: dict[str, Pool] = {}
    for each in agents:
        for name, capability in each.capabilities.items():
            pool = found.setdefault(name, Pool(name))
            running, free = loads.get(each.node.id, {}).get(handler_name(each.namespace, each.name, name), (0, 0))
            pool.size, pool.ready = pool.size + 1, pool.ready + each.is_callable
            pool.running, pool.free = pool.running + running, pool.free + free
            pool.nodes.append(each.node.name)
            version = version_label(capability.version, each.folder_version)
            pool.versions.setdefault(version, []).append(each.node.name)
    return [found[name] for name in sorted(found)]
