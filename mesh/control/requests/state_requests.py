"""The control requests that read and write the CRDT values of a space, for commands and clients."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeAlias

from msgspec import Meta, Struct

from gossamer.crdt import Document, TypeClash
from gossamer.mesh.base.errors import UNREACHED
from gossamer.mesh.core.control_request import (
    ControlQuery,
    ControlRequest,
    ControlStream,
    DangerousRequest,
    Name,
    NotSo,
    Seconds,
)
from gossamer.mesh.trust.policy import Need, space_need

if TYPE_CHECKING:
    from gossamer.mesh.base.dangers import Danger
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

Key: TypeAlias = Annotated[str, Meta(max_length=512)]
Amount: TypeAlias = Annotated[int, Meta(ge=-(1 << 62), le=1 << 62)]
Level: TypeAlias = Literal["one", "quorum", "all"]


class OnDisks(Struct, frozen=True):
    """A confirmation level with ``disks``."""

    level: Level
    disks: Annotated[int, Meta(ge=1)]


async def confirm_write(space: Space, wanted: Level | OnDisks | None, timeout: float) -> None:
    """Wait for the confirmation that a request asks for."""
    if isinstance(wanted, OnDisks):
        await space.confirm(wanted.level, timeout=timeout, disks=wanted.disks)
    elif wanted is not None:
        await space.confirm(wanted, timeout=timeout)


KEYS_MAX = 1000  # for shell completion
_NOTHING = object()  # not a value: None is one


class SpaceQuery(ControlQuery, frozen=True, kw_only=True):
    """The base class of the requests that read one space."""

    space: Name = "main"

    async def need(self, node: CoreNode) -> Need:
        return space_need(self.space, "read")

    def content(self, node: CoreNode) -> AbstractAsyncContextManager[Space | Document]:
        """Return the content to read. An unknown space reads as empty, since opening it would create a misspelt one."""
        return node._borrow(self.space) if node._has_space(self.space) else nullcontext(Document("empty"))


class Get(SpaceQuery, frozen=True, tag="get"):
    """The value under ``key``."""

    key: Key

    async def answer(self, node: CoreNode) -> Any:
        async with self.content(node) as space:
            value = space.get(self.key, _NOTHING)
            if value is _NOTHING:
                doubt = f", but {UNREACHED}" if node.join_state == "unreached" else ""
                raise NotSo(f"the space {self.space!r} has no key {self.key!r}{doubt}")
            return value


class Keys(SpaceQuery, frozen=True, tag="keys"):
    """The keys of a space that begin with ``prefix``, at most a thousand, for shell completion."""

    prefix: Annotated[str, Meta(max_length=512)] = ""

    async def answer(self, node: CoreNode) -> Any:
        async with self.content(node) as space:
            return sorted(key for key in space.live_keys() if key.startswith(self.prefix))[:KEYS_MAX]


class Text(SpaceQuery, frozen=True, tag="text"):
    """The text under ``key``, "" if nothing is there."""

    key: Key

    async def answer(self, node: CoreNode) -> Any:
        async with self.content(node) as space:
            return space.text(self.key).value


class Dump(SpaceQuery, frozen=True, tag="dump"):
    """All of a space: value, clock and digest."""

    async def answer(self, node: CoreNode) -> Any:
        async with self.content(node) as space:
            return {"space": self.space, "clock": dict(space.clock), "digest": space.digest(), "value": space.value}


class Digest(SpaceQuery, frozen=True, tag="digest"):
    """The digest of a space."""

    async def answer(self, node: CoreNode) -> Any:
        async with self.content(node) as space:
            return space.digest()


class Watch(SpaceQuery, ControlStream, frozen=True, tag="watch"):
    """Changes from now on: a stream."""

    repeatable = False  # it would miss the changes in between

    key: Key | None = None

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        async with node._borrow(self.space) as space:
            async for event in space.watch(self.key):
                yield {
                    "space": self.space, "key": event.key, "path": list(event.path), "type": event.type,
                    "value": event.value, "origin": str(event.origin), "local": event.local,
                }  # fmt: skip


class DropSpace(DangerousRequest, frozen=True, tag="drop-space"):
    """Remove a space from every member; answered with whether there was one."""

    space: Name

    async def danger(self, node: CoreNode) -> Danger | None:
        return await node._danger_of_drop(self.space)

    async def answer(self, node: CoreNode) -> Any:
        return await node.drop_space(self.space)


class Write(ControlRequest, frozen=True, kw_only=True):
    """A change of one key. Answered once it is durable here and, with ``confirm``, held by others."""

    key: Key
    space: Name = "main"
    confirm: Level | OnDisks | None = None
    timeout: Seconds = 10.0

    def change(self, space: Space) -> Any:
        """Make the change, and return the answer."""
        raise NotImplementedError

    async def answer(self, node: CoreNode) -> Any:
        node._protect(self.space)
        async with node._borrow(self.space) as space:
            with space._client_write():
                answer = self.change(space)
            await space.flush()
            await confirm_write(space, self.confirm, self.timeout)
            return answer


class Put(Write, frozen=True, tag="put"):
    """Set a register."""

    value: Any

    def change(self, space: Space) -> Any:
        space.register(self.key).set(self.value)


class Increment(Write, frozen=True, tag="incr"):
    """Add to a counter; a negative amount is subtracted."""

    amount: Amount = 1

    def change(self, space: Space) -> Any:
        counter = space.counter(self.key)
        if self.amount >= 0:
            counter.increment(self.amount)
        else:
            counter.decrement(-self.amount)
        return counter.value


class Add(Write, frozen=True, tag="add"):
    """Add a value to a set."""

    value: Any

    def change(self, space: Space) -> Any:
        _set(space, self.key).add(self.value)


class Remove(Write, frozen=True, tag="remove"):
    """Remove a value from a set."""

    value: Any

    def change(self, space: Space) -> Any:
        _set(space, self.key).discard(self.value)


class Field(Write, frozen=True, tag="field"):
    """Set one entry of a map."""

    field: Key
    value: Any

    def change(self, space: Space) -> Any:
        space.map(self.key)[self.field] = self.value


class Edit(Write, frozen=True, tag="edit"):
    """Make the changes to a text that lead from ``base`` to ``new``."""

    base: str
    new: str

    def change(self, space: Space) -> Any:
        space.text(self.key).edit(self.new, self.base)


class Delete(Write, frozen=True, tag="delete"):
    """Remove a key and what is under it."""

    def change(self, space: Space) -> Any:
        space.delete(self.key)


def _set(space: Space, key: str) -> Any:
    """The set under ``key``, of whichever of the two kinds is there; a new one is add-wins."""
    try:
        return space.set(key)
    except TypeClash as clash:
        try:
            return space.set(key, remove_wins=True)
        except TypeClash:
            raise clash from None
