"""``Agent`` for programs. ``agent_types.pyi`` adds the type of ``agent.node``, which its own module cannot name."""

from mesh.extensions.agents.agent import Agent

__all__ = ["Agent"]
