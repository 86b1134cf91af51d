"""Implements ``paired=True`` and ``--paired``, by which further nodes join the mesh of this machine's main node."""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.machine.data_directories import PAIRED_MEMBERS, data_directories, used_directories
from gossamer.mesh.control.machine.machine_node import machine_node
from gossamer.mesh.control.machine.remembered import recall, recall_secret_file
from gossamer.mesh.control.machine.secret_watch import SecretSource, mesh_id_from
from gossamer.mesh.core import stored_members
from gossamer.mesh.core.stopped_node import stored_mesh, stored_name
from gossamer.transport.address import ALL_INTERFACES, DEFAULT_PORT, join_address, read_address, split_address

ANSWER_S = 5.0  # for a busy node; its directory has the addresses of the other members
ADDRESSES_MAX = 32  # one member that answers introduces the others
BASE_NAME_BYTES_MAX = 48  # leaves room for a suffix
ANY_HOST = (ALL_INTERFACES, "0.0.0.0", "::")


@dataclass(frozen=True, slots=True, kw_only=True)
class PairedMesh:
    """The settings that a paired member takes from this machine's main node, whose directory is ``data``."""

    data: Path
    mesh: str
    secret_file: Path
    addresses: tuple[str, ...]
    listen: str | None
    discovery: bool
    machine: str | None
    consensus: str | None

    @property
    def members_folder(self) -> Path:
        """The folder for the directories of these members. No local node and no other pairing looks there."""
        return self.data / PAIRED_MEMBERS

    @property
    def secret_source(self) -> SecretSource:
        return SecretSource(self.data, self.secret_file, is_paired=True)

    def member_name(self, suffix: str) -> str:
        """A name that shows the machine, and that messages to the machine's node do not match."""
        base = name_of(self.data).encode()[:BASE_NAME_BYTES_MAX].decode(errors="ignore")
        return f"{base.replace('.', '-')}-{suffix}"

    def check_directory(self, data: Path) -> None:
        """Raise ``Misused`` if a member with this directory would bring unrelated data into the mesh."""
        if data.resolve() == self.data.resolve():
            raise Misused(f"{data} is the directory of this machine's node", "give a paired member its own directory")
        is_related = (
            data.parent == self.members_folder
            or stored_members.mesh_id(data) == stored_members.mesh_id(self.data)
            or stored_members.known_keys(data) & stored_members.known_keys(self.data)
        )
        if not is_related and stored_members.has_data(data):
            raise Misused(
                f"{data} has the data of a node outside this machine's mesh",
                f"use a new directory. To merge that data into the mesh, give it the secret file {self.secret_file}",
            )


def name_of(data: Path) -> str:
    """The name of the node with this directory at its last start."""
    return stored_name(data) or recall(data).name or unquote(data.name)


def mesh_of(data: Path) -> str:
    return stored_mesh(data) or recall(data).mesh or "default"


def find_machine_node() -> Path | None:
    """The machine's node, or else the first node here that has met other members, if all such share one mesh.

    On the machine that showed the code, a stored state folder may have no other trace of the pairing.
    """
    if (recorded := machine_node()) is not None:
        return recorded
    members = [
        data
        for data in used_directories()
        if (recall_secret_file(data) or stored_members.is_invited(data)) and stored_members.known_keys(data)
    ]
    return _first_of_one_mesh(members)


def node_to_join() -> Path | None:
    """The machine's node. Before any pairing, that is this user's node with a secret, if all such share one."""
    return find_machine_node() or _first_of_one_mesh(_nodes_with_secret())


def _first_of_one_mesh(nodes: list[Path]) -> Path | None:
    return nodes[0] if len({*map(stored_members.mesh_id, nodes)}) == 1 else None


def _nodes_with_secret() -> list[Path]:
    """Those in the state folder, and running ones elsewhere. A pairing with ``--data`` is meant to stay apart."""
    elsewhere = [data for data in data_directories() if not recall(data).is_paired]
    nodes = dict.fromkeys(data.resolve() for data in (*used_directories(), *elsewhere))
    return [data for data in nodes if recall_secret_file(data) and recall(data).member_of is None]


def paired_mesh(mesh: str | None = None) -> PairedMesh:
    """Return the mesh that this machine is paired with, which must be ``mesh`` if that is given. Raises ``Misused``."""
    data = node_to_join()
    if data is None and (nodes := _nodes_with_secret()):
        raise Misused(
            f"this machine is not paired, and its nodes are in different meshes: {', '.join(map(name_of, nodes))}",
            "give the secret file of the one to join",
        )
    if data is None:
        raise Misused(
            "this machine is not paired",
            "as this user and without --data, run `gossamer up --secret-file FILE` to begin a mesh, "
            "or `gossamer up --pair CODE` to join one",
        )
    if stored_members.is_invited(data):
        raise Misused(
            "this machine's mesh is invitation-only, so each member needs its own invitation",
            "use Client() in a program, or start the member with --invite",
        )
    if mesh not in (None, mesh_of(data)):
        raise Misused(f"this machine is paired with the mesh {mesh_of(data)!r}, not {mesh!r}", "omit the mesh name")
    secret_file = recall_secret_file(data)
    if secret_file is None or not secret_file.is_file():
        raise Misused(
            f"the secret file of this machine's node cannot be found: {secret_file or 'its last start had none'}",
            f"start the node in {data} once with --secret-file, or pair it again",
        )
    if len({stored_members.mesh_id(data), mesh_id_from(secret_file, mesh_of(data))} - {None}) > 1:
        raise Misused(
            f"{secret_file} does not hold the secret that this machine's node has",
            f"start the node in {data} with the right --secret-file. To change its secret, add --merge",
        )
    last = recall(data)
    running = _ask_node(data)
    addresses = running.get("addresses") or [*stored_members.known_addresses(data), *_own_address(last.listen)]
    return PairedMesh(
        data=data,
        mesh=mesh_of(data),
        secret_file=secret_file,
        addresses=tuple(dict.fromkeys(addresses))[:ADDRESSES_MAX],
        listen=_same_interface(last.listen),
        discovery=running.get("discovery", last.discovery),
        machine=last.machine,
        consensus=running.get("consensus"),
    )


def _ask_node(data: Path) -> dict[str, Any]:
    with suppress(ControlError), Client(data) as client:
        return dict(client.ask("invite", wait=ANSWER_S))
    return {}


def _own_address(listen: str | None) -> list[str]:
    """Where the machine's node will listen when it starts, if that is known."""
    host, port = split_address(read_address(listen or f"*:{DEFAULT_PORT}"))
    return [join_address("127.0.0.1" if host in ANY_HOST else host, port)] if port else []


def _same_interface(listen: str | None) -> str | None:
    """Choose a listen address that exposes a member on no more interfaces than this machine's main node."""
    if listen is None:
        return None
    host, _ = split_address(read_address(listen))
    return None if host in ANY_HOST else join_address(host, 0)
