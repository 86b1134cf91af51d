"""``gossamer check`` and ``gossamer compact``. Slow imports are deferred, so that help answers at once."""

from pathlib import Path

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.control.errors import ControlError, NoNode


@command()
@click.option("--accept", is_flag=True, help="Accept the loss of unrepairable data, and stop reporting it.")
@node_options
def check(accept: bool, data: Path | None, mesh: str | None, as_json: bool) -> int:
    """Verify the data of a running or stopped node, and repair it.

    A running node fetches what is damaged from other members. A stopped one does that at its next start, and also
    builds its indexes again then. It needs --data. Like a start, it upgrades a directory of an earlier release, which
    that release may then refuse: back it up first.

    Exit 0 if nothing is lost, 1 if damage remains. The JSON has the keys intact and lost.
    """
    from gossamer.mesh.control.machine.data_directories import stopped_directory

    try:
        client = client_of(data, mesh)
    except NoNode as absent:
        if data is None:
            raise NoNode(absent.text, f"{absent.remedy}; --data also checks a stopped node") from None
        lost = _check_stopped(stopped_directory(data, mesh, absent), accept)
    else:
        with client:
            lost = list(client.stream("check", accept=accept))
    out = Output(json=as_json)
    if as_json:
        out.value({"intact": not lost, "lost": lost})
    for found in lost:
        out.note(f"BAD   {escape(found['text'])}", hang=6)
        out.note(f"      -> {escape(found['remedy'])}", hang=9)
    if not lost:
        out.note("ok    no damage remains")
    return 1 if lost else 0


def _check_stopped(directory: Path, accept: bool) -> list[dict[str, str]]:
    from gossamer.mesh.base.errors import MeshError
    from gossamer.mesh.core.directory_copy import is_data_directory
    from gossamer.mesh.core.stopped_check import check_directory
    from gossamer.transport.base import StorageInUse
    from gossamer.transport.system.owners import other_owner

    if not is_data_directory(directory):
        raise NoNode(f"{directory} is not a data directory", "give --data the folder that has state.db")
    if (owner := other_owner(directory / "state.db")) is not None:
        text = f"{directory} belongs to the user {owner.user}, whose node could not use files that root has repaired"
        raise ControlError(text, f"run this as that user: sudo -u '#{owner.user}' gossamer check ...")
    try:
        return [found._asdict() for found in check_directory(directory, accepts=accept)]
    except StorageInUse:
        raise ControlError(
            f"the node of {directory} is running without a control socket, as a Node inside a program does",
            "stop it first, or start it with extensions=[ControlSocket]",
        ) from None
    except MeshError as failed:
        raise ControlError(str(failed)) from None


@command()
@click.option("--all", "is_all", is_flag=True, help="Also compact all other members. With invitations, needs admin.")
@node_options
def compact(is_all: bool, data: Path | None, mesh: str | None, as_json: bool) -> int:
    """Erase deleted records from the files of a running node.

    It compacts the logs, builds the indexes again, and rewrites the database, which needs twice its size in free
    space. No document changes. Ids, keys of nested containers, concurrent edits, blobs and earlier backups
    can remain. Records in the trash of a table remain too, so call its `empty_trash` first.

    Exit 0 if all is erased, 1 if not, as when --all finds a member that is offline or refused as too old. The
    JSON has the keys compacted and problems.
    """
    with client_of(data, mesh) as client:
        (result,) = client.stream("compact", is_all=is_all)
    out = Output(json=as_json)
    if as_json:
        out.value(result)
    for member in result["compacted"]:
        out.note(f"ok    compacted {escape(member)}")
    for problem in result["problems"]:
        out.note(f"BAD   {escape(problem['member'])} may still have deleted data: {escape(problem['text'])}", hang=6)
    return 1 if result["problems"] else 0
