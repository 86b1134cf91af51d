"""``gossamer up --check``: checks a configuration and prints it, without starting or writing anything."""

import json
from collections.abc import Iterator, Mapping
from operator import attrgetter
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.urls.url import HIDDEN, hide_passwords
from gossamer.mesh.cli.config.command import current_configuration
from gossamer.mesh.cli.config.configuration import Configuration
from gossamer.mesh.cli.config.keys import SAME_AS_OPTION, plain
from gossamer.mesh.cli.config.settings import setting_keys
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.process.up import (
    build_node,
    read_remembered_secret,
    read_secret,
    secret_file_of,
    with_invitation,
)
from gossamer.mesh.cli.process.up_options import UpOptions, candidates, with_pairing, with_role
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.core.config import with_profile
from gossamer.mesh.trust.invite import PREFIX


def check(options: UpOptions) -> None:
    """Print the effective options and settings. Raises ``ControlError`` for those that a start would refuse."""
    if options.pair_code is not None:
        raise Misused("--check and --pair cannot be combined", "check the other options without --pair")
    secret = read_secret(options.secret_file)
    options = with_pairing(with_invitation(options))
    name, data = next(candidates(options))
    try:
        build_node(options, secret or read_remembered_secret(options, data), name, data)
    except AdapterError as wrong:
        raise Misused(wrong.reason, wrong.remedy) from None
    except (ValueError, MeshError) as wrong:
        raise Misused(str(wrong), "see gossamer up --help") from None
    for plugin in options.plugins:
        plugin.check(options, name, data)

    configuration = current_configuration()
    assert configuration is not None
    given = click.get_current_context().params
    values = {key: given[str(option.name)] for key, option in configuration.options.items()}
    values |= {"name": None if options.is_named_by_key else name, "mesh": options.mesh, "data": data}
    values["secret_file"] = secret_file_of(options, data)
    role = with_role(options, data)
    values |= {"machine": role.machine, "no_keeper": not role.keeper}
    values |= _settings(options)
    shown = {key: _without_secrets(value) for key, value in values.items()}
    Output(json=options.json).value(shown, "\n".join(_as_toml(shown, configuration)))


def _settings(options: UpOptions) -> Iterator[tuple[str, Any]]:
    """The key and value of each setting that is not also an option."""
    node = with_profile(options.node_config, options.profile)
    for key, _ in setting_keys():
        if plain(key) in SAME_AS_OPTION:
            continue
        group, _, rest = key.partition(".")
        if group in options.settings:
            yield key, attrgetter(rest)(options.settings[group])
        else:
            yield key, attrgetter(key)(node)


def _without_secrets(value: Any) -> Any:
    if isinstance(value, tuple):
        return [_without_secrets(item) for item in value]
    if isinstance(value, Path):
        return str(value.absolute())
    if isinstance(value, str):
        return HIDDEN if PREFIX in value.lower() else hide_passwords(value)
    return value


def _as_toml(values: Mapping[str, Any], configuration: Configuration) -> Iterator[str]:
    """One line for each key that has a value. A comment names the source of those that are not defaults."""
    for key, value in values.items():
        if value is None:
            continue
        # TOML has no key that is both a value and a table, as the option archive and the settings archive.* would be.
        written = plain(key) if key.partition(".")[0] in values else key
        line = f"{written} = {json.dumps(value, ensure_ascii=False)}"
        source = _source(key, configuration)
        yield f"{line}  # {source}" if source else line


def _source(key: str, configuration: Configuration) -> str:
    if key in configuration.flags:
        return "command line"
    entry = configuration.entries.get(key)
    return "" if entry is None else entry.place
