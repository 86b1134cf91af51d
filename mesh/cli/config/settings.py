"""Builds the settings of a node and its extensions from configuration keys, which mirror their dataclass fields."""

from collections.abc import Iterator, Mapping
from dataclasses import fields, is_dataclass, replace
from typing import Any, TypeAlias

from gossamer.crdt.typed.hints import field_types
from gossamer.mesh.base.extensions import entry_points, load
from gossamer.mesh.cli.config.sources import ConfigEntry
from gossamer.mesh.cli.config.values import setting_value
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.core.config import NodeConfig

Settings: TypeAlias = Mapping[str, Any]
"""A dataclass of settings for "node", and for each extension that has one. Keys begin with that name, except "node"."""

DEFAULTS: Settings = {
    "node": NodeConfig(tune_interpreter=True),
    **{extension: load(extension, target) for extension, target in entry_points("settings").items()},
}


def setting_keys() -> Iterator[tuple[str, type]]:
    """The key of each setting, with the class that declares it."""
    for name, group in DEFAULTS.items():
        yield from _keys(group, _prefix_of(name))


def _keys(group: Any, prefix: str) -> Iterator[tuple[str, type]]:
    for field in fields(group):
        if is_dataclass(inner := getattr(group, field.name)):
            yield from _keys(inner, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name, type(group)


def settings_from(entries: Mapping[str, ConfigEntry]) -> Settings:
    """The defaults, with the values of ``entries``. Raises ``Misused``."""
    return {name: _changed(group, _prefix_of(name), entries) for name, group in DEFAULTS.items()}


def _changed(group: Any, prefix: str, entries: Mapping[str, ConfigEntry]) -> Any:
    """Return a group of settings with all changes applied at once, since its fields are validated together."""
    values = {}
    places = []
    for field in fields(group):
        key = prefix + field.name
        default = getattr(group, field.name)
        if is_dataclass(default):
            values[field.name] = _changed(default, f"{key}.", entries)
        elif key in entries:
            values[field.name] = setting_value(key, default, field_types(type(group))[field.name], entries[key])
            places.append(entries[key].place)
    try:
        return replace(group, **values)
    except ValueError as wrong:
        rule = str(wrong).partition(f", got {type(group).__name__}(")[0]
        raise Misused(f"{', '.join(places) or prefix}: {rule}", "change it, or leave it out for its default") from None


def _prefix_of(key: str) -> str:
    return "" if key == "node" else f"{key}."
