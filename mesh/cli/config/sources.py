"""Reads keys and values from a TOML file, the environment and ``--set``, without knowing what they mean."""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gossamer.mesh.base.setting_names import VARIABLE_PREFIX
from gossamer.mesh.control.errors import Misused

FILE_BYTES_MAX = 1 << 20  # all keys together take about 10 KB

# What Kubernetes and Docker set for a service or link that is named gossamer, or gossamer-something.
_LINK_VARIABLE = re.compile(r"_SERVICE_(HOST|PORT)|_PORT_\d+_(TCP|UDP|SCTP)|_ENV_")
_LINK_VALUE = re.compile(r"\w*_PORT=(tcp|udp|sctp)://|\w*_NAME=/")
# Variables that gossamer sets for its child processes, or reads for a URL, a benchmark or its tests.
_OTHER_VARIABLE = re.compile(r"AGENT|CREW|LOCK|TOKEN|TRACES|PATIENCE|\w+_PASSWORD(_\d+)?")


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """One key as it was written. ``place`` names it in errors. ``folder`` is that of its file, if it is from one."""

    key: str
    value: Any
    place: str
    folder: Path | None = None
    is_variable: bool = False


def from_file(path: Path) -> list[ConfigEntry]:
    """The keys of a file, with dots after their tables. Raises ``Misused``."""
    import tomllib

    from gossamer.mesh.cli.input.text_files import text_of

    try:
        with path.open("rb") as file:
            content = file.read(FILE_BYTES_MAX + 1)
    except OSError as failed:
        raise Misused(f"{path}: {failed.strerror}", "give --config or GOSSAMER_CONFIG a TOML file") from None
    if len(content) > FILE_BYTES_MAX:
        raise Misused(f"{path} has more than {FILE_BYTES_MAX >> 20} MiB", "check that it is the right file")
    try:
        pairs = list(_flatten(tomllib.loads(text_of(content, str(path)))))
    except (ValueError, RecursionError) as wrong:
        remedy = (
            "write TOML, with each key once and text in quotes, single ones if it has a backslash: data = 'DIR'. "
            "Beside a table of its name, an option goes into that table: archive.url, audit.enabled, web.listen"
        )
        raise Misused(f"{path}: {wrong}", remedy) from None
    return [ConfigEntry(key, value, f"{path}: {key}", path.absolute().parent) for key, value in pairs]


def _flatten(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _flatten(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def from_environment(environment: Mapping[str, str]) -> Iterator[ConfigEntry]:
    """The variables that may be meant as configuration. An empty one counts as not set."""
    for variable, value in sorted(environment.items()):
        key = variable.removeprefix(VARIABLE_PREFIX)
        is_link = _LINK_VARIABLE.search(variable) or _LINK_VALUE.match(f"{variable}={value}")
        if value and key != variable and not is_link and not _OTHER_VARIABLE.fullmatch(key):
            yield ConfigEntry(key, value, variable, is_variable=True)


def from_assignments(assignments: Iterable[str]) -> Iterator[ConfigEntry]:
    """The values of ``--set``. Raises ``Misused``."""
    for assignment in assignments:
        key, equals, value = (part.strip() for part in assignment.partition("="))
        if not equals:
            raise Misused("--set needs KEY=VALUE", "for example: --set state.blob_bytes_max=20GiB")
        yield ConfigEntry(key, value, f"--set {key}")
