"""A hook of MkDocs that generates the reference of the commands from their ``--help``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from gossamer.mesh.cli.commands.root import gossamer
from gossamer.mesh.cli.config.command import MemberCommand

PLACEHOLDER = "*`make docs` generates"


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    if page.file.src_uri != "reference/commands.md":
        return markdown
    root = click.Context(gossamer, info_name="gossamer", terminal_width=80, **gossamer.context_settings)
    return markdown[: markdown.index(PLACEHOLDER)] + "\n\n".join(_described(root, level=1))


def _described(context: click.Context, level: int) -> Iterator[str]:
    """The help of a command, and of all commands below it."""
    command = context.command
    if context.parent is not None:
        yield f"{'#' * level} {context.command_path.removeprefix('gossamer ')}"
    yield f"```text\n{command.get_help(context)}\n```"
    if isinstance(command, MemberCommand):
        yield "Each option has [a key and an environment variable](../operations/configuration.md)."
    elif variables := [f"`{each.envvar}` for `{each.opts[0]}`" for each in command.params if each.envvar]:
        yield f"Environment variables: {', '.join(variables)}."
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            child = click.Context(command.get_command(context, name), parent=context, info_name=name)
            yield from _described(child, level + 1)
