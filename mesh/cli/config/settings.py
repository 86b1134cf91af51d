"""The settings of a member's process, whose keys are derived from the fields of their classes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, fields, is_dataclass, replace
from typing import Any

from mesh.cli.config.sources import Entry
from mesh.cli.config.values import setting_value
from mesh.control.errors import Misused
from mesh.core.config import NodeConfig
from mesh.extensions.http.limits import REQUEST_BYTES_MAX, Limits
from mesh.extensions.yjs.limits import RoomLimits


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """Keys begin with the names of these fields, except for those of ``node``."""

    node: NodeConfig
    gateway: Limits
    yjs: RoomLimits


DEFAULTS = Settings(
    node=NodeConfig(tune_interpreter=True), gateway=Limits(body_bytes_max=REQUEST_BYTES_MAX), yjs=RoomLimits()
)


def setting_keys(group: Any = DEFAULTS, prefix: str = "") -> Iterator[tuple[str, type]]:
    """The key of each setting, with the class that declares it."""
    for field in fields(group):
        if is_dataclass(inner := getattr(group, field.name)):
            yield from setting_keys(inner, _prefix_of(prefix + field.name))
        else:
            yield prefix + field.name, type(group)


def settings_from(entries: Mapping[str, Entry]) -> Settings:
    """The defaults, with the values of ``entries``. Raises ``Misused``."""
    settings: Settings = _changed(DEFAULTS, "", entries)
    return settings


def _changed(group: Any, prefix: str, entries: Mapping[str, Entry]) -> Any:
    """All fields of a group change at once, since it checks them against each other."""
    values = {}
    places = []
    for field in fields(group):
        key = prefix + field.name
        default = getattr(group, field.name)
        if is_dataclass(default):
            values[field.name] = _changed(default, _prefix_of(key), entries)
        elif key in entries:
            values[field.name] = setting_value(key, default, str(field.type), entries[key])
            places.append(entries[key].place)
    try:
        return replace(group, **values)
    except ValueError as wrong:
        rule = str(wrong).partition(f", got {type(group).__name__}(")[0]
        raise Misused(f"{', '.join(places) or prefix}: {rule}", "change it, or leave it out for its default") from None


def _prefix_of(key: str) -> str:
    return "" if key == "node" else f"{key}."
