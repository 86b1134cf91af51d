"""Lets the simulator list the agents of a node, and detach them from it."""

from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.node import Node


def parts_of(node: Node) -> list[str]:
    return [f"agent {agent.name}" for agent in AgentsExtension.of(node).added]


def detach(node: Node) -> None:
    extension = AgentsExtension.of(node)
    for agent in extension.added:
        agent.added_to.discard(extension)
