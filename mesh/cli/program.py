"""Loads the Python file that ``gossamer run`` starts."""

from __future__ import annotations

import importlib.util
import json
import os
import sys
from pathlib import Path
from typing import Any

from mesh import Agent
from mesh.cli.crew import ENVIRONMENT
from mesh.control.errors import ControlError


def agents_in(path: Path) -> tuple[Agent, ...]:
    """Run the file, and return the agents that it defines, in order.

    Modules in its folder can be imported. Unlike for a script, standard and installed modules come first, so the file
    may be called ``queue.py`` or ``openai.py``. Raises ``ControlError``. An exception in the file itself propagates
    with its traceback.
    """
    name = f"agent_{path.stem}"
    spec = importlib.util.spec_from_file_location(name, path) if path.suffix == ".py" else None
    if spec is None or spec.loader is None:
        raise ControlError(f"{path} is not a Python file", "use a file that ends in .py")
    if not path.exists():
        raise ControlError(f"there is no file {path}", "give the path of a Python file that defines an Agent")
    sys.path.append(str(path.resolve().parent))
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    found = tuple(dict.fromkeys(each for each in vars(module).values() if isinstance(each, Agent)))
    if not found:
        raise ControlError(f"{path} defines no agent", 'write in it: agent = Agent("name")')
    if (settings := os.environ.get(ENVIRONMENT)) is not None:
        _configure(path, found, json.loads(settings))
    return found


def _configure(path: Path, agents: tuple[Agent, ...], settings: dict[str, Any]) -> None:
    """Apply the name, namespace, callers and configuration from the crew's file to the file's agent."""
    if len(agents) > 1:
        raise ControlError(f"{path} defines {len(agents)} agents", "in a crew, each agent has a file of its own")
    agent = agents[0]
    agent.name, agent.namespace, agent.config = settings["name"], settings["namespace"], settings["config"]
    agent.callers = None if settings["callers"] is None else tuple(settings["callers"])
