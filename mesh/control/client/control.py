"""The commands' connection to a member on another machine."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any

from mesh.base.error_values import EXPECTED
from mesh.base.secret_file import given_secret
from mesh.control.client.background import Background
from mesh.control.client.blobs import RemoteBlobs
from mesh.control.client.connection import Attempt, Connection
from mesh.control.client.errors import MeshUnreachable
from mesh.control.client.failover import TIMEOUT_S, Memory, locate_by_address
from mesh.control.connection import ANSWER_WAIT_S, READS, Client
from mesh.control.errors import ConnectionLost, Misused, NoNode, Refused, Unanswered
from mesh.core.control_request import NotSo
from mesh.trust.invite import Invite

CAUSE_S = 2.0  # how long a command that has lost its member tries to learn why
REVOKED = "the member has ended the connection, since this client's invitation was revoked"
_END = object()


class RemoteControl(Client):
    """Takes the place of the control socket. Raises ``Misused`` for a wrong address or secret file.

    ``warn`` receives a text and a remedy if the member is revoked.
    """

    def __init__(
        self, join: Sequence[str], mesh: str | None, secret_file: Path | None, invite: Invite | None = None,
        warn: Callable[[str, str], None] | None = None,
    ) -> None:  # fmt: skip
        self._warn = warn
        try:
            self._locate = locate_by_address(join, mesh, given_secret(None, secret_file), invite)
        except (ValueError, OSError, ImportError) as wrong:
            raise Misused(getattr(wrong, "strerror", None) or str(wrong)) from None
        self._thread = Background(self._start)
        self.data = None

    async def _start(self) -> None:
        self._connection = Connection(None, self._locate, TIMEOUT_S, Memory())

    async def _stop(self) -> None:
        if hasattr(self, "_connection"):
            await self._connection.close()

    def ask(self, do: str, /, *, wait: float = ANSWER_WAIT_S, **fields: Any) -> Any:
        async def answer() -> Any:
            await self._connection_is_up()
            try:
                async with asyncio.timeout(wait) as limit:
                    return await self._answer(do, fields)
            except TimeoutError:
                if limit.expired():
                    raise Unanswered("the member does not answer", "it may be overloaded; try again") from None
                raise

        return self._run(answer)

    def _blobs(self, fields: dict[str, Any]) -> RemoteBlobs:
        return RemoteBlobs(lambda: self._connection, fields.get("namespace", "default"))

    async def _answer(self, do: str, fields: dict[str, Any]) -> Any:
        if do == "blob-put":  # the member cannot read the files of this machine
            ref = await self._blobs(fields).put(fields["path"], fields["copies"], keep=fields["keep"])
            return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}
        attempt = Attempt()
        while True:
            with attempt:
                if attempt.was_sent and do not in READS:
                    why = REVOKED if await self._is_revoked() else "the member failed before it answered"
                    raise ConnectionLost(why, "the command may have taken effect")
                async with self._connection.open({"do": do, **fields}) as channel:
                    return await channel.answer()

    async def _is_revoked(self) -> bool:
        return await self._connection.is_revoked(CAUSE_S)

    def stream(self, do: str, /, **fields: Any) -> Iterator[Any]:
        self._run(self._connection_is_up)
        items = self._stream(do, fields)
        return iter(lambda: self._run(lambda: anext(items, _END)), _END)

    async def _connection_is_up(self) -> None:
        await self._connection.session()
        if self._connection.is_member_revoked and self._warn is not None:
            warn, self._warn = self._warn, None
            warn("this member was revoked, so its data is out of date", "give --join another member of the mesh")

    async def _stream(self, do: str, fields: dict[str, Any]) -> AsyncGenerator[Any, None]:
        """The events of a task and the parts of a blob continue at another member."""
        if do == "blob-get":
            async with aclosing(self._blobs(fields).read(fields["ref"])) as parts:
                async for part in parts:
                    yield part
            return
        attempt = Attempt()
        while True:
            with attempt:
                if attempt.was_sent and do != "task-watch":
                    if await self._is_revoked():
                        raise Refused("AccessDenied", f"{REVOKED}; ask for a new one")
                    raise ConnectionLost("the member has failed or stopped", "run the command again")
                async with self._connection.open({"do": do, **fields}) as channel:
                    async for item in channel:
                        if do == "task-watch":
                            fields["after"] = item.get("seq", fields.get("after", 0))
                        yield item
                return

    def _run(self, work: Callable[[], Awaitable[Any]]) -> Any:
        async def run() -> Any:
            return await work()

        try:
            return self._thread.run(run)
        except MeshUnreachable as failed:
            if failed.may_take_effect:
                raise Unanswered(failed.why, "the command may have taken effect") from None
            raise NoNode(failed.why, "check --join, --mesh, and --secret-file or --invite") from None
        except (*EXPECTED, NotSo) as failed:
            raise Refused(type(failed).__name__, str(failed)) from None

    def close(self) -> None:
        self._thread.finish(self._stop)
