"""The handle that ``ctx.submit`` returns for a child task, which behaves the same in each replay of the parent."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Literal, cast

from gossamer.mesh.extensions.agents.waiting import without_slot
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.execution.attempt import STEP
from gossamer.mesh.extensions.tasks.execution.children import Children
from gossamer.mesh.extensions.tasks.journal.entries import Signaled
from gossamer.mesh.extensions.tasks.journal.errors import Fatal, TaskFailed, TaskOver, UnknownTask
from gossamer.mesh.extensions.tasks.journal.head import State
from gossamer.mesh.extensions.tasks.journal.history import History
from gossamer.mesh.extensions.tasks.journal.status import Status


class ChildHandle[Result = Any](TaskHandle[Result]):
    """The handle that ``ctx.submit`` returns. It gives the same answers in each replay of the parent.

    ``name`` is the child's name in its parent. ``join`` takes a type, and returns the result from the parent's journal.
    ``record`` runs a command unless it is replayed, and ``record_signal`` also gives it a key. What changes while the
    child runs is not recorded, so it can be read only in a step.
    """

    def __init__(
        self,
        children: Children,
        name: str,
        returns: Any,
        join: Callable[[Any], Awaitable[Any]],
        record: Callable[[str, Callable[[], Awaitable[None]]], Awaitable[Any]],
        record_signal: Callable[[str, Callable[[str], Awaitable[None]]], Awaitable[Any]],
    ) -> None:
        super().__init__(children.engine, children.started(name).id, returns=returns)
        self._children = children
        self._name = name
        self._join = join
        self._record = record
        self._record_signal = record_signal
        self._end_state: State | None = None  # as the function has seen it

    @property
    def status(self) -> Status:
        """Raises ``Fatal`` outside of a step, and so do the properties that come from it."""
        self._check_in_step()
        return super().status

    async def refresh(self) -> Status:
        """Raises ``Fatal`` outside of a step."""
        self._check_in_step()
        return await super().refresh()

    def _check_in_step(self) -> None:
        if STEP.get() is None:
            raise Fatal(
                f"a replay would see another status of the child {self._name!r}: read it in a step that returns what "
                "you need, such as `(await child.refresh()).state`, or wait for its end with `await child`"
            )
        self._follow_replacement()

    @property
    def state(self) -> State:
        """After the parent has waited for its end, the state in which it ended."""
        return self._end_state or super().state

    @property
    def name(self) -> str:
        """The name of its task."""
        return self._children.started(self._name).task

    @property
    def namespace(self) -> str:
        """The namespace of its task."""
        return self._children.started(self._name).namespace

    async def _result(self, timeout: float | None, returns: Any, *, is_firm: bool) -> Any:
        try:
            value = await self._within(lambda: self._join(returns), timeout)
        except TaskFailed as failed:
            self._end_state = cast(State, failed.state)
            raise
        finally:
            self._follow_replacement()
        self._end_state = "completed"
        return value

    def _follow_replacement(self) -> None:
        """Refer to the current child of this name. After a retry of the parent that may be a new task."""
        id = self._children.started(self._name).id
        if id != self.id:
            self.id = id
            self._history = History(self._tasks.store, id)
            self._following = None

    async def _request(self, do: Literal["pause", "resume", "cancel"], by: str, *, is_forced: bool = False) -> None:
        if do == "cancel":
            await self._children.give_up(self._name)
            await self._send(do, by, is_forced=is_forced)
        else:
            # A replay may repeat a cancel, but a repeated pause or resume would undo a later command.
            await self._record(do, partial(self._send, do, by))

    async def _send(self, do: Literal["pause", "resume", "cancel"], by: str, *, is_forced: bool = False) -> None:
        self._follow_replacement()
        # By the time of a replay the child may have ended. An error would send the parent down another branch.
        with suppress(TaskOver, UnknownTask):
            await super()._request(do, by, is_forced=is_forced)

    async def _send_signal(self, name: str, raw: bytes, by: str, key: str | None, readings: tuple[bytes, ...]) -> None:
        """Send it once. An error that depends on the moment would send a replay down another branch."""

        async def send(own_key: str) -> None:
            self._follow_replacement()
            signal = self._signal_entry(name, raw, by, own_key if key is None else key, readings)
            with suppress(TaskOver, UnknownTask):
                await without_slot(self._children.until_accepted(partial(self._try_signal, signal)))

        await self._record_signal(name, send)

    async def _try_signal(self, signal: Signaled) -> None:
        await self._write_signal(signal, await self._refresh())

    async def retry(self, by: str = "", *, from_step: str | None = None) -> None:
        """Raises ``Fatal``: the parent would keep the end that it has recorded."""
        raise _cannot_restart("retry")

    async def resolve(
        self,
        step: str | None = None,
        result: Any = None,
        *,
        run_again: bool = False,
        by: str = "",
        accept: bool = False,
    ) -> None:
        """Raises ``Fatal``: the parent would keep the end that it has recorded."""
        raise _cannot_restart("resolve")

    async def answer(self, value: Any, by: str = "", *, question: str | None = None, strict: bool = False) -> None:
        """Raises ``Fatal`` outside of a step."""
        if STEP.get() is None:
            raise Fatal(
                "a replay would repeat `child.answer`, so nothing was sent: call it in a step, as in "
                '`ctx.step("answer", child.answer, value)`'
            )
        self._follow_replacement()
        await super().answer(value, by, question=question, strict=strict)


def _cannot_restart(method: str) -> Fatal:
    return Fatal(
        f"a parent cannot {method} its child, since it keeps the recorded outcome: submit another child with a new "
        "`name=`, or let the parent fail and retry that"
    )
