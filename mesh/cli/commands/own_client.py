"""A ``Client`` for commands that use the mesh as a program does, and its errors as those of a command."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from click.core import ParameterSource

from mesh.base.errors import MeshError
from mesh.cli.input.options import client_invite
from mesh.cli.output.printer import complain
from mesh.client import Client
from mesh.control.client.errors import MeshUnreachable
from mesh.control.connection import connect
from mesh.control.errors import Misused, NoNode, Refused, Unanswered


@contextmanager
def own_client(data: Path | None, mesh: str | None) -> Iterator[Client]:
    """A client of the member of ``--join``, or of a node on this machine. The block raises ``ControlError``."""
    ctx = click.get_current_context()
    try:
        if not (join := ctx.meta.get("gossamer.join")):
            with connect(data, mesh, is_any=True, warn=complain) as node:
                client = Client(data=node.data)
        elif ctx.get_parameter_source("data") is ParameterSource.COMMANDLINE:
            raise click.UsageError("--join and --data cannot be combined")
        else:
            invite = found.text if (found := client_invite()) else None
            client = Client(join, mesh=mesh, secret_file=ctx.meta["gossamer.secret_file"], invite=invite)
    except (ValueError, OSError, ImportError) as wrong:
        raise Misused(getattr(wrong, "strerror", None) or str(wrong)) from None
    try:
        yield client
    except MeshUnreachable as failed:
        if failed.may_take_effect:
            raise Unanswered(failed.why, "the command may have taken effect") from None
        why = failed.why.replace('join="HOST:PORT"', "--join HOST:PORT").replace("data=", "--data ")
        raise NoNode(why, "check --join, --mesh, and --secret-file or --invite" if join else "") from None
    except ValueError as wrong:
        raise Misused(str(wrong)) from None
    except MeshError as failed:
        raise Refused(type(failed).__name__, str(failed)) from None
