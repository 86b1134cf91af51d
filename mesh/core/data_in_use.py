"""Tracks which node of this process uses a data directory, so that ``StorageInUse`` can name the likely cause."""

import os
from pathlib import Path
from typing import Any

# The variable that a reloader sets to "true" in its child process, and the remedy.
_RELOADERS = {
    "WERKZEUG_RUN_MAIN": ("Flask", "`flask run --no-reload` or `app.run(use_reloader=False)`"),
    "RUN_MAIN": ("Django", "`runserver --noreload`"),
}

_nodes: dict[tuple[int, str], Any] = {}


def _key(data: str | os.PathLike[str]) -> tuple[int, str]:
    return os.getpid(), os.path.realpath(Path(data).expanduser())  # a fork does not have the nodes of its parent


def register(data: str, node: object) -> None:
    """Record that ``node`` has locked ``data``."""
    _nodes[_key(data)] = node


def unregister(node: object) -> None:
    """Record that ``node`` is about to unlock its directory."""
    for key, user in _nodes.copy().items():
        if user is node:
            del _nodes[key]


def user_of(data: str | os.PathLike[str]) -> Any:
    """The node of this process that has locked ``data``, or None."""
    return _nodes.get(_key(data))


def is_on_loop_of(data: str | os.PathLike[str]) -> bool:
    """Whether the caller runs on the event loop of the node that has locked ``data``."""
    here = [key for key, node in _nodes.copy().items() if node._is_on_own_loop()]
    return bool(here) and _key(data) in here  # a key costs system calls


def likely_cause(data: str) -> str | None:
    """Return why ``data`` is in use and what to do, or None if this process has no clue."""
    if user_of(data) is not None:
        return (
            "That node runs in this process, as after a notebook cell has run twice: "
            f"`node = Node.running({data!r})` returns it, to use or to stop"
        )
    for variable, (framework, remedy) in _RELOADERS.items():
        if os.environ.get(variable) == "true":
            return (
                f"{framework}'s reloader loads the app in two processes: "
                f"start the node at the first request, or use {remedy}"
            )
    return None
