"""Warns when ``gossamer up`` starts with options that are valid, but probably not what the user intended."""

import shlex
from pathlib import Path

from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.process.up_options import UpOptions
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.control.machine.data_directories import data_directories, used_directories
from gossamer.mesh.control.machine.machine_node import machine_node
from gossamer.mesh.control.machine.paired_mesh import find_machine_node, mesh_of, name_of
from gossamer.mesh.control.machine.remembered import recall, recall_secret_file
from gossamer.mesh.core.stored_members import is_invited, mesh_id

# No advice here redirects into a file that may exist: that could destroy the only copy of a secret.
LOOPBACK_ONLY = "only programs on this machine can reach this node"
REACH_OTHERS = (
    "to join a mesh, start it with --pair CODE or --secret-file FILE. For a new mesh, `gossamer secret` prints a secret"
)


def warn_of_staying_local(options: UpOptions, mesh: str) -> None:
    """Warn that a node without a secret or an invitation is reachable only from this machine."""
    if (paired := find_machine_node()) is not None:
        how = "--invite" if is_invited(paired) else "--paired"
        remedy = f"to join the mesh of this machine's node {name_of(paired)}, start it with {how}"
        if not is_running(paired):
            remedy += f". To start that node: {_start_command(paired)}"
        complain(LOOPBACK_ONLY, remedy)
    elif options.listen is None:
        complain(LOOPBACK_ONLY, _how_to_reach_others(mesh))


def _how_to_reach_others(mesh: str) -> str:
    for directory in used_directories(mesh):
        if secret_file := recall_secret_file(directory):
            return f"to join the mesh of {directory.name}, start it with --secret-file {secret_file}"
    return REACH_OTHERS


def warn_of_dropped_options(options: UpOptions, data: Path) -> None:
    """Warn about options of an earlier start that are missing now. Call this before ``data`` records the new start."""
    last = recall(data)
    if last.listen is not None and options.listen is None:
        complain(
            f"the last start of this node had --listen {last.listen}, but this one does not",
            "give it again if members or a firewall rely on that address",
        )
    if options.uses_saved_credentials and not (options.is_mesh_given or options.data or last.secret_file):
        _warn_of_dropped_mesh(options, data, is_first_start=last.start is None)


def _warn_of_dropped_mesh(options: UpOptions, data: Path, *, is_first_start: bool) -> None:
    for other in used_directories():
        is_meant = options.name is None or other.name == data.name
        is_worth_naming = recall_secret_file(other) is not None or (is_first_start and other.name == data.name)
        if other.parent != data.parent and is_meant and is_worth_naming and not is_running(other):
            complain(
                f"this node is in the mesh {options.mesh}, but an earlier start had --mesh {mesh_of(other)}",
                f"to continue that node: {_start_command(other)}",
            )
            return


def warn_of_other_pairing(data: Path) -> None:
    """Warn if a start without options has selected a paired node other than this machine's main node."""
    latest = machine_node()
    if latest is not None and recall(data).is_paired and mesh_id(data) != mesh_id(latest):
        complain(
            f"{name_of(data)} is from an earlier pairing, with another mesh or an old secret",
            "to join the latest one, add --paired"
            if is_running(latest)
            else f"to continue the latest one: {_start_command(latest)}",
        )


def warn_of_old_secret(data: Path) -> None:
    """After pairing, warn about other nodes that were given the old secret. Paired members stop by themselves."""
    for other in data_directories():
        has_secret = recall_secret_file(other) is not None and recall(other).member_of is None
        if has_secret and mesh_of(other) == mesh_of(data) and mesh_id(other) != mesh_id(data) and is_running(other):
            complain(
                f"{name_of(other)} still runs on this machine, and keeps the old secret",
                f"if the new one replaces it, stop that node: gossamer leave --data {shlex.quote(str(other))}",
            )


def _start_command(data: Path) -> str:
    return shlex.join(["gossamer", "up", name_of(data), "--mesh", mesh_of(data)])
