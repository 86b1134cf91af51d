"""Options that several commands share."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click

from mesh.cli.group import Command

F = TypeVar("F", bound=Callable[..., Any])

GRACE_S = 10.0  # as ``NodeConfig.grace_s``, which help must not import
GRACE_VARIABLE = "GOSSAMER_GRACE"

command = partial(click.command, cls=Command)


class PathName(click.Path):
    """A path in which ``~`` is expanded. No shell does that in ``--data=~/node``, or in an environment variable."""

    def __init__(self, **named: Any) -> None:
        super().__init__(path_type=Path, **named)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if value == "":  # a variable of the shell that is not set; it would be the current folder
            self.fail("it is empty", param, ctx)
        return super().convert(os.path.expanduser(value), param, ctx)  # noqa: PTH111 - stays as it is without a home


class Seconds(click.FloatRange):
    """A time from 0 to one day."""

    name = "seconds"

    def __init__(self) -> None:
        super().__init__(min=0, max=86_400)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        seconds = super().convert(value, param, ctx)
        if math.isnan(seconds):
            self.fail(f"{value!r} is not a number", param, ctx)
        return seconds


def node_options(function: F) -> F:
    """Add the options that select a running node and the output format."""
    function = click.option("--json", "as_json", is_flag=True, help="Print JSON.")(function)
    function = click.option("--mesh", default=None, help="Only a node of this mesh.")(function)
    return click.option(
        "--data",
        type=PathName(),
        metavar="NODE",
        default=None,
        envvar="GOSSAMER_DATA",
        help="Name or data directory of the node, if several run here.",
    )(function)


def space_option(function: F) -> F:
    """Add the option that selects a space."""
    return click.option("--space", default="main", show_default=True, help="Space that contains the key.")(function)


def write_options(function: F) -> F:
    """Add the options of a write: the node, the space, and the confirmation to wait for."""
    function = click.option(
        "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=10.0, show_default=True,
        help="Seconds to wait for --confirm.",
    )(function)  # fmt: skip
    function = click.option(
        "--confirm", type=click.Choice(("one", "quorum", "all")), default=None,
        help="Wait until other members have it on disk, too.",
    )(function)  # fmt: skip
    return space_option(node_options(function))


def client_of(data: Path | None, mesh: str | None) -> Any:
    from mesh.control.connection import connect

    return connect(data, mesh)


def complete_key(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    """Return keys of the running node for shell completion, or none if no node runs."""
    from mesh.control.errors import ControlError

    try:
        with client_of(ctx.params.get("data"), ctx.params.get("mesh")) as client:
            keys = client.ask("keys", wait=2.0, prefix=incomplete, space=ctx.params.get("space") or "main")
    except ControlError:
        return []
    return [key for key in keys if key.isprintable()]
