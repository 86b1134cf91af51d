"""The request of ``gossamer dask`` and of the live page."""

import asyncio
from typing import Any

import msgspec

from gossamer.mesh.base.errors import AnswerLost, MeshError, NotReached, RequestTimeout
from gossamer.mesh.core.control_request import ControlQuery, Name
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.membership import Member
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.integrations.dask import protocol
from gossamer.mesh.integrations.dask.extension import DaskExtension
from gossamer.mesh.integrations.dask.labels import label_of, own_hosts
from gossamer.mesh.integrations.dask.network import ipv4_hosts
from gossamer.mesh.integrations.dask.protocol import Description


class DaskMachines(ControlQuery, frozen=True, tag="dask-machines"):
    """The machines that offer workers. ``versions`` are those of a would-be caller, by default this node's."""

    versions: Name | None = None

    async def answer(self, node: CoreNode) -> Any:
        context = DaskExtension.of(node).context
        versions = self.versions or protocol.installed_versions()
        agents = AgentsExtension.of(node).list(type=protocol.AGENT_TYPE)
        agents.sort(key=lambda agent: (agent.node.name, str(agent.node.id)))
        machines = [agent.node for agent in agents]
        details = await asyncio.gather(*(_ask(context, machine, versions) for machine in machines))
        rows = []
        for agent, found in zip(agents, details, strict=True):
            row = _identify(agent.node, machines) | found
            if agent.state in ("draining", "maintenance"):
                row |= {"state": "unusable", "problem": f"its state is {agent.state}: see `gossamer drain`"}
            elif not agent.ready:
                row |= {"state": "unusable", "problem": "it is not ready: see its log"}
            rows.append(row)
        return rows


def _identify(machine: Member, machines: list[Member]) -> dict[str, Any]:
    hosts = own_hosts(machine, machines) or ipv4_hosts(machine.addresses)
    return {
        "id": str(machine.id),
        "name": machine.name,
        "label": label_of(machine, machines),
        "address": hosts[0] if hosts else None,
    }


async def _ask(context: Context, machine: Member, versions: str) -> dict[str, Any]:
    try:
        answer = await context.request(machine.id, protocol.DESCRIBE, timeout=protocol.DESCRIBE_S)
        found = msgspec.convert(answer, Description)
    except AnswerLost, NotReached, RequestTimeout:
        return _details(Description(), "unknown", "it does not answer: check that it is awake and on this network")
    except (MeshError, msgspec.ValidationError) as error:
        return _details(Description(), "unknown", f"it reports no details: {error}")
    if problem := protocol.explain_mismatch(found.versions, versions) or found.problem:
        return _details(found, "unusable", problem)
    return _details(found, "working" if found.clusters else "idle", "")


def _details(found: Description, state: str, problem: str) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(found)
    del fields["versions"]  # the text of ``python`` and ``dask``
    return fields | {"state": state, "problem": problem}
