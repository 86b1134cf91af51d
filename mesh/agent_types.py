"""Exports ``Agent``. The stub ``agent_types.pyi`` adds the type of ``agent.node``, which avoids an import cycle."""

from gossamer.mesh.extensions.agents.agent import Agent

__all__ = ["Agent"]
