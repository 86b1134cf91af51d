"""Assigns data directories to the processes of a crew (see ``crew``), also after an agent's ``count`` has changed."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.control.machine.data_directories import SOCKET, folder_name
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.system.files import remove
from gossamer.transport.system.paths import make_link
from gossamer.transport.system.private_files import make_private_folder

HANDED_OVER = "handed-over"  # a file in a data directory: the crew has all its tasks, blobs and shared state


@dataclass(frozen=True, slots=True)
class Plan:
    """What a new ``count`` changes. ``renamed``: old node names by new name. ``leaving``: agents by surplus node."""

    renamed: dict[str, str]
    leaving: dict[str, str]


def plan(nodes: Mapping[str, Sequence[str]], stopped: Collection[str]) -> Plan:
    """Decide about the ``stopped`` data directories, given the names of the ``nodes`` of each agent.

    The only node of an agent is ``worker``, and the first of several is ``worker-1``. They are the same node.
    """
    renamed, leaving = {}, {}
    wanted = {folder_name(name) for names in nodes.values() for name in names}
    spare = sorted(set(stopped) - wanted)
    for agent in sorted(nodes, key=len, reverse=True):  # "gpu-2" is first of all a node of the agent "gpu-2"
        first, own = nodes[agent][0], re.compile(rf"{re.escape(folder_name(agent))}(-[1-9][0-9]{{0,2}})?")
        for found in filter(None, map(own.fullmatch, [*spare])):
            spare.remove(found[0])
            name = agent + (found[1] or "")
            if found[1] in (None, "-1") and folder_name(first) not in stopped and first not in renamed:
                renamed[first] = name
            else:
                leaving[name] = agent
    return Plan(renamed, leaving)


def prepare(folder: Path, nodes: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Give each node its data, and return the agent of each former node that still has to hand over."""
    make_private_folder(folder)
    found = plan(nodes, [key.parent.name for key in folder.glob(f"*/{KEY_FILE}") if not is_running(key.parent)])
    for new, old in found.renamed.items():
        if not is_running(target := folder / folder_name(new)):
            (folder / folder_name(old)).rename(target)
            complain(f"{new} continues with the data of {old}")
    for name in (name for names in nodes.values() for name in names):
        (folder / folder_name(name) / HANDED_OVER).unlink(missing_ok=True)
    leaving = found.leaving.items()
    return {name: agent for name, agent in leaving if not (folder / folder_name(name) / HANDED_OVER).exists()}


@contextmanager
def linked(folder: Path, name: str) -> Iterator[None]:
    """Let commands whose ``--data`` is the crew's ``folder`` reach the node ``name``, unless a node has that folder."""
    link, is_linked = folder / SOCKET, False
    if not (folder / KEY_FILE).exists() and not is_running(folder):
        with suppress(OSError):  # only a convenience: the name of a node works too
            remove(link)
            make_link(link, Path(folder_name(name), SOCKET))
            is_linked = True
    try:
        yield
    finally:
        if is_linked:
            remove(link)
