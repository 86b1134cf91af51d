"""A replicated table of all broker routes. It has their errors, and selects the active node of a singleton route.

The row of a route that has failed, or whose node has crashed, stays until the route runs again or is dismissed.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Peer
from gossamer.mesh.integrations.brokers.errors import RouteStopped
from gossamer.transport.identity import NodeId

SPREAD_S = 0.5  # a write has reached the other members by then; a guess, far above the time on a LAN
LOOK_S = 0.05  # polling interval for the table while another node hands a route over
CHECK_S = 1.0  # between two repairs of the table
COUNTS_S = 10.0  # between two writes of the counts of a busy route, since each write goes to all members
FAILED_MAX = 64  # rows of failed routes for one node; beyond that the oldest is dropped


class Row(msgspec.Struct, frozen=True, omit_defaults=True):
    """One route of one node. Of the nodes with the same route, that with the lowest ``rank`` has run it longest.
    It is 0 until the node has seen the rows of the others, and again when it has handed the route over.

    ``is_leaving``: the others keep their messages, since one of them continues after ``taken``. That has the last
    sequence number that this node took of each recent publisher.

    ``failed_ms``: when the route stopped with ``problem``. ``node`` is the name of its node, which the members may have
    forgotten since.
    """

    rank: int = 0
    problem: str = ""
    remedy: str = ""
    is_leaving: bool = False
    taken: dict[str, int] = {}
    node: str = ""
    failed_ms: int | None = None
    lag: int | None = None
    counts: dict[str, int] = {}


@dataclass(frozen=True, slots=True)
class RouteReport:
    """One route as an operator sees it. A "blocked" one continues by itself, and a "stopped" one runs on no node.

    ``lag`` and ``counts`` are the last that its node has written, as in ``Route``.
    """

    route: str
    node: str
    state: Literal["running", "blocked", "stopped"]
    problem: str
    remedy: str
    failed_ms: int | None
    lag: int | None
    counts: dict[str, int]


class RouteTable:
    """Each node writes the key with its id: its rows, by the name of the route."""

    def __init__(self, context: Context, space: str) -> None:
        self._context = context
        self._space = space
        self._key = str(context.id)
        self._own: dict[str, Row] = {}
        self._failures: dict[str, Row] = {}  # until they are written; from then on any member may remove them
        self._counts_due: dict[str, float] = {}

    def rows(self) -> Iterator[tuple[Peer, str, Row]]:
        """The routes that run on the members that are present."""
        context = self._context
        for key in sorted(self._keys()):
            if (peer := self._peer(key)) is not None and peer.is_present and peer.id != context.id:
                yield from ((peer, route, row) for route, row in self._read(key).items() if row.failed_ms is None)
        yield from ((context.peers[context.id], route, row) for route, row in self._own.items())

    def reports(self) -> list[RouteReport]:
        """Each route that has stopped, with its last failure, and then each running one on each of its nodes."""
        running = [
            RouteReport(
                route,
                peer.name,
                "blocked" if row.problem else "running",
                row.problem,
                row.remedy,
                None,
                row.lag,
                row.counts,
            )
            for peer, route, row in self.rows()
        ]
        last = dict(sorted(self._stopped(), key=lambda pair: pair[1].failed_ms or 0))
        for report in running:
            last.pop(report.route, None)
        stopped = [
            RouteReport(route, row.node, "stopped", row.problem, row.remedy, row.failed_ms, row.lag, row.counts)
            for route, row in last.items()
        ]
        return stopped + running

    def _stopped(self) -> Iterator[tuple[str, Row]]:
        yield from self._failures.items()
        for key in sorted(self._keys()):
            for route, row in self._read(key).items():
                if row.failed_ms is not None:
                    yield route, row
                elif self._has_lost_node(key, row):
                    problem = "the route's node has crashed, or is unreachable"
                    yield route, msgspec.structs.replace(row, problem=problem, remedy="Start it again")

    def _has_lost_node(self, key: str, row: Row) -> bool:
        # Rows of format 3 have no name, and may be of any age.
        if not row.node:
            return False
        peer = self._peer(key)
        return not self._is_early() if peer is None else peer.state == "down"

    def update(self, route: str, **changes: Any) -> None:
        row = self._own.get(route, Row(node=self._context.node.name))
        self._own[route] = msgspec.structs.replace(row, **changes)
        self._write()

    def count(self, route: str, lag: int | None, counts: dict[str, int], *, is_last: bool = False) -> None:
        """Show the figures of a route of this node, at most once in ``COUNTS_S``."""
        row = self._own.get(route, Row())
        now = self._context.clock()
        if (row.lag, row.counts) != (lag, counts) and (is_last or now >= self._counts_due.get(route, now)):
            self._counts_due[route] = now + COUNTS_S
            self.update(route, lag=lag, counts=counts)

    def remove(self, route: str, error: RouteStopped | None = None) -> None:
        """End a route of this node. With an ``error`` it stays visible as stopped."""
        row = self._own.pop(route, Row())
        self._counts_due.pop(route, None)
        # Otherwise an earlier failure would show again, and a bridge that fails at each start would fill the table.
        with suppress(MeshError):
            self.dismiss(route)
        if error is not None:
            self._failures[route] = Row(
                problem=error.reason,
                remedy=error.remedy,
                node=self._context.node.name,
                failed_ms=self._context.now_ms(),
                lag=row.lag,
                counts=row.counts,
            )
        self._write()

    def dismiss(self, route: str) -> None:
        """Remove the rows by which ``route`` is shown as stopped. Raises ``MeshError``."""
        self._failures.pop(route, None)
        self._drop(
            lambda key, name, row: name == route and (row.failed_ms is not None or self._has_lost_node(key, row))
        )

    async def enter(self, route: str) -> None:
        """Take a rank behind the nodes that run the route. Return when this node is known to be the first, or as soon
        as another one is: that one forwards what arrives meanwhile, so this one must not keep it."""
        context = self._context
        began_ms = context.now_ms()
        await context.progress.wait_until(lambda: not self._is_early() or self._ranks(route))
        self.update(route, rank=max([began_ms, *(rank + 1 for rank, _ in self._ranks(route))]))
        await context.progress.wait_until(lambda: len(context.peers) < 2 or not self.is_first(route), SPREAD_S)

    def is_first(self, route: str) -> bool:
        """Whether this node is the one to run the route."""
        return min(self._ranks(route), default=(0, None))[1] == self._context.id

    def others(self, route: str) -> list[Row]:
        """The rows of the other nodes that have the route."""
        return [row for peer, name, row in self.rows() if name == route and peer.id != self._context.id]

    def _is_early(self) -> bool:
        return self._context.joining.awaits("announcements", self._context.title(self._space))

    def _ranks(self, route: str) -> list[tuple[int, NodeId]]:
        return [(row.rank, peer.id) for peer, name, row in self.rows() if name == route and row.rank]

    async def repair(self) -> None:
        """Remove the rows that are obsolete. A member that was only partitioned writes its own again, as here."""
        while True:
            self._write()
            if self._own and not self._is_early():
                with suppress(MeshError):  # writing to disk failed: retry in the next round
                    self._drop(self._is_obsolete)
            await asyncio.sleep(CHECK_S)

    def _is_obsolete(self, key: str, route: str, row: Row) -> bool:
        runs_again = route in self._own
        if row.failed_ms is not None:
            return runs_again
        peer = self._peer(key)
        has_ended = peer is None or peer.has_ended
        return has_ended and (runs_again or not self._has_lost_node(key, row))

    def _drop(self, is_dropped: Callable[[str, str, Row], bool]) -> None:
        for key in self._keys():
            rows = self._read(key)
            kept = {route: row for route, row in rows.items() if not is_dropped(key, route, row)}
            if len(kept) < len(rows):
                self._store(key, kept)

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

    def _read(self, key: str) -> dict[str, Row]:
        try:
            return msgspec.convert(self._context.space(self._space).get(key), dict[str, Row])
        except msgspec.ValidationError:
            return {}

    def _store(self, key: str, rows: dict[str, Row]) -> None:
        space = self._context.space(self._space)
        if rows:
            space.register(key).set(msgspec.to_builtins(rows))
        else:
            space.delete(key)

    def _write(self) -> None:
        with suppress(MeshError):  # writing to disk failed: `repair` retries
            stored = self._read(self._key) if self._key in self._keys() else {}
            failed = [(route, row) for route, row in (stored | self._failures).items() if row.failed_ms is not None]
            failed.sort(key=lambda pair: pair[1].failed_ms or 0)
            rows = dict(failed[-FAILED_MAX:]) | self._own
            if rows != stored:
                self._store(self._key, rows)
            self._failures.clear()
