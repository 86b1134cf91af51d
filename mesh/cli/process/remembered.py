"""What a data directory remembers for the next ``gossamer up`` or ``run``. No backup contains these files."""

from __future__ import annotations

import json
import os
import socket
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import msgspec

from mesh.base.machines import machine_from
from mesh.cli.output.printer import complain
from mesh.control.connection import is_running
from mesh.control.data_directories import used_directories
from mesh.control.errors import Misused
from mesh.transport.system.files import remove, replace, sync_folder
from mesh.transport.system.machine_ids import machine_ids
from mesh.transport.system.private_files import create_private

FILE = "up.json"
PAIRED_SECRET = "paired.secret"  # an ordinary secret file, so that other programs of the machine can name it


class Remembered(msgspec.Struct, frozen=True, omit_defaults=True):
    """``mesh`` and ``name`` are set if the directory was paired."""

    secret_file: str | None = None  # absolute, or relative to the directory
    mesh: str = ""
    name: str = ""
    is_paired: bool = False
    machine: str | None = None
    keeper: bool = True
    named_after: str | None = None  # ``this_machine``, if the directory has got its name from that host


def recall(data: Path) -> Remembered:
    """What ``data`` remembers. That is nothing if it does not exist."""
    try:
        # Not msgspec's decoder: a path may have bytes that are not UTF-8.
        return msgspec.convert(json.loads((data / FILE).read_bytes()), Remembered)
    except OSError:
        return Remembered()  # the node reports a directory that it cannot read
    except (ValueError, msgspec.ValidationError):
        complain(f"{data / FILE} is damaged, and is ignored", "start the node once with its former options")
        return Remembered()


def recall_secret_file(data: Path) -> Path | None:
    """The secret file of the last start, which may no longer exist."""
    stored = recall(data).secret_file
    return None if stored is None else data / stored


def find_paired(data: Path | None, mesh: str | None, name: str | None) -> Path | None:
    """The directory of a stopped node that was paired, and that fits what is given. Raises ``Misused``."""
    found: dict[str, Path] = {}  # the first of each mesh
    for directory in used_directories(mesh) if data is None else [data]:
        remembered = recall(directory)
        is_meant = mesh in (None, remembered.mesh) and (data is not None or name in (None, remembered.name))
        if remembered.is_paired and is_meant and not is_running(directory):
            found.setdefault(remembered.mesh, directory)
    if len(found) > 1 and "default" not in found:
        raise Misused(f"this machine was paired with several meshes: {', '.join(found)}", "choose one with --mesh")
    return found.get("default") or next(iter(found.values()), None)


def this_machine() -> str:
    """A hash of this machine's ids, or "" if it has none."""
    return machine_from(machine_ids(), FILE.encode())


def first_host_name(mesh: str) -> str:
    """The name that this host had when a node of ``mesh`` was first named after it. macOS changes it with the network.

    A directory of another machine does not count: a clone that gets a new host name has to become a new member.
    """
    machine = this_machine()
    for directory in used_directories(mesh):
        if recall(directory).named_after == machine:
            return unquote(directory.name)
    return socket.gethostname()


def remember(data: Path, **changes: Any) -> None:
    """Change these fields of ``Remembered``. Raises ``OSError``."""
    before = recall(data)
    after = msgspec.structs.replace(before, **changes)
    if after != before:
        _write_private(data / FILE, json.dumps(msgspec.to_builtins(after)))


def remember_pairing(data: Path, mesh: str, name: str, secret: str | None) -> None:
    """``secret`` is None in a mesh with invitations. Raises ``OSError``."""
    if secret is not None:
        _write_private(data / PAIRED_SECRET, secret)
    remember(data, is_paired=True, mesh=mesh, name=name, secret_file=None if secret is None else PAIRED_SECRET)


def _write_private(path: Path, text: str) -> None:
    """Replace the file by one that only its owner can read. After a crash it is the old or the new one."""
    draft = path.with_name(f".{path.name}.new")
    remove(draft)
    try:
        with create_private(draft) as file:
            file.write(f"{text}\n".encode())
            file.flush()
            os.fsync(file.fileno())
        replace(draft, path)
    finally:
        remove(draft)
    sync_folder(path.parent)
