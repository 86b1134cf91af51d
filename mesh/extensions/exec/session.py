"""A caller's side of the protocol, with one machine."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager
from typing import NamedTuple

import msgspec

from gossamer.mesh.base.errors import AccessDenied, AnswerLost, Busy, HandlerFailed, MeshError, NoHandler
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.exec import protocol
from gossamer.mesh.extensions.exec.files import Receiver, Source, frames_of
from gossamer.mesh.extensions.exec.protocol import Declined, Exit, Frame, Open, Output, Ready, Run
from gossamer.transport.identity import NodeId

SESSION_ID_BYTES = 16


class MachineError(Exception):
    """The text completes "NAME: …". Unless it is a subclass, the command may have run."""


class MachineLost(MachineError):
    """The connection has ended, and the machine ends the command. That may have had its effect."""


class NotRun(MachineError):
    """The command has not begun. If this ``is_temporary``, a new session may succeed."""

    def __init__(self, reason: str, is_temporary: bool = False) -> None:
        super().__init__(reason)
        self.is_temporary = is_temporary


class Session(NamedTuple):
    """While it is open, the ``machine`` has the files that all commands of a job need."""

    context: Context
    machine: NodeId
    id: bytes
    cores: int

    async def run(
        self,
        command: list[bytes],
        sources: Iterable[Source],
        collect: list[bytes] | None,
        receiver: Receiver | None,
        on_output: Callable[[Output], Awaitable[None]],
    ) -> Exit:
        """Raises ``MachineError``, and ``FileProblem`` and ``OSError`` for the files of this machine."""
        body = _body(Run(self.id, command, collect), sources)
        with _translated():
            async with aclosing(self.context.stream(self.machine, protocol.RUN, body)) as items:
                async for item in items:
                    match frame := protocol.decode(item):
                        case Output():
                            await on_output(frame)
                        case Declined(reason, is_temporary):
                            raise NotRun(reason, is_temporary)
                        case Exit():
                            if receiver is not None and not frame.problem:
                                receiver.require_complete()
                            return frame
                        case _ if receiver is not None:
                            await receiver.take(frame)
        raise MachineError("its answer is not complete")


@asynccontextmanager
async def open_session(context: Context, machine: NodeId, shared: Iterable[Source]) -> AsyncIterator[Session]:
    """Raises ``NotRun``, and ``FileProblem`` if a file cannot be read."""
    id = context.entropy(SESSION_ID_BYTES)
    async with aclosing(context.stream(machine, protocol.OPEN, _body(Open(id), shared))) as items:
        try:
            with _translated():
                answer = protocol.decode(await anext(items, b""))
        except MachineLost:
            raise NotRun("the connection was lost before the command began", is_temporary=True) from None
        except NotRun:
            raise
        except MachineError as error:
            raise NotRun(str(error)) from None
        if not isinstance(answer, Ready):
            raise NotRun(answer.reason if isinstance(answer, Declined) else "its answer is not valid")
        yield Session(context, machine, id, answer.cores)


def _body(first: Open | Run, sources: Iterable[Source]) -> AsyncGenerator[bytes]:
    async def frames() -> AsyncGenerator[Frame]:
        yield first
        async for frame in frames_of(sources):
            yield frame

    return protocol.encoded(frames())


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except AnswerLost:
        raise MachineLost("the connection was lost, so the command was ended") from None
    except AccessDenied as denied:
        raise NotRun(str(denied)) from None
    except NoHandler:
        raise NotRun("it no longer allows commands") from None
    except Busy:
        raise NotRun("its node is stopping, or is overloaded", is_temporary=True) from None
    except (HandlerFailed, msgspec.DecodeError) as failure:
        raise MachineError(f"its node has failed: {failure}") from None
    except MeshError as error:
        raise NotRun(f"it cannot be reached: {error}", is_temporary=True) from None
