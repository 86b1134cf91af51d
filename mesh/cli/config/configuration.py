"""Merges the sources of a member's configuration: flags, then ``--set``, then the environment, then the file."""

import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

import click
from click.core import ParameterSource

from gossamer.mesh.base.setting_names import variable_of
from gossamer.mesh.cli.config.keys import Keys, is_opposite
from gossamer.mesh.cli.config.sources import ConfigEntry, from_assignments, from_environment, from_file
from gossamer.mesh.cli.config.values import option_value, truth_of
from gossamer.mesh.cli.input.options import ServerOption
from gossamer.mesh.control.errors import Misused

# A flag also wins over the keys that it cannot be combined with.
EXCLUDED = {"open": ("secret_file", "invite"), "secret_file": ("open",), "invite": ("open",)}


class Configuration:
    """The merged configuration of one command, whose ``options`` are given by key. ``other_keys`` belong to other
    commands, which may share the file and the environment. Raises ``Misused``."""

    def __init__(
        self,
        file: Path | None,
        assignments: Iterable[str],
        options: Mapping[str, click.Parameter],
        other_keys: Iterable[str],
    ) -> None:
        self.file = file and file.absolute()
        self.options = options
        self.warnings: list[tuple[str, str]] = []  # each with its remedy
        self.flags: set[str] = set()  # the keys that the command line has decided
        self._assignments = tuple(assignments)
        self._keys = Keys(options)
        self._other_keys = Keys(other_keys)
        variables = self._known(from_environment(os.environ))
        self._overrides = dict([*variables, *self._known(from_assignments(self._assignments))])
        self.entries = self.read()

    def read(self) -> dict[str, ConfigEntry]:
        """Read all sources again, and return the winning entry for each key. Raises ``Misused``."""
        entries: dict[str, ConfigEntry] = {}
        for key, entry in self._known(from_file(self.file) if self.file else ()):
            if key in entries:
                raise Misused(f"{entry.place} sets the same key as {entries[key].key}", "remove one of them")
            entries[key] = entry
        return entries | self._overrides

    def as_arguments(self) -> list[str]:
        """Return the arguments that give a child process the same configuration."""
        file = [f"--config={self.file}"] if self.file else []
        return [*file, *(f"--set={assignment}" for assignment in self._assignments)]

    def apply(self, ctx: click.Context) -> None:
        """Give the options that no flag has set their values, and add ``settings`` if any is set."""
        for key, option in self.options.items():
            if ctx.get_parameter_source(str(option.name)) is ParameterSource.COMMANDLINE:
                self.flags |= {key, *EXCLUDED.get(key, ())}
        given = {key: entry for key, entry in self.entries.items() if key not in self.flags}
        for key, option in self.options.items():
            if key in given and not self._is_unused(option, given[key]):
                self._set_option(ctx, option, given[key])
        if settings := {key: entry for key, entry in given.items() if key not in self.options and entry.value != ""}:
            from gossamer.mesh.cli.config.settings import settings_from

            ctx.params["settings"] = settings_from(settings)

    def _set_option(self, ctx: click.Context, option: click.Parameter, entry: ConfigEntry) -> None:
        name = str(option.name)
        is_read_by_click = ctx.get_parameter_source(name) is ParameterSource.ENVIRONMENT
        if entry.value == "":
            if is_read_by_click:
                ctx.params[name] = () if option.multiple else option.to_info_dict()["default"]
        elif not (entry.is_variable and is_read_by_click):
            ctx.params[name] = option_value(option, entry)
            source = ParameterSource.ENVIRONMENT if entry.is_variable else ParameterSource.DEFAULT_MAP
            ctx.set_parameter_source(name, source)

    def _is_unused(self, option: click.Parameter, entry: ConfigEntry) -> bool:
        """Whether the option is for a disabled server. That is not an error: GOSSAMER_HOST may be the app's own."""
        if not isinstance(option, ServerOption) or self.flags.intersection(option.servers):
            return False
        addresses = [self.entries[server].value for server in option.servers if server in self.entries]
        if not addresses:
            self.warnings.append((f"{entry.place} is ignored", f"it needs --{' or --'.join(option.servers)}"))
        return all(address == "" for address in addresses)

    def _known(self, entries: Iterable[ConfigEntry]) -> Iterator[tuple[str, ConfigEntry]]:
        for entry in entries:
            if entry.is_variable and entry.key == "CONFIG":
                continue
            if key := self._keys.find(entry):
                if self._is_stray(key, entry):
                    continue
                is_negated = is_opposite(entry) and entry.value != ""
                yield key, replace(entry, value=not truth_of(entry)) if is_negated else entry
            elif self._other_keys.find(entry) is None:
                self._report_unknown(entry)
            elif entry.folder is not None:
                self.warnings.append((f"{entry.place} is ignored", "this command has no such option"))

    def _is_stray(self, key: str, entry: ConfigEntry) -> bool:
        """Whether the entry is a one-word variable with an invalid value, such as a script's own GOSSAMER_WEB=yes."""
        option = self.options.get(key)
        if not entry.is_variable or "_" in entry.key or (option is not None and option.envvar == entry.place):
            return False
        try:
            if option is None:
                from gossamer.mesh.cli.config.settings import settings_from

                settings_from({key: entry})
            else:
                option_value(option, entry)
        except Misused as wrong:
            self.warnings.append((f"{entry.place} is ignored", wrong.remedy))
            return True
        return False

    def _report_unknown(self, entry: ConfigEntry) -> None:
        """Report an unknown key without its value, which may be secret. A variable may be the app's, so only warn."""
        meant = self._keys.meant_by(entry.key)
        if entry.is_variable:
            if meant:
                self.warnings.append(
                    (f"{entry.place} is ignored", f"did you mean {' or '.join(map(variable_of, meant))}?")
                )
            return
        remedy = f"did you mean {' or '.join(meant)}?"
        if not meant:
            remedy = "the keys are the options in --help, and the settings in docs/reference/settings.md"
        elif entry.folder is not None and "." in entry.key and "." not in meant[0]:
            remedy += " That belongs above the first [table]"
        raise Misused(f"{entry.place} is not an option or a setting", remedy)
