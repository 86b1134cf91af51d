"""Finds the agents in the Python file or module that ``gossamer run`` starts."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.lazy_imports import is_lazy, resolve_global
from gossamer.mesh.cli.input.modules import load_module
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.agents.cli.crew_settings import AGENT_VARIABLE, AgentSettings

if TYPE_CHECKING:
    from gossamer.mesh.agent_types import Agent


def agents_in(target: Path, folder: Path | None = None) -> tuple[Agent, ...]:
    """Run a file or module as ``load_module`` does, and return the agents that it has, in order."""
    from gossamer.mesh.agent_types import Agent

    remedy = "give a Python file (shop/worker.py) or a module (shop.worker) that defines an Agent"
    module = load_module(target, remedy, folder)
    _resolve_imported_names(target, vars(module))
    found = tuple(dict.fromkeys(each for each in vars(module).values() if isinstance(each, Agent)))
    if not found:
        raise ControlError(f"{target} defines no agent", 'define one at module level: agent = Agent("name")')
    if (settings := os.environ.get(AGENT_VARIABLE)) is not None:
        _configure(target, found, AgentSettings.decode(settings))
    return found


def _resolve_imported_names(target: Path, names: dict[str, Any]) -> None:
    """Resolve each ``lazy from … import``, since it may be an agent. A ``lazy import torch`` stays lazy."""
    # A placeholder shows what it stands for only in its text: <lazy_import 'workers.agent'>.
    for name in [name for name, value in names.items() if is_lazy(value) and "." in repr(value)]:
        try:
            resolve_global(names, name)
        except ImportError as error:
            complain(f"{target} cannot import {name}: {error}", "if that is an agent, it does not run")


def _configure(target: Path, agents: tuple[Agent, ...], settings: AgentSettings) -> None:
    """Apply the name, namespace, callers and configuration from the crew's file to the file's agent."""
    if len(agents) > 1:
        raise ControlError(
            f"{target} defines {len(agents)} agents", "in a crew, each agent must have a file of its own"
        )
    agent = agents[0]
    agent.name, agent.namespace, agent.config = settings.name, settings.namespace, settings.config
    agent.callers = None if settings.callers is None else tuple(settings.callers)
