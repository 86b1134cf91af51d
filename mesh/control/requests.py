"""Finds the control requests that a node answers, and decodes them."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, reduce
from importlib import import_module
from operator import or_

import msgspec

from mesh.core.control_request import ControlRequest

CORE = ("mesh.control.node_requests", "mesh.control.state_requests", "mesh.control.message_requests")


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
    return _decoder(modules).decode(raw)


@cache
def _decoder(modules: tuple[str, ...]) -> msgspec.msgpack.Decoder[ControlRequest]:
    return msgspec.msgpack.Decoder(reduce(or_, requests_in((*CORE, *modules)).values()))
