"""Finds the functions that would have no provider if a member were drained, so that the operator can be warned."""

from collections.abc import Iterable

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.extensions.agents.records import AgentRecord


def danger_of_drain(agents: Iterable[AgentRecord], member: str) -> Danger:
    """Describe what draining ``member``, a name or an id, would make unavailable."""
    own: set[str] = set()
    others: set[str] = set()
    for agent in agents:
        functions = {
            f"{agent.namespace}/{name}" for name in (*agent.capabilities, *(task.name for task in agent.tasks))
        }
        if member in (agent.node.name, agent.node.id.short, str(agent.node.id)):
            own |= functions
        elif agent.state == "active" and not agent.stale:
            others |= functions
    lost = ", ".join(sorted(name.removeprefix("default/") for name in own - others))
    losses = [f"no other member offers these functions, so their calls fail and their tasks wait: {lost}"]
    return Danger("member.drained", {"name": member}, losses if lost else [])
