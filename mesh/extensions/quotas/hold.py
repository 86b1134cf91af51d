"""The context manager of ``quota.hold()``. In a durable task, it leaves its units to the running attempt."""

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import wraps
from typing import Any

from gossamer.mesh.base.blocks import Block, enter_block
from gossamer.mesh.extensions.agents.waiting import current_holder


class Hold:
    """One block of the quota ``key``. ``use`` takes its units, and frees them at its exit."""

    def __init__(
        self,
        key: str,
        use: Callable[[], AbstractAsyncContextManager[None]],
        spawn: Callable[[Coroutine[Any, Any, None], str], object],
    ) -> None:
        self.key = key
        self.use = use
        self.spawn = spawn
        self._exits = AsyncExitStack()

    def __call__[**P, T](self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Hold the units during each call. ``contextlib`` of Python 3.15 would not await a plain function's result."""

        @wraps(function)
        async def holding(*args: P.args, **kwargs: P.kwargs) -> T:
            async with Hold(self.key, self.use, self.spawn):
                return await function(*args, **kwargs)

        return holding

    async def __aenter__(self) -> None:
        await self._enter_block(enter_block())

    async def _enter_block(self, block: Block) -> None:
        holder = current_holder()
        async with AsyncExitStack() as exits:
            exits.callback(setattr, block, "is_open", False)
            await exits.enter_async_context(self.use() if holder is None else holder.hold_quota(self, block))
            self._exits = exits.pop_all()

    async def __aexit__(self, *error: Any) -> None:
        await self._exits.__aexit__(*error)
