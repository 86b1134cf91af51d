"""Converts a node's options back to flags, so that a service can start it in another directory and environment."""

from collections.abc import MutableMapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from gossamer.mesh.base.urls.url import without_passwords
from gossamer.mesh.cli.config.configuration import Configuration

# These choose the node, or are good for one start. An invitation must not be stored.
NOT_REPEATED = frozenset(("name", "mesh", "data", "invite", "restore", "member", "identity"))


def given_options(
    ctx: click.Context, configuration: Configuration, environment: MutableMapping[str, str]
) -> dict[str, list[str]]:
    """The words for each key that a flag, a variable or ``--set`` has given. The file of ``--config`` is only named.

    Passwords in URLs move to ``environment``. Raises ``InvalidUrl``.
    """
    given = {"config": [f"--config={configuration.file}"]} if configuration.file else {}
    overrides = {key: entry for key, entry in configuration.entries.items() if entry.folder is None}
    for key, option in configuration.options.items():
        name = str(option.name)
        source = ctx.get_parameter_source(name)
        if key in NOT_REPEATED:
            continue
        if key in overrides and overrides[key].value == "" and source is not ParameterSource.COMMANDLINE:
            given[key] = [f"--set={key}="]
        elif source is ParameterSource.COMMANDLINE or (key in overrides and source is not ParameterSource.DEFAULT):
            given[key] = _words(key, option, ctx.params[name])
    for key, entry in overrides.items():
        if key not in configuration.options:
            given[key] = [f"--set={key}={entry.value}"]
    return {key: [without_passwords(word, environment) for word in words] for key, words in given.items()}


def _words(key: str, option: click.Parameter, value: Any) -> list[str]:
    if isinstance(value, bool):
        return [option.opts[0] if value else f"--set={key}=false"]
    values = value if isinstance(value, tuple) else [value]
    return [f"{option.opts[0]}={item.absolute() if isinstance(item, Path) else item}" for item in values]
