"""The routes of all members, in a shared space: which node runs a route that must run once, and what troubles each."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import msgspec

from mesh.base.errors import MeshError
from mesh.core.extension import Context, Peer, wait_while
from mesh.transport.identity import NodeId

SPREAD_S = 0.5  # a write has reached the other members by then; a guess, far above the time on a LAN
LOOK_S = 0.05  # between two looks at the table during these times
CHECK_S = 1.0  # between two repairs of the table


class Row(msgspec.Struct, frozen=True, omit_defaults=True):
    """One route of one node. Of the nodes with the same route, that with the lowest ``rank`` has run it longest.
    It is 0 until the node has seen the rows of the others, and again when it has handed the route over.

    ``is_leaving``: the others keep their messages, since one of them continues after ``taken``. That has the last
    sequence number that this node took of each recent publisher.
    """

    rank: int = 0
    problem: str = ""
    remedy: str = ""
    is_leaving: bool = False
    taken: dict[str, int] = {}


class RouteTable:
    """Each node writes the key with its id: its rows, by the name of the route."""

    def __init__(self, context: Context, space: str) -> None:
        self._context, self._space = context, space
        self._own: dict[str, Row] = {}

    def rows(self) -> Iterator[tuple[Peer, str, Row]]:
        """The routes of the members that are present."""
        context = self._context
        for key in sorted(self._keys()):
            if (peer := self._peer(key)) is not None and peer.is_present and peer.id != context.id:
                with suppress(msgspec.ValidationError):
                    found = msgspec.convert(context.space(self._space).register(key).value, dict[str, Row])
                    yield from ((peer, route, row) for route, row in found.items())
        yield from ((context.peers[context.id], route, row) for route, row in self._own.items())

    def update(self, route: str, **changes: int | str | dict[str, int]) -> None:
        self._own[route] = msgspec.structs.replace(self._own.get(route, Row()), **changes)
        self._write()

    def remove(self, route: str) -> None:
        self._own.pop(route, None)
        self._write()

    async def enter(self, route: str) -> None:
        """Take a rank behind the nodes that run the route. Return when this node is known to be the first, or as soon
        as another one is: that one forwards what arrives meanwhile, so this one must not keep it."""
        context, began_ms = self._context, self._context.now_ms()
        await wait_while(lambda: self._is_early() and not self._ranks(route))
        self.update(route, rank=max([began_ms, *(rank + 1 for rank, _ in self._ranks(route))]))
        until = context.clock() + SPREAD_S
        while len(context.peers) > 1 and context.clock() < until and self.is_first(route):  # noqa: ASYNC110
            await asyncio.sleep(LOOK_S)

    def is_first(self, route: str) -> bool:
        """Whether this node is the one to run the route."""
        return min(self._ranks(route), default=(0, None))[1] == self._context.id

    def others(self, route: str) -> list[Row]:
        """The rows of the other nodes that have the route."""
        return [row for peer, name, row in self.rows() if name == route and peer.id != self._context.id]

    def _is_early(self) -> bool:
        return self._context.joining.may_appear(self._context.title(self._space))

    def _ranks(self, route: str) -> list[tuple[int, NodeId]]:
        return [(row.rank, peer.id) for peer, name, row in self.rows() if name == route and row.rank]

    async def repair(self) -> None:
        """Remove the rows of members that are down. One that was only cut off writes its own again, as here."""
        while True:
            self._write()
            if self._own and not self._is_early():
                with suppress(MeshError):  # writing to disk failed: retry in the next round
                    for key in self._keys():
                        if (peer := self._peer(key)) is None or peer.has_ended:
                            self._context.space(self._space).delete(key)
            await asyncio.sleep(CHECK_S)

    @property
    def lost_namespace(self) -> str | None:
        """The private namespace of these routes, if this node has been removed from it."""
        context = self._context
        return None if context.root.private.get(context.namespace or "") is context else context.namespace

    def _keys(self) -> list[str]:
        if self.lost_namespace or not self._context.has_space(self._space):
            return []
        return [*self._context.space(self._space).live_keys()]

    def _peer(self, key: str) -> Peer | None:
        try:
            return self._context.peers.get(NodeId.parse(key))
        except ValueError:
            return None

    def _write(self) -> None:
        key, rows = str(self._context.id), msgspec.to_builtins(self._own)
        with suppress(MeshError):  # writing to disk failed: `repair` retries
            if rows and (register := self._context.space(self._space).register(key)).value != rows:
                register.set(rows)
            elif not rows and key in self._keys():
                self._context.space(self._space).delete(key)
