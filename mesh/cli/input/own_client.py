"""Runs commands through a ``Client``, for ``--join``, locks and keys, and converts its errors to ``ControlError``."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import aclosing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import click
from click.core import ParameterSource

from gossamer.mesh.base.error_values import EXPECTED, to_value
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.extensions import entry_points, load
from gossamer.mesh.cli.input.key_files import read_invite
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.client import Client
from gossamer.mesh.control.client.background import Background
from gossamer.mesh.control.client.errors import MeshUnreachable
from gossamer.mesh.control.errors import ConnectionLost, ControlError, Misused, NoNode, Refused, Unanswered
from gossamer.mesh.control.machine import connection
from gossamer.mesh.control.machine.connection import ANSWER_WAIT_S, END, connect
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.session import Lost
from gossamer.mesh.core.control_request import NotSo

CAUSE_S = 2.0  # how long a command that has lost its member tries to learn why
REVOKED = "the member has ended the connection, since this client's invitation was revoked"


def new_client(data: Path | None, mesh: str | None) -> Client:
    """A client of the member of ``--join``, or of a node on this machine. Raises ``ControlError``."""
    ctx = click.get_current_context()
    try:
        if not (join := ctx.meta.get("gossamer.join")):
            return Client(data=connect(data, mesh, is_any=True, warn=complain).data)
        if ctx.get_parameter_source("data") is ParameterSource.COMMANDLINE:
            raise click.UsageError("--join and --data cannot be combined")
        given = ctx.meta["gossamer.invite"]
        invite = None if given is None else read_invite(given).text
        return Client(join, mesh=mesh, secret_file=ctx.meta["gossamer.secret_file"], invite=invite)
    except (ValueError, OSError, ImportError) as wrong:
        raise Misused(getattr(wrong, "strerror", None) or str(wrong)) from None


@contextmanager
def own_client(data: Path | None, mesh: str | None) -> Iterator[Client]:
    """Yield a ``new_client``, and convert its errors in the block to ``ControlError``."""
    try:
        yield new_client(data, mesh)
    except ValueError as wrong:
        raise Misused(str(wrong)) from None
    except MeshError as failed:
        raise _for_command(failed) from None


def _for_command(failed: Exception) -> ControlError:
    if not isinstance(failed, MeshUnreachable):
        return Refused.of(to_value(failed))
    if failed.may_take_effect:
        return Unanswered(failed.why, "the command may have taken effect")
    if click.get_current_context().meta.get("gossamer.join"):
        return NoNode(failed.why, "check --join, --mesh, and --secret-file or --invite")
    return NoNode(failed.why.replace('join="HOST:PORT"', "--join HOST:PORT").replace("data=", "--data "))


class NamedRequest(dict[str, Any]):
    """A request given by its name. Its class is looked up only after a failure, since that imports the whole node."""

    @property
    def repeatable(self) -> bool:
        from gossamer.mesh.node import Node

        modules = [module for extension in Node._EXTENSIONS for module in extension.control]
        kind = dispatch.requests_in((*dispatch.CORE, *modules)).get(self["do"])
        return kind is not None and kind.repeatable


class Remote(NamedTuple):
    """An extension's requests, by name, that cannot simply be retried on another member.

    They go through the methods of a ``Client``, so that they also survive the failure of a member.
    """

    answers: Mapping[str, Callable[[Client, dict[str, Any]], Awaitable[Any]]] = {}
    streams: Mapping[str, Callable[[Client, dict[str, Any]], AsyncGenerator[Any]]] = {}


def _remotes() -> Iterator[Remote]:
    return (load(extension, target) for extension, target in entry_points("remote").items())


async def answer_through(client: Client, do: str, fields: dict[str, Any]) -> Any:
    """The answer to the request ``do``."""
    for remote in _remotes():
        if do in remote.answers:
            return await remote.answers[do](client, fields)
    return await client._connection().ask(NamedRequest(fields, do=do))


async def items_through(client: Client, do: str, fields: dict[str, Any]) -> AsyncGenerator[Any]:
    """The items of the stream ``do``."""
    stream = next((remote.streams[do] for remote in _remotes() if do in remote.streams), None)
    items = client._connection().stream(NamedRequest(fields, do=do)) if stream is None else stream(client, fields)
    async with aclosing(items):
        async for item in items:
            yield item


class RemoteControl(connection.Client):
    """Adapts ``client`` to the interface of the control socket."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._thread = Background(self._start)
        self.data = None

    async def _start(self) -> None:
        await self._client.start()
        if self._client._connection().is_member_revoked:
            complain("this member was revoked, so its data is out of date", "give --join another member of the mesh")

    def ask(self, do: str, /, *, wait: float = ANSWER_WAIT_S, **fields: Any) -> Any:
        async def answer() -> Any:
            await self._client.start()  # the wait for a member has its own limit
            try:
                async with asyncio.timeout(wait) as limit:
                    return await answer_through(self._client, do, fields)
            except Lost:
                is_revoked = await self._client._connection().is_revoked(CAUSE_S)
                why = REVOKED if is_revoked else "the member failed before it answered"
                raise ConnectionLost(why, "the command may have taken effect") from None
            except TimeoutError:
                if limit.expired():
                    raise Unanswered("the member does not answer", "it may be overloaded; try again") from None
                raise

        return self._run(answer)

    def stream(self, do: str, /, **fields: Any) -> Iterator[Any]:
        self._run(self._client.start)
        items = items_through(self._client, do, fields)

        async def next_item() -> Any:
            try:
                return await anext(items, END)
            except Lost:
                if await self._client._connection().is_revoked(CAUSE_S):
                    raise Refused("AccessDenied", f"{REVOKED}; ask for a new one") from None
                raise ConnectionLost("the member has failed or stopped", "run the command again") from None

        return iter(lambda: self._run(next_item), END)

    def _run(self, work: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        try:
            return self._thread.run(work)
        except (*EXPECTED, NotSo) as failed:
            raise _for_command(failed) from None

    def close(self) -> None:
        self._thread.finish(self._client.stop)
