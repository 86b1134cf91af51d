"""Saves a node's start options in its data directory, for the next ``gossamer up`` or ``run``. Backups omit them."""

import json
import os
import socket
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import msgspec

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.machines import machine_from
from gossamer.mesh.control.machine.data_directories import used_directories
from gossamer.transport.system.files import write_atomically
from gossamer.transport.system.machine_ids import machine_ids
from gossamer.transport.system.private_files import create_private

FILE = "up.json"
PAIRED_SECRET = "paired.secret"  # an ordinary secret file, so that other programs of the machine can name it

log = escaping_logger("gossamer.node")


class Start(msgspec.Struct, frozen=True):
    """How ``up`` or ``run`` has started a node, for ``gossamer service install``."""

    name: str
    folder: str
    options: dict[str, list[str]]  # the flags of ``up`` by key, without passwords
    has_agents: bool = False


class Remembered(msgspec.Struct, frozen=True, omit_defaults=True):
    """The saved start options of a data directory. ``mesh`` and ``name`` are set if it was paired."""

    secret_file: str | None = None  # absolute, or relative to the directory
    mesh: str = ""
    name: str = ""
    is_paired: bool = False
    machine: str | None = None
    keeper: bool = True
    named_after: str | None = None  # ``this_machine``, if the directory has got its name from that host
    listen: str | None = None  # this and the next are for paired members; a plain start does not repeat them
    discovery: bool = True
    member_of: str | None = None  # with ``--paired``: the directory of the machine's node
    start: Start | None = None


def recall(data: Path) -> Remembered:
    """Read the options saved in ``data``. They are empty if the directory does not exist."""
    try:
        # Not msgspec's decoder: a path may have bytes that are not UTF-8.
        return msgspec.convert(json.loads((data / FILE).read_bytes()), Remembered)
    except OSError:
        return Remembered()  # the node reports a directory that it cannot read
    except ValueError, msgspec.ValidationError:
        log.warning("%s is damaged, and is ignored; start the node once with its former options", data / FILE)
        return Remembered()


def recall_secret_file(data: Path) -> Path | None:
    """The secret file of the last start, which may no longer exist."""
    stored = recall(data).secret_file
    return None if stored is None else data / stored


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
        write_private(data / FILE, json.dumps(msgspec.to_builtins(after)))


def remember_pairing(data: Path, mesh: str, name: str, secret: str | None) -> None:
    """Save the result of a pairing. ``secret`` is None in a mesh with invitations. Raises ``OSError``."""
    if secret is not None:
        write_private(data / PAIRED_SECRET, secret)
    remember(data, is_paired=True, mesh=mesh, name=name, secret_file=None if secret is None else PAIRED_SECRET)


def write_private(path: Path, text: str) -> None:
    """Replace the file by one that only its owner can read. After a crash it is the old or the new one."""
    draft = path.with_name(f".{path.name}.{os.getpid()}.new")
    write_atomically(path, f"{text}\n".encode(), draft=draft, create=create_private)
