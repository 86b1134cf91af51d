"""Delivers a node's messages to itself as a link would: in order, in a later turn of the loop, with backpressure."""

from collections import deque
from collections.abc import Callable
from contextvars import Context

from gossamer.mesh.base.messages import LinkMessage, Request, Send, StreamOpen
from gossamer.transport.base import Env
from gossamer.transport.tasks import unobserved_context

BYTES_MAX = 4 << 20  # waiting at once, as on a lane of a link
MESSAGE_EXTRA = 256  # bytes of memory a waiting message costs beside its body
FOR_HANDLERS = (Send, Request, StreamOpen)


class Loopback:
    """A bounded queue. ``deliver`` gets each message, and ``writable`` is called when a full queue has space again.

    A message for a handler is delivered with the context variables of its sender, which the handler then copies.
    """

    def __init__(self, env: Env, *, deliver: Callable[[LinkMessage], object], writable: Callable[[], None]) -> None:
        self._env = env
        self._deliver = deliver
        self._writable = writable
        self._queue: deque[tuple[LinkMessage, Context | None]] = deque()
        self._bytes = 0
        self._is_full = False

    def fill(self) -> tuple[int, int]:
        """The bytes that wait, and their limit."""
        return self._bytes, BYTES_MAX

    def try_send(self, message: LinkMessage) -> bool:
        """Queue ``message``. Returns False if the queue is full, and ``writable`` is then called later."""
        size = len(getattr(message, "body", b"")) + MESSAGE_EXTRA
        if self._queue and self._bytes + size > BYTES_MAX:
            self._is_full = True
            return False
        if not self._queue:
            self._env.call_at(self._env.mono(), self._drain)
        variables = unobserved_context() if message.__class__ in FOR_HANDLERS else None
        self._queue.append((message, variables))
        self._bytes += size
        return True

    def _drain(self) -> None:
        """Deliver the queued messages. Those that they cause wait for the next turn, so they cannot starve the loop."""
        queue = self._queue
        self._queue = deque()
        self._bytes = 0
        for message, variables in queue:
            if variables is None:
                self._deliver(message)
            else:
                variables.run(self._deliver, message)
        if self._is_full:
            self._is_full = False
            self._writable()
