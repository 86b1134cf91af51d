"""``gossamer blob``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import sys
from contextlib import ExitStack, closing
from pathlib import Path
from typing import TYPE_CHECKING

import click

from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option, is_dry_run
from gossamer.mesh.cli.input.options import PathName, client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output

if TYPE_CHECKING:
    from gossamer.mesh.control.machine.connection import Client

PUT_WAIT_S = 86_400.0  # timeout for a file of any size
DELETE_WAIT_S = 60.0  # a node that has just started waits for the mesh, and a member may be slow
STDIN = Path("-")


@command("blob")
@click.argument("action", type=click.Choice(("put", "get", "delete", "list")))
@click.argument("what", metavar="[FILE|REF]", required=False)
@click.option(
    "--copies",
    type=click.IntRange(1, 16),
    default=2,
    show_default=True,
    help="put: the number of members that store a copy.",
)
@click.option("--keep", type=click.FloatRange(min=1), default=None, help="put: seconds until the blob expires.")
@click.option(
    "-o", "--output", type=PathName(dir_okay=False, readable=False), default=None, help="get: write it to this file."
)
@click.option("--namespace", default="default", help="A private namespace, which has blobs of its own.")
@dry_run_option
@node_options
def blob(
    action: str, what: str | None, copies: int, keep: float | None, output: Path | None, data: Path | None,
    mesh: str | None, namespace: str, as_json: bool,
) -> None:  # fmt: skip
    """Store a file in the mesh, fetch it, or delete it.

    `put FILE` prints the reference that `get REF` takes; FILE may be - for standard input. Data already stored is not
    sent again. Without -o the data goes to standard output. `delete REF` ends that reference, and the data is removed
    with the last one. `list` shows the references on all members that answer, largest first.

    The JSON of put has the keys ref, bytes and copies, that of delete ref and deleted, and that of list ref and bytes.
    """
    if action == "list" and what is not None:
        raise click.UsageError("list takes no further argument")
    if action != "list" and what is None:
        raise click.UsageError("Missing argument 'FILE|REF'.")
    if is_dry_run() and action != "delete":
        raise click.UsageError("--dry-run is only for delete")
    with client_of(data, mesh) as client:
        if what is None:
            _list(client, namespace, Output(json=as_json))
        elif action == "get":
            _get(client, namespace, what, output)
        elif action == "delete":
            _delete(client, namespace, what, Output(json=as_json))
        else:
            _put(client, namespace, Path(what), copies, keep, Output(json=as_json))


def _list(client: Client, namespace: str, out: Output) -> None:
    sizes = dict(client.stream("blob-list", namespace=namespace))
    largest_first = sorted(sizes, key=lambda ref: -sizes[ref])
    out.table([{"ref": ref, "bytes": sizes[ref]} for ref in largest_first], ("ref", "bytes"))


def _put(client: Client, namespace: str, file: Path, copies: int, keep: float | None, out: Output) -> None:
    import shutil
    import tempfile

    from gossamer.transport.system.private_files import create_private

    with ExitStack() as opened:
        if file == STDIN or _is_stream(file):  # the node needs a file, because it reads the data twice
            source = sys.stdin.buffer if file == STDIN else opened.enter_context(file.open("rb"))
            file = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="gossamer-")), "blob")
            with create_private(file) as spool:
                shutil.copyfileobj(source, spool)
        path = str(file.expanduser().absolute())
        stored = client.ask("blob-put", wait=PUT_WAIT_S, path=path, copies=copies, keep=keep, namespace=namespace)
    out.value(stored, stored["ref"])
    if stored["copies"] < copies:
        click.echo(f"on {stored['copies']} of {copies} members: no others with free disk space are reachable", err=True)


def _is_stream(file: Path) -> bool:
    """Whether the file can be read only once, or only by this process, as with the path of a file descriptor."""
    from gossamer.mesh.extensions.blobs.temporary import descriptor_of

    return file.is_fifo() or descriptor_of(file) is not None


def _get(client: Client, namespace: str, ref: str, output: Path | None) -> None:
    parts = client.stream("blob-get", ref=ref, namespace=namespace)
    if output is None:
        for part in parts:
            sys.stdout.buffer.write(part)
        sys.stdout.buffer.flush()
        return
    from gossamer.mesh.extensions.blobs.temporary import OutputFile

    with closing(OutputFile(output)) as file:
        for part in parts:
            file.write(part)
        file.finish()


def _delete(client: Client, namespace: str, ref: str, out: Output) -> None:
    was_there = ask_dangerous(client, "blob-delete", wait=DELETE_WAIT_S, ref=ref, namespace=namespace)
    out.value({"ref": ref, "deleted": was_there}, "deleted" if was_there else "no online member has it")
