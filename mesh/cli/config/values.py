"""Converts TOML values and strings to the type of an option or a setting. All functions raise ``Misused``."""

import os
import re
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, get_args
from urllib.parse import quote, unquote

import click

from gossamer.mesh.base.urls.url import FILE_OPTIONS
from gossamer.mesh.cli.config.sources import ConfigEntry
from gossamer.mesh.cli.input.options import Seconds
from gossamer.mesh.cli.input.times import duration_s
from gossamer.mesh.control.errors import Misused

NUMBER_MAX = 1 << 62

_SIZE = re.compile(r"([0-9.]+) *(?:([kmgt])(i?))?b?", re.IGNORECASE)
_VARIABLE_PART = re.compile(r"(?:^|/)\$\{?([A-Za-z_]\w*)")
_DRIVER_FILES = ("sslrootcert", "sslcert", "sslkey", "passfile", "tlsCAFile", "tlsCertificateKeyFile", "ssl_ca_certs")
_SQLITE_FILE = re.compile(r"^(sqlite[\w+]*:///)([^?]+)", re.IGNORECASE)
_OPTION_FILE = re.compile(rf"([?&](?:{'|'.join((*FILE_OPTIONS, *_DRIVER_FILES))})=)([^&]+)", re.IGNORECASE)


def option_value(option: click.Parameter, entry: ConfigEntry) -> Any:
    """The value that the command gets for ``option``."""
    if isinstance(option, click.Option) and option.is_flag:
        return truth_of(entry)
    if option.multiple:
        return tuple(_single_value(option, item) for item in _items_of(entry))
    return _single_value(option, entry)


def _single_value(option: click.Parameter, entry: ConfigEntry) -> Any:
    value = entry.value
    if option.name == "archive" and isinstance(value, bool):  # as in ``Node(archive=False)``
        return None if value else "off"
    if isinstance(option.type, Seconds):
        value = _number_of(entry, "s")
    elif type(value) not in (str, int):
        raise Misused(f"{entry.place} must be a single string", "write it in quotes")
    text = str(value)
    if re.search(r"[\0-\x1f]", text) and isinstance(option.type, click.Path):
        raise Misused(f"{entry.place} has a control character", "write a path with backslashes in 'single quotes'")
    if option.metavar == "HOST:PORT" and ":" not in text:
        raise Misused(f"{entry.place} is not a valid address", "write HOST:PORT, such as 127.0.0.1:8088")
    if entry.folder is not None:
        path = entry.folder / os.path.expanduser(text)  # noqa: PTH111 - stays as it is without a home
        is_invite_file = option.name == "invite" and os.path.exists(path)  # noqa: PTH110 - any text, any length
        if is_invite_file:
            text = str(path)
        elif isinstance(option.type, click.Path):
            # A folder that is really called $HOME may hold a node's data.
            is_literal = "$" not in text or os.path.exists(path)  # noqa: PTH110 - also without permission
            text = str(path if is_literal else entry.folder / _with_variables(text, entry))
        elif "URL" in (option.metavar or ""):
            text = _with_full_paths(text, entry.folder)
    try:
        return option.type.convert(text, option, None)
    except click.BadParameter as wrong:
        raise Misused(f"{entry.place}: {wrong.message}", f"use a value that {option.opts[0]} accepts") from None


def _with_variables(path: str, entry: ConfigEntry) -> str:
    """``path`` with the values of the variables that it names as $NAME or ${NAME}."""
    expanded = os.path.expanduser(os.path.expandvars(path))  # noqa: PTH111 - stays as it is without a home
    if unset := _VARIABLE_PART.search(expanded):
        raise Misused(f"{entry.place} names the variable {unset[1]}, which is not set", "set it, or write the path out")
    return expanded


def _with_full_paths(url: str, folder: Path) -> str:
    """Resolve the file paths in a URL, which are relative to the configuration file too."""

    def complete(found: re.Match[str]) -> str:
        path = unquote(found[2])
        if path.startswith("~") or path == ":memory:" or found[0].endswith("sslrootcert=system"):
            return found[0]
        return found[1] + quote((folder / path).as_posix(), safe="/:")

    return _OPTION_FILE.sub(complete, _SQLITE_FILE.sub(complete, url))


def setting_value(key: str, default: Any, annotation: Any, entry: ConfigEntry) -> Any:
    """The value for a field of a class of settings. Its unit is a word of its name."""
    kind, *_ = get_args(annotation) or [annotation]  # of ``int | None``, the first
    if kind is bool:
        return truth_of(entry)
    if annotation is str:
        if not isinstance(entry.value, str):
            raise Misused(f"{entry.place} must be a single string", "write it in quotes")
        return entry.value
    words = key.rpartition(".")[2].split("_")
    unit = next((word for word in words if word in ("bytes", "per", "s", "ms")), "")
    if isinstance(default, tuple):
        numbers = tuple(float(_number_of(item, unit)) for item in _items_of(entry))
        if len(numbers) != len(default):
            raise Misused(f"{entry.place} needs {len(default)} numbers", f"the default is {list(default)}")
        return numbers
    number = _number_of(entry, unit)
    if kind is not int:
        return float(number)
    if number != int(number):
        raise Misused(f"{entry.place} cannot be {entry.value!r}", "give a whole number")
    return int(number)


def truth_of(entry: ConfigEntry) -> bool:
    """Parse a boolean: true, false, yes, no, on, off, 1 or 0."""
    try:
        return bool(click.BOOL.convert(str(entry.value), None, None))
    except click.BadParameter:
        raise Misused(f"{entry.place} cannot be {entry.value!r:.80}", "give true or false") from None


def _items_of(entry: ConfigEntry) -> list[ConfigEntry]:
    """Split a list. Outside a file, spaces or commas separate the items. A URL keeps the commas between its hosts."""
    items = entry.value
    if entry.folder is None:
        if items.startswith("[") and items.endswith("]") and not re.fullmatch(r"\[[0-9a-f]*:[0-9a-f:.]+\]", items):
            items = re.sub("[\"'],?", " ", items[1:-1])  # a list as in the file
        items = [item for word in items.split() for item in ([word] if "://" in word else word.split(",")) if item]
    return [replace(entry, value=item) for item in (items if isinstance(items, list) else [items])]


def _number_of(entry: ConfigEntry, unit: str) -> float:
    with suppress(ValueError, OverflowError):
        number = _read_number(str(entry.value).strip(), unit)
        if 0 <= number <= NUMBER_MAX:
            return number
    wanted = {
        "bytes": "a number of bytes, or a size such as '512MiB' or '20GB'",
        "s": "a number of seconds, or a time such as '90s' or '7d'",
        "ms": "a number of milliseconds, or a time such as '250ms' or '2s'",
    }
    raise Misused(f"{entry.place} cannot be {entry.value!r:.80}", f"give {wanted.get(unit, 'a number from 0 up')}")


def _read_number(text: str, unit: str) -> float:
    if unit == "bytes" and (size := _SIZE.fullmatch(text)):
        digits, prefix, is_binary = size.groups()
        factor: int = (1024 if is_binary else 1000) ** ("kmgt".index(prefix.lower()) + 1 if prefix else 0)
        return round(float(digits) * factor)
    if unit in ("s", "ms"):
        seconds = float(text.removesuffix("ms")) / 1000 if text.endswith("ms") else duration_s(text)
        if seconds is not None:
            return seconds if unit == "s" else round(seconds * 1000, 6)
    return float(text)
