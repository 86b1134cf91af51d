"""Errors of a node, as a command shows them."""

from __future__ import annotations

import re
from pathlib import Path

import click

from gossamer import NoProvider, mesh
from gossamer.mesh.cli.commands.root import gossamer
from gossamer.mesh.control.errors import COMMANDS, Refused

CONTEXT = click.Context(gossamer)
ONLY_IN_PROGRAMS = {"`node.stop()`", "`node.store()`"}


def test_a_command_names_commands_where_a_program_would_be_told_of_calls() -> None:
    refused = Refused("NoProvider", str(NoProvider("translate", "default")))
    assert "`gossamer agents` lists" in refused.text and "node." not in refused.text


def test_each_call_that_an_error_names_has_its_command() -> None:
    named = set[str]()
    for path in Path(mesh.__file__).parent.rglob("errors.py"):
        named |= set(re.findall(r"`node\.[a-z_]+\(\)`", path.read_text(encoding="utf-8")))
    assert named - ONLY_IN_PROGRAMS == set(COMMANDS)
    assert {command.strip("`").split()[1] for command in COMMANDS.values()} <= set(gossamer.list_commands(CONTEXT))
