"""Keeps the name and the mesh of nodes from before 0.4, which ignored GOSSAMER_NAME and GOSSAMER_MESH.

Applying these would restart such a node empty, or in another mesh. So its first start notes them in its data directory.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from mesh.base.errors import MeshError, StorageFault
from mesh.base.setting_names import variable_of
from mesh.cli.config.configuration import Configuration
from mesh.cli.config.sources import from_file
from mesh.cli.output.printer import complain
from mesh.control.connection import running
from mesh.control.data_directories import data_directories, folder_name, names_after, used_directories
from mesh.control.errors import Misused
from mesh.transport.keyfile import KEY_FILE
from mesh.transport.system.files import sync_folder

FIRST_FORMAT = 4  # first data format of the releases that read these variables
DEFAULT_MESH = "default"


def exempt_older_nodes(configuration: Configuration, ctx: click.Context) -> None:
    """Ignore the variables that would give a node from before 0.4 another name or mesh."""
    keys = [key for key in ("name", "mesh") if key in configuration.entries and configuration.entries[key].is_variable]
    if not keys:
        return

    command = str(ctx.command.name)
    former = ctx.params | {key: configuration.without_variable(key) for key in keys if key not in configuration.flags}
    is_beside_node = command in ("gateway", "bridge") and not former.get("join")
    for key in keys:
        if former[key] == configuration.entries[key].value:
            continue
        if key == "mesh" and is_beside_node:
            remedy = "unset it, or give --mesh" if is_mesh_ignored(former["data"]) else ""
        else:
            notes = ", ".join(map(str, notes_at_start(key, command, former)))
            remedy = notes and f"unset it. To apply it instead, delete {notes}"
        if remedy and key not in configuration.flags:
            configuration.warnings.append(
                (f"{variable_of(key)} is ignored, so a node from before 0.4 keeps its {key}", remedy)
            )
            ctx.params[key] = former[key]
            configuration.override(key, former[key])


def mesh_variable(data: Path | None, flag: str | None) -> str | None:
    """The value of GOSSAMER_MESH for a command, unless the node that it may mean ignores that."""
    mesh = os.environ.get(variable_of("mesh"))
    if mesh and flag is None and is_mesh_ignored(data):
        complain("GOSSAMER_MESH is ignored, since a node from before 0.4 has kept its mesh", "unset it, or give --mesh")
        return None
    return mesh


def is_mesh_ignored(data: Path | None) -> bool:
    """Whether GOSSAMER_MESH, which is set, names no mesh here because an older node ignores it."""
    mesh = os.environ[variable_of("mesh")]
    return not running(mesh) and is_ignored_here("mesh", data)


def _note(directory: Path, key: str) -> Path:
    """Return the path of an empty marker file. A name may differ at each start, while another mesh is deliberate."""
    variable = variable_of(key)
    value = f"-{folder_name(os.environ[variable])}" if key == "mesh" else ""
    return directory / f"ignores-{variable}{value}"


def _is_older(directory: Path) -> bool:
    from mesh.core.stopped_node import predates_format

    with suppress(MeshError, StorageFault, OSError):  # the node reports that when it starts
        return (directory / KEY_FILE).exists() and predates_format(directory, FIRST_FORMAT)
    return False


def _existing_notes(directories: Iterable[Path], key: str) -> list[Path]:
    return [*filter(os.path.exists, (_note(directory, key) for directory in directories))]


def is_ignored_here(key: str, data: Path | None) -> bool:
    """Whether a command may mean a node that has ignored the variable of ``key``."""
    announced = data_directories()
    given = [] if data is None else [data]
    return any(map(_is_older, announced)) or bool(_existing_notes([*given, *announced, *used_directories()], key))


def notes_at_start(key: str, command: str, options: Mapping[str, Any]) -> list[Path]:
    """The files that make this start ignore the variable of ``key``. ``options`` are as without both variables."""
    from mesh.core.stopped_node import stored_mesh

    mesh, directories = _former_place(command, options)
    for directory in filter(_is_older, directories):
        # If these options do not fit the directory, the variables have replaced flags.
        if stored_mesh(directory) in (None, mesh):
            _note(directory, key).touch()
            sync_folder(directory)
    return _existing_notes(directories, key)


def _former_place(command: str, options: Mapping[str, Any]) -> tuple[str, list[Path]]:
    """The mesh, and the existing data directories that 0.3 could have taken."""
    name = options["name"]
    data = options["data"]
    mesh = options["mesh"] or DEFAULT_MESH
    is_crew = command == "run" and options["file"].suffix == ".toml"
    if options["invite"] and not is_crew:
        from mesh.cli.input.key_files import read_invite

        invite = read_invite(options["invite"], name)
        mesh = invite.mesh
        name = name or invite.invitation.name
    if data and not is_crew and (command != "bridge" or options["join"]):
        return mesh, [data]
    if is_crew:
        pattern = _numbered(_agents_of(options["file"]))
    elif name:
        pattern = re.escape(folder_name(name))
    elif command == "bridge":
        pattern = ".*-bridge-.{4}"
    else:
        pattern = _numbered([next(names_after(socket.gethostname()))])
    found = sorted(data.glob("*")) if data and is_crew else used_directories(mesh)
    return mesh, [directory for directory in found if re.fullmatch(pattern, directory.name)]


def _numbered(names: Iterable[str]) -> str:
    return "|".join(f"{re.escape(folder_name(name))}(-[0-9]+)?" for name in names)


def _agents_of(crew: Path) -> list[str]:
    with suppress(Misused):  # the crew reports that
        return [found[1] for entry in from_file(crew) if (found := re.fullmatch(r"agents\.(.+)\.file", entry.key))]
    return []
