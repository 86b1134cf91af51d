"""The options of ``gossamer up``, and the name and data directory that follow from them.

Pairing, ``--check`` and the start itself must all arrive at the same directory.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

from gossamer.mesh.cli.config.settings import DEFAULTS, Settings
from gossamer.mesh.cli.process.plugin import Plugin
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.control.machine.machine_node import machine_node, paired_directories
from gossamer.mesh.control.machine.paired_mesh import PairedMesh, mesh_of, name_of, node_to_join, paired_mesh
from gossamer.mesh.control.machine.remembered import Remembered, first_host_name, recall
from gossamer.mesh.control.machine.secret_watch import SecretSource
from gossamer.mesh.core.config import DEFAULT, NodeConfig, Profile
from gossamer.mesh.core.stored_members import known_keys, mesh_id

if TYPE_CHECKING:
    from gossamer.mesh.agent_types import Agent


@dataclass(frozen=True, slots=True, kw_only=True)
class UpOptions:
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
    agents: tuple[Agent, ...] = ()
    beside: str | None = None  # the node that this one serves: it is named after it, not after the host
    name_prefix: str = ""  # applies to its name in the mesh, not to its data directory
    is_named_by_key: bool = False  # an unnamed replica of an invitation
    invite: str | None = field(default=None, repr=False)
    pair_code: str | None = field(default=None, repr=False)
    merge: bool = False
    paired: PairedMesh | None = None  # set by ``as_paired_member``
    secret_source: SecretSource | None = None  # set if the secret is that of another node of this machine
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
        """Whether the node's name and data directory are derived from the host name."""
        return not (self.name or self.data or self.beside)

    @property
    def uses_saved_credentials(self) -> bool:
        """Whether no option sets the credentials, so that those saved in the data directory apply."""
        return self.remembers and self.secret_file is None and self.invite is None and not self.open

    def with_plugins(self, kinds: Iterable[type[Plugin]], given: Mapping[str, Any]) -> UpOptions:
        """These options with a plugin of each kind, which reads its part of ``given``. Raises ``Misused``."""
        options = replace(self, plugins=tuple(kind() for kind in kinds))
        for plugin in options.plugins:
            options = plugin.configure(options, given)
        return options

    def with_arguments(self, **arguments: Any) -> UpOptions:
        return replace(self, node_arguments={**self.node_arguments, **arguments})


def other_secret(data: Path, *, has_used_code: bool = False) -> ControlError:
    """Return the error for a start that would change the secret of ``data``, without ``--merge``."""
    step = "get a new code, and add --merge" if has_used_code else "add --merge once"
    return ControlError(
        f"data directory {data} belongs to a mesh with another secret; nothing was changed",
        "to start empty, give a new NAME or another --data. "
        f"To change its secret, and share all its data with the nodes that have the new one, {step}",
    )


def as_paired_member(options: UpOptions) -> UpOptions:
    """``options`` for a further member in the mesh of the machine's node. Raises ``Misused``."""
    paired = paired_mesh(options.mesh if options.is_mesh_given else None)
    if options.data is not None:
        paired.check_directory(options.data)
    if paired.consensus and not options.node_arguments.get("consensus"):
        options = options.with_arguments(consensus=paired.consensus)
    return replace(
        options,
        paired=paired,
        mesh=paired.mesh,
        secret_file=paired.secret_file,
        secret_source=paired.secret_source,
        join=(*options.join, *paired.addresses),
        listen=options.listen or paired.listen,
        discovery=options.discovery and paired.discovery,
        machine=options.machine or paired.machine,
        beside=paired.member_name("paired"),
        keeper=False,
        merge=True,  # its directory is of the mesh of the machine's node, and follows a change of that node's secret
        alone=False,
    )


def in_machine_mesh(options: UpOptions) -> UpOptions:
    """``options`` for the machine's node if that is stopped, and otherwise as with ``--paired``. Raises ``Misused``.

    They stay as they are on a machine that is not paired, and if they choose a secret, a directory or another mesh.
    """
    if not options.uses_saved_credentials or options.pair_code is not None or options.data is not None:
        return options
    data = node_to_join()
    if data is None or (options.is_mesh_given and options.mesh != mesh_of(data)):
        return options
    if is_running(data) or options.name not in (None, name_of(data)):
        return as_paired_member(options)
    return replace(options, name=name_of(data), mesh=mesh_of(data), data=data)


def _find_paired(data: Path | None, mesh: str | None, name: str | None) -> Path | None:
    """The directory of a stopped node that was paired, and that fits what is given."""
    directories = paired_directories(mesh) if data is None else [data]
    if len(directories) > 1:
        # The record comes before the times of files, since a clock may have been unset.
        latest = machine_node()
        directories.sort(key=lambda directory: directory != latest)
    found: dict[str, list[Path]] = {}  # by the name of the mesh, the latest first
    for directory in directories:
        remembered = recall(directory)
        is_meant = mesh in (None, remembered.mesh) and (data is not None or name in (None, remembered.name))
        if remembered.is_paired and is_meant and not is_running(directory):
            found.setdefault(remembered.mesh, []).append(directory)
    if not found:
        return None
    last, *earlier = found.get("default") or next(iter(found.values()))
    # The first by name, so that pairing a further node does not change what an existing command starts.
    return min([last, *(directory for directory in earlier if not _has_old_secret(directory, last))])


def _has_old_secret(data: Path, latest: Path) -> bool:
    """Whether ``latest`` has another secret for the same members. That is assumed if either knows none."""
    if mesh_id(data) == mesh_id(latest):
        return False
    before = known_keys(data)
    now = known_keys(latest)
    return not (before and now and before.isdisjoint(now))


def with_pairing(options: UpOptions) -> UpOptions:
    """``options`` with the mesh, name and directory of the paired node that they mean, if any."""
    if not options.uses_saved_credentials:
        return options
    data = _find_paired(options.data, options.mesh if options.is_mesh_given else None, options.name)
    if data is None:
        return options
    paired = recall(data)
    return replace(options, mesh=paired.mesh, name=options.name or paired.name, data=data)


def with_role(options: UpOptions, data: Path) -> UpOptions:
    """``options`` with the machine and the keeper flag that apply. A plain start continues with the last ones."""
    last = recall(data) if options.uses_saved_credentials else Remembered()
    keeper = last.keeper if options.keeper is None else options.keeper
    return replace(options, machine=options.machine or last.machine, keeper=keeper)


def candidates(options: UpOptions) -> Iterator[tuple[str, Path]]:
    """Yield the names and data directories to try.

    That is the named one, or else the name of the host (or of the node ``beside``), then with -2, -3 and so on.
    """
    if options.paired is not None:
        names = [options.name] if options.name else data_directories.names_after(str(options.beside))
        for name in islice(names, 1 if options.data else None):
            yield name, options.data or options.paired.members_folder / data_directories.folder_name(name)
        return
    if options.name is not None or options.data is not None:
        name = options.name or next(data_directories.names_after(socket.gethostname()))
        yield name, options.data or data_directories.data_directory(options.mesh, name)
        return
    for name in data_directories.names_after(options.beside or first_host_name(options.mesh)):
        yield name, data_directories.data_directory(options.mesh, name)
