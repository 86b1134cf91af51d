"""A conversation with one agent, over any backend."""

import asyncio
from collections.abc import AsyncGenerator
from dataclasses import replace
from typing import Any

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY
from gossamer.mesh.integrations.gateway.backends.base import Backend, Message, NotSupported, Reply, Turn, parts_of
from gossamer.mesh.integrations.gateway.backends.part_stream import PartStream
from gossamer.mesh.integrations.gateway.base.values import NoParameter
from gossamer.mesh.messaging.content.part import Part
from gossamer.transport.tasks import cancel_and_wait

INTERRUPTED = Part(text="(The user interrupted the last answer.)", metadata={"interrupted": True})
QUESTION_IN_TASK = (
    "a step has got a question, which `node.remote` remembers only in memory. If the task is replayed, an "
    "answer from a later step starts a new request. Answer in this step, or start the other task with `ctx.submit`"
)

log = escaping_logger("gossamer.gateway")


class Remote:
    """A conversation with one agent: ``await node.remote("planner").reply("What now?")``.

    All turns share one ``context``. They run in order: a second ``reply`` waits for the first.
    """

    def __init__(self, backend: Backend, name: str, context: str) -> None:
        self.name = name
        self.context = context
        self._backend = backend
        self._pending: list[Part] = []
        self._connection: Any = None
        self._lock = asyncio.Lock()

    async def observe(self, message: Message) -> None:
        """Queue ``message`` for the agent. It is sent with the next ``reply``. Raises ``NotAMessage``."""
        self._pending += parts_of(message)

    async def reply(self, message: Message | None = None, **options: Any) -> Reply:
        """Send the queued messages and ``message``, and return the agent's reply.

        A failure is reported in the reply's ``error``; the queued messages are then sent again with the next turn.
        If a question refuses ``message`` together with them, it is sent again alone, and they wait for the next turn.
        Raises ``NotAMessage``, and ``NotSupported`` for any option.
        """
        return await self._send(message, options, None)

    async def reply_stream(self, message: Message | None = None, **options: Any) -> AsyncGenerator[Part | Reply]:
        """Like ``reply``, but yield each ``Part`` as it arrives, and the complete ``Reply`` last.

        If the agent withdraws parts, as when a step is retried, ``metadata["gossamer.voided"]`` of the next part has
        their positions in this stream, from 0.

        If the reader lags by 1000 parts, the remaining parts come only with the ``Reply``.
        """
        stream = PartStream()
        sending = asyncio.create_task(self._send(message, options, stream))
        sending.add_done_callback(lambda _: stream.close())
        try:
            while (part := await stream.read()) is not None:
                yield part
            yield sending.result()
        finally:
            await cancel_and_wait([sending])

    async def handle_interrupt(self) -> None:
        """Report with the next turn that the user interrupted the last reply. Cancelling ``reply`` also does this."""
        if INTERRUPTED not in self._pending:
            self._pending.append(INTERRUPTED)

    async def _send(self, message: Message | None, options: dict[str, Any], stream: PartStream | None) -> Reply:
        if options:
            raise NotSupported(next(iter(options)), ())
        new_parts = () if message is None else parts_of(message)
        turn = Turn(new_parts, self.context)
        if stream is not None:
            turn = replace(turn, on_part=stream.add, on_void=stream.void)
        async with self._lock:
            try:
                if self._connection is None:
                    self._connection = await self._backend.connect(self.name)
                reply = await self._send_with_queued(turn)
            except asyncio.CancelledError:
                await self.handle_interrupt()
                raise
            except Exception as failed:  # noqa: BLE001 - whatever a protocol raises has one shape here
                return _reply_for(failed)
        if reply.asks and CURRENT_TRY.get() is not None:
            log.warning(QUESTION_IN_TASK)
        return reply

    async def _send_with_queued(self, turn: Turn) -> Reply:
        queued = self._pending
        self._pending = []
        refused = asyncio.Event()
        whole = replace(turn, parts=(*queued, *turn.parts), on_refusal=refused.set if queued and turn.parts else None)
        try:
            reply = await self._backend.send(self._connection, whole)
        except Exception as failed:  # noqa: BLE001 - as in ``_send``
            reply = _reply_for(failed)
        if reply.error or refused.is_set():
            self._pending = [*queued, *self._pending]
        if refused.is_set():
            return await self._backend.send(self._connection, turn)
        if queued and isinstance(reply.raw, NoParameter):
            remedy = "The turn includes observed messages; to drop them, start anew with `node.remote`"
            return replace(reply, error=f"{reply.error}. {remedy}")
        return reply


def _reply_for(failed: Exception) -> Reply:
    return Reply(error=str(failed) or type(failed).__name__, raw=failed)
