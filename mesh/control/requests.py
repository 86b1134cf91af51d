"""Finds the control requests that a node answers, and decodes them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cache, reduce
from importlib import import_module
from operator import or_
from typing import Any, Literal, get_args, get_origin

import msgspec

from mesh.core.control_request import ControlRequest

CORE = (
    "mesh.control.node_requests",
    "mesh.control.state_requests",
    "mesh.control.message_requests",
    "mesh.control.trust_requests",
)

_WRONG_CHOICE = re.compile(r"Invalid enum value (.*) - at `\$\.(\w+)`")


def requests_in(modules: Iterable[str]) -> dict[str, type[ControlRequest]]:
    """The requests that these modules define, by name."""
    return {
        str(each.__struct_config__.tag): each
        for module in modules
        for each in vars(import_module(module)).values()
        if isinstance(each, type) and issubclass(each, ControlRequest) and each.__module__ == module
        if each.__struct_config__.tag != each.__name__
    }


def decode(raw: bytes, modules: tuple[str, ...]) -> ControlRequest:
    """The request in ``raw``, of the core or of ``modules``. Raises ``msgspec.MsgspecError`` if it is invalid."""
    try:
        return _decoder(modules).decode(raw)
    except msgspec.ValidationError as wrong:
        if found := _WRONG_CHOICE.fullmatch(str(wrong)):
            request = requests_in((*CORE, *modules))[msgspec.msgpack.decode(raw, type=_Named).do]
            types = [each.type for each in msgspec.structs.fields(request) if each.encode_name == found[2]]
            if choices := ", ".join(_choices(types)):
                raise msgspec.ValidationError(f"{found[2]} is one of {choices}, not {found[1]:.80}") from None
        raise


def caller_in(raw: bytes) -> str:
    """For whom the page sends this request to the control socket, or ""."""
    return msgspec.msgpack.decode(raw, type=_Named).acting_for


class _Named(msgspec.Struct):
    do: str
    acting_for: str = ""


def _choices(types: Iterable[Any]) -> Iterator[str]:
    for each in types:
        yield from map(str, get_args(each)) if get_origin(each) is Literal else _choices(get_args(each))


@cache
def _decoder(modules: tuple[str, ...]) -> msgspec.msgpack.Decoder[ControlRequest]:
    return msgspec.msgpack.Decoder(reduce(or_, requests_in((*CORE, *modules)).values()))
