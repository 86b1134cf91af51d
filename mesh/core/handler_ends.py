"""Finds out when the handlers that a task has called have ended, together with the work that they have awaited.

A cancel, a timeout or a lost link stops neither a thread nor a handler with a key. So each request that matters to an
undo or a lock names its task, and the handler's node answers ``CALL_END`` when that work has ended. A handler follows
its own threads and calls in the same way, and counts those that it leaves behind as its work.

A handler is still cancelled when its caller is lost. If it ran on, it would outlast the lease of a dead caller.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

from gossamer.mesh.base.durations import ONCE_CALL_S
from gossamer.mesh.base.errors import AnswerLost, Closed, MeshError, NoHandler, RequestTimeout
from gossamer.mesh.base.retry_hints import LATE, hint_of
from gossamer.mesh.core.executor_jobs import JOBS, ExecutorJobs, report_jobs
from gossamer.mesh.core.extension import Context
from gossamer.mesh.messaging.content.received import Request, follower
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId
from gossamer.transport.tasks import resolve_if_pending, start_later
from gossamer.transport.upkeep import Upkeep

CALL_END = "mesh/call-end"  # a request to any node, which answers when its work for the requests of a task has ended
WAIT_S = 3600.0  # as long as a task waits for a ``once`` of its own
AGAIN_S = 0.05  # the first pause before a silent node is asked again; it doubles
AGAIN_MAX_S = 5.0


def serve_call_ends(context: Context) -> None:
    """Follow the handlers that tasks call on this node, and answer ``CALL_END``."""

    async def on_call_end(request: Request[str]) -> None:
        await context.task_work.wait(request.body)

    context.serve(CALL_END, on_call_end)
    context.task_work.follow = lambda task_id: _follow_handler(context, task_id)


@contextmanager
def _follow_handler(context: Context, task_id: str) -> Iterator[None]:
    """Enclose a handler. If it is cancelled or fails, its work lasts until its threads and calls have ended."""
    jobs = ExecutorJobs(lambda: True)
    # Under the id of the task, a call that leads back to this node would make the handler wait for its own end.
    handler_id = context.entropy(8).hex()

    @asynccontextmanager
    async def follow_request(node: NodeId) -> AsyncIterator[str]:
        try:
            yield handler_id if jobs.is_wanted else ""
        except BaseException as error:
            if jobs.is_wanted and may_outlive(error):
                jobs.follow(watch_handlers(context, node, handler_id, is_once=bool(ONCE_CALL_S.get())))
            raise

    loop = asyncio.get_running_loop()
    report_jobs(loop)
    ended: asyncio.Future[None] = loop.create_future()
    context.task_work.add(task_id, ended)
    jobs_token = JOBS.set(jobs)
    follower_token = follower.set(follow_request)
    left: list[asyncio.Future[Any]] = []
    try:
        yield
    except Exception, asyncio.CancelledError:
        left = [*jobs.running]
        raise
    finally:
        jobs.is_wanted = None
        if left:
            asyncio.gather(*left, return_exceptions=True).add_done_callback(lambda _: resolve_if_pending(ended))
        elif not loop.is_closed():
            resolve_if_pending(ended)
        # The garbage collector may close the coroutine, in a context to which the tokens do not belong.
        with suppress(ValueError):
            JOBS.reset(jobs_token)
            follower.reset(follower_token)


def may_outlive(error: BaseException) -> bool:
    """Return whether the work of a request may go on after the request has raised ``error``."""
    return isinstance(error, AnswerLost | RequestTimeout | asyncio.CancelledError) or hint_of(error) == LATE


def watch_handlers(context: Context, node: NodeId, task_id: str, *, is_once: bool) -> asyncio.Task[None]:
    """Start to wait for the task's work on ``node``. Unless it is that of a ``once``, a lost link ends the wait."""

    async def watch() -> None:
        with suppress(MeshError):
            if is_once:
                await wait_for_handlers(context, node, task_id, WAIT_S)
            else:
                await context.request(node, CALL_END, task_id, timeout=WAIT_S)

    return start_later(watch(), "end of a call")


async def wait_for_handlers(
    context: Context, node: NodeId, task_id: str, limit_s: float, request: str = CALL_END
) -> None:
    """Wait at most ``limit_s`` until the task's work on ``node`` is known to have ended. Raises ``Closed``.

    ``request`` asks for that work. It is repeated until its answer is empty.
    """
    backoff = Backoff(AGAIN_S, AGAIN_MAX_S, context.rng("backoff"))
    with suppress(TimeoutError):
        async with asyncio.timeout(limit_s):
            while await _may_serve(context, node, task_id, request):
                with Upkeep():
                    await asyncio.sleep(backoff.next_s())


async def _may_serve(context: Context, node: NodeId, task_id: str, request: str) -> bool:
    """Return False when ``node`` does no work of the task, or does not serve ``request``."""
    peer = context.peers.get(node)
    if context.members.is_retired(node) or (peer is not None and peer.has_ended):
        return False
    try:
        return bool(await context.request(node, request, task_id, timeout=WAIT_S))
    except Closed:
        raise
    except MeshError as error:
        return not isinstance(error, NoHandler)
