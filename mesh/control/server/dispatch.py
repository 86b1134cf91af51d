"""Finds the control requests that a node answers, and decodes them."""

from collections.abc import Iterable, Iterator
from functools import cache
from importlib import import_module
from typing import Any, Literal, get_args, get_origin

import msgspec

from gossamer.mesh.base.version import own_version
from gossamer.mesh.control.session import unpack
from gossamer.mesh.core.control_request import ControlRequest, NoSuchRequest

CORE = (
    "gossamer.mesh.control.requests.node_requests",
    "gossamer.mesh.control.requests.mesh_requests",
    "gossamer.mesh.control.server.attach",
    "gossamer.mesh.control.server.process",
    "gossamer.mesh.control.requests.state_requests",
    "gossamer.mesh.control.requests.table_requests",
    "gossamer.mesh.control.requests.table_read_requests",
    "gossamer.mesh.control.requests.turn_requests",
    "gossamer.mesh.control.requests.unique_requests",
    "gossamer.mesh.control.requests.sql_requests",
    "gossamer.mesh.control.requests.declared_requests",
    "gossamer.mesh.control.requests.sync_requests",
    "gossamer.mesh.control.requests.export_requests",
    "gossamer.mesh.control.requests.table_file_requests",
    "gossamer.mesh.control.requests.message_requests",
    "gossamer.mesh.control.requests.trust_requests",
    "gossamer.mesh.control.requests.pairing_requests",
    "gossamer.mesh.control.requests.check_requests",
    "gossamer.mesh.control.requests.preview",
)


class Head(msgspec.Struct):
    """The fields of every request. ``acting_for`` is the user on whose behalf the dashboard sends it."""

    do: str
    acting_for: str = ""

    @staticmethod
    def of(raw: bytes) -> Head:
        """Decode the common fields of a request. Raises ``ValueError``."""
        return decode_as(raw, Head)


@cache
def requests_in(modules: tuple[str, ...]) -> dict[str, type[ControlRequest]]:
    """The requests that these modules define, by name."""
    return {
        str(each.__struct_config__.tag): each
        for module in modules
        for each in vars(import_module(module)).values()
        if isinstance(each, type) and issubclass(each, ControlRequest) and each.__module__ == module
        if each.__struct_config__.tag != each.__name__
    }


def decode(raw: bytes, modules: tuple[str, ...]) -> ControlRequest:
    """The request in ``raw``, of the core or of ``modules``. Raises ``NoSuchRequest``, and ``ValueError``."""
    tag = Head.of(raw).do
    # One module at a time: importing all would delay the first request by a fifth of a second.
    kind = next(filter(None, (requests_in((module,)).get(tag) for module in (*CORE, *modules))), None)
    if kind is None:
        raise NoSuchRequest(f"the running node (gossamer {own_version()}) does not know the request {tag!r:.80}")
    try:
        return decode_as(raw, kind)
    except ValueError:
        given = unpack(raw)
        _check_release(given)
        _check_choices(kind, given)  # msgspec's error does not list them
        raise


def decode_as[S: msgspec.Struct](raw: bytes, kind: type[S]) -> S:
    """Decode a request whose class is known. Raises ``ValueError``."""
    try:
        return msgspec.msgpack.decode(raw, type=kind)
    except (msgspec.MsgspecError, RecursionError, ValueError) as wrong:
        raise ValueError(f"the request is not valid: {wrong}") from None


def _check_release(given: dict[str, Any]) -> None:
    """Refuse an outdated client with advice. A client names no release, but its requests to a table show its age."""
    match given:
        case {"table": {"outline": _} as target} if "opened_strict" not in target:
            raise ValueError("this client is too old, so nothing was done: upgrade it to 0.9 or later") from None


def _check_choices(kind: type[ControlRequest], given: dict[str, Any]) -> None:
    for field in msgspec.structs.fields(kind):
        choices = [*_choices([field.type])]
        value = given.get(field.name)
        if choices and value not in (None, *choices):
            wrong = f"{field.name} must be one of {', '.join(choices)}, not {value!r:.80}"
            raise ValueError(f"the request is not valid: {wrong}")


def _choices(types: Iterable[Any]) -> Iterator[str]:
    for each in types:
        yield from map(str, get_args(each)) if get_origin(each) is Literal else _choices(get_args(each))
