"""Runs each import in a task of the node, so that it completes even if its command is killed or the node stops."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from gossamer.mesh.base.error_values import EXPECTED
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context, Extension

REPORT_INTERVAL_S = 0.2

log = escaping_logger("gossamer.clients")


class Imports(Extension):
    """The imports of spaces and tables that are writing."""

    def open(self, context: Context) -> None:
        super().open(context)
        self._running: set[asyncio.Future[Exception | None]] = set()
        self._is_stopping = False

    async def run(self, write: Callable[[], Awaitable[None]], describe_end: Callable[[], str]) -> AsyncIterator[None]:
        """Start ``write``, and yield whenever a report is due, until it has ended. Raises what it has raised.

        ``describe_end`` returns the text of the error if the node ends it early.
        """
        if self._is_stopping:
            raise NotSo("the node is stopping; nothing was written")
        ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self._running.add(ended)
        self.context.spawn(self._run(write, describe_end, ended), "import")
        while not ended.done():
            yield
            await asyncio.wait([ended], timeout=REPORT_INTERVAL_S)
        if (failure := ended.result()) is not None:
            raise failure

    async def _run(
        self,
        write: Callable[[], Awaitable[None]],
        describe_end: Callable[[], str],
        ended: asyncio.Future[Exception | None],
    ) -> None:
        failure: Exception | None = None
        try:
            await write()
        except (*EXPECTED, NotSo) as error:
            failure = error
        except BaseException:
            failure = NotSo(describe_end())
            log.warning("%s", failure)
            raise
        finally:
            self._running.remove(ended)
            ended.set_result(failure)

    @property
    def is_idle(self) -> bool:
        return not self._running

    async def drain(self, grace_s: float) -> None:
        self._is_stopping = True
        if self._running:
            await asyncio.wait(self._running, timeout=grace_s)
