"""The options of ``gossamer up``, and the name and data directory that follow from them.

Pairing, ``--check`` and the start itself must all arrive at the same directory.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.cli.config.settings import DEFAULTS, Settings
from mesh.cli.process.plugin import Plugin
from mesh.cli.process.remembered import (
    Remembered,
    find_paired,
    first_host_name,
    recall,
)
from mesh.control import data_directories
from mesh.core.config import DEFAULT, NodeConfig, Profile

if TYPE_CHECKING:
    from mesh import Agent


@dataclass(frozen=True, slots=True, kw_only=True)
class UpOptions:
    """The options of ``gossamer up``."""

    name: str | None
    mesh: str
    secret_file: Path | None
    open: bool
    listen: str | None
    join: tuple[str, ...]
    discovery: bool
    data: Path | None
    json: bool
    chaos: bool
    advertise: str | None = None
    grace_s: float = DEFAULT.grace_s
    is_grace_given: bool = False
    agents: tuple[Agent, ...] = ()
    beside: str | None = None  # the node that this one serves: it is named after it, not after the host
    name_prefix: str = ""  # of its name in the mesh, and not of its data directory
    is_named_by_key: bool = False  # an unnamed replica of an invitation
    invite: str | None = field(default=None, repr=False)
    pair_code: str | None = field(default=None, repr=False)
    remembers: bool = False  # its directory keeps how it was started: only for ``up`` and ``run``
    is_mesh_given: bool = True  # else a paired node is in the mesh that it was paired with
    machine: str | None = None  # this and the next are None unless they are given
    keeper: bool | None = None
    profile: Profile = "default"
    alone: bool = True
    settings: Settings = field(default_factory=lambda: DEFAULTS)
    plugins: tuple[Plugin, ...] = ()
    node_arguments: Mapping[str, Any] = field(default_factory=dict)  # further ones of ``Node``, from the plugins

    @property
    def node_config(self) -> NodeConfig:
        """The node's settings, with those that are also options."""
        config: NodeConfig = replace(self.settings["node"], grace_s=self.grace_s)
        return config

    @property
    def is_named_by_host(self) -> bool:
        """Whether its name and its data directory follow the host's name."""
        return not (self.name or self.data or self.beside)

    @property
    def recalls(self) -> bool:
        """Whether no option decides who is admitted, so that the data directory does."""
        return self.remembers and self.secret_file is None and self.invite is None and not self.open

    def with_plugins(self, kinds: Iterable[type[Plugin]], given: Mapping[str, Any]) -> UpOptions:
        """These options with a plugin of each kind, which reads its part of ``given``. Raises ``Misused``."""
        options = replace(self, plugins=tuple(kind() for kind in kinds))
        for plugin in options.plugins:
            options = plugin.configure(options, given)
        return options

    def with_arguments(self, **arguments: Any) -> UpOptions:
        """These options with further arguments of ``Node``."""
        return replace(self, node_arguments={**self.node_arguments, **arguments})


def with_pairing(options: UpOptions) -> UpOptions:
    """``options`` with the mesh, name and directory of the paired node that they mean, if any. Raises ``Misused``."""
    if not options.recalls:
        return options
    data = find_paired(options.data, options.mesh if options.is_mesh_given else None, options.name)
    if data is None:
        return options
    paired = recall(data)
    return replace(options, mesh=paired.mesh, name=options.name or paired.name, data=data)


def with_role(options: UpOptions, data: Path) -> UpOptions:
    """``options`` with the machine and the keeper flag that apply. A plain start continues with the last ones."""
    last = recall(data) if options.recalls else Remembered()
    keeper = last.keeper if options.keeper is None else options.keeper
    return replace(options, machine=options.machine or last.machine, keeper=keeper)


def candidates(options: UpOptions) -> Iterator[tuple[str, Path]]:
    """Yield the names and data directories to try.

    That is the named one, or else the name of the host (or of the node ``beside``), then with -2, -3 and so on.
    """
    if options.name is not None or options.data is not None:
        name = options.name or next(data_directories.names_after(socket.gethostname()))
        yield name, options.data or data_directories.data_directory(options.mesh, name)
        return
    for name in data_directories.names_after(options.beside or first_host_name(options.mesh)):
        yield name, data_directories.data_directory(options.mesh, name)
