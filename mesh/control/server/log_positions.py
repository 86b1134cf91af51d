"""Computes the cutoff for a revoked right: the position in each affected log up to which writes stay valid.

All online members are asked. This node may have just started, or not hold a space, and what it lacks would be undone.
Unless forced, no cutoff is made while an unreachable member may hold confirmed writes beyond it.

The authors may still be writing, so there are two rounds. The first decides whether a cutoff is safe. The second
carries the administrator's signed notice, on which each member stops accepting writes to these logs.
"""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Annotated, Any, NamedTuple

import msgspec

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.control.server.meetings import PUBLIC, Meetings, is_inside
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.trust.cutoff import Position
from gossamer.mesh.trust.notice import Notice
from gossamer.mesh.trust.privacy import of_space
from gossamer.transport.base import SECOND
from gossamer.transport.identity import NodeId, Origin

POSITIONS = "mesh/trust/positions"
ASK_S = 2.0  # for the answers, and again for the frames that they name. Guess: a removal should not wait long
LOOK_S = 0.05
SPREAD_NS = 5 * SECOND  # guess: for a statement to reach the members while they still hold back
ASKED_MAX = 64  # members that are queried concurrently

_PositionsRequest = tuple[list[bytes] | None, list[bytes], bytes]  # the authors, the offline members, a notice or b""
_Answer = tuple[list[tuple[str, bytes, Annotated[int, msgspec.Meta(ge=0, lt=1 << 42)]]], dict[str, list[bytes]]]


class _Round(NamedTuple):
    """The responses of one round by member, including this node's own."""

    positions: dict[NodeId, list[Position]]
    met: dict[NodeId, dict[str, list[NodeId]]]


class LogPositions:
    """Collects the log positions of all members, and reports those of this node. Refusals raise ``NotSo``."""

    def __init__(self, context: Context) -> None:
        assert context.rights.admission is not None
        self._context = context
        self._admission = context.rights.admission
        self._trust = self._admission.trust
        self._meetings = Meetings(context, self._trust)
        context.serve(POSITIONS, self._answer)

    async def cut(self, keys: Sequence[NodeId] | None, notice: bytes, *, force: bool) -> bytes:
        """Return the cutoff for the logs of ``keys``, or with None for all authors that are not invited to write."""
        trust = self._trust

        def ended(heard: _Round) -> set[NodeId]:
            if keys is not None:
                return set(keys)
            authors = {origin.node for each in heard.positions.values() for _, origin, _ in each}
            return {each for each in authors if each not in trust.invitees or trust.invitees[each].role == "reader"}

        def check(heard: _Round) -> None:
            if not force:
                self._check(ended(heard) - {key for key, each in trust.invitees.items() if each.is_client}, heard)

        heard = await self._collect(keys, notice, check)
        return self._context.node._cuts().of_keys(ended(heard), heard.positions)

    async def cut_of_namespace(
        self, namespace: str, notice: bytes, *, force: bool
    ) -> tuple[bytes, list[tuple[str, int]]]:
        """See ``Cutoffs.of_namespace``. Members that will be inside first get a moment to fetch what others have."""
        context = self._context
        cuts = context.node._cuts()
        keys = [*self._trust.invitees]

        def make(heard: _Round) -> tuple[bytes, list[tuple[str, int]]]:
            try:
                return self._admission.cut_of_namespace(namespace, heard.positions)
            except LookupError as wrong:
                raise NotSo(str(wrong)) from None

        def check(heard: _Round) -> None:
            if not force:
                self._refuse(self._unmet(PUBLIC, (), heard), f" in the namespace {namespace!r}")
            make(heard)
            if not force and not cuts.is_inside(namespace, before, heard.positions):
                raise NotSo(
                    f"no member that will be inside {namespace!r} has its spaces, and outsiders would not pass them "
                    "on. Nothing was changed. Start a node with the role admin, give a running one the grant "
                    f"--namespace {namespace}, or add --force"
                )

        await context.wait_for("first member")
        before = now = (await self._catch_up(keys, self._online(), b"")).positions
        insiders = cuts.insiders(namespace, before)
        until = context.clock() + ASK_S
        while insiders and not cuts.is_inside(namespace, before, now) and context.clock() < until:
            await asyncio.sleep(LOOK_S)
            now = (await self._catch_up(keys, insiders, b"")).positions
        return make(await self._collect(keys, notice, check))

    def _online(self) -> list[NodeId]:
        return [peer.id for peer in self._context.peers.values() if peer.is_present]

    def check_in_time(self, notice: bytes) -> None:
        """Refuse unless the members block these logs for long enough that the announced statement reaches them."""
        if self._context.node._cuts().time_left_ns(self._read(notice)) < SPREAD_NS:
            raise NotSo(
                "the command was aborted, because it took so long that it might undo confirmed writes. Repeat it, or "
                "add --force"
            )

    def _read(self, raw: bytes) -> Notice:
        if (notice := Notice.read(raw, self._trust)) is None:
            raise NotSo("this key is not authorized for this mesh; use the current administrator's key")
        return notice

    async def _collect(self, keys: Sequence[NodeId] | None, raw: bytes, check: Callable[[_Round], None]) -> _Round:
        """Run both rounds, or only the first if there is no notice. ``check`` sees only the positions of the first,
        since an author soon gets ahead of the members that block its log."""
        context = self._context
        await context.wait_for("first member")
        first = await self._catch_up(keys, self._online(), b"")
        check(first)
        if not raw:
            return first
        notice = self._read(raw)
        began = context.clock()
        last = await self._catch_up(keys, sorted(first.positions), raw)
        check(_Round({each: first.positions[each] for each in last.positions}, last.met))
        context.node._cuts().hold_back(notice, round((context.clock() - began) * SECOND))
        return _Round(first.positions | last.positions, last.met)

    def _check(self, authors: Collection[NodeId], heard: _Round) -> None:
        context = self._context
        trust = self._trust
        for namespace in (*sorted(trust.private), PUBLIC):
            if not (writers := [each for each in authors if self._may_have_written(each, namespace)]):
                continue
            where = f" in the private namespace {namespace!r}" if namespace else ""
            if namespace and not is_inside(trust, context.id, namespace):
                raise NotSo(
                    f"{context.node.name} is not{where}, so all writes of the affected member there would be undone. "
                    "Use --data or --join to choose a node in that namespace, such as one with the role admin"
                )
            self._refuse(self._unmet(namespace, writers, heard), where)
        if missed := context.node._cuts().unreported(authors, heard.positions):
            self._refuse(missed[1], f" in the space {missed[0]!r}")

    def _may_have_written(self, key: NodeId, namespace: str) -> bool:
        trust = self._trust
        role = trust.invitees[key].role if key in trust.invitees else "writer"
        if namespace != PUBLIC:
            return role == "admin" or trust.was_granted(key, "namespace", namespace, "read")
        has_grant = any(each.grant.kind in ("space", "namespace") for each in trust.grants_so_far(key))
        return role != "reader" or has_grant or trust.had_secret

    def _unmet(self, namespace: str, authors: Collection[NodeId], heard: _Round) -> list[NodeId]:
        """Return the members that may hold confirmed writes beyond the cutoff, in a namespace's non-partial spaces.
        None do if the authors were met (``meetings.py``). A member that is ahead of the cutoff is not met yet."""
        ahead = {
            member
            for member, stream in self._context.node._cuts().beyond(authors, heard.positions)
            if (of_space(self._trust, stream) or PUBLIC) == namespace
        }
        witnesses = {member for member, met in heard.met.items() if namespace in met} - ahead
        met = witnesses.union(*(heard.met[each][namespace] for each in witnesses)) - ahead
        if authors and met.issuperset(authors):
            return []
        return [each for each in self._members() - met - {*authors} if is_inside(self._trust, each, namespace)]

    def _members(self) -> set[NodeId]:
        """The nodes that are online, or may return with their data."""
        context = self._context
        trust = self._trust
        known = {
            *context.peers,
            *context.members.unheard(),
            *(id for id, it in trust.invitees.items() if not it.is_client),
        }
        known -= {id for id, each in context.peers.items() if not each.has_disk and each.has_ended}
        return {each for each in known if trust.is_member(each) and not context.members.is_retired(each)}

    def _refuse(self, members: Collection[NodeId], where: str) -> None:
        if members:
            standings = self._trust.invitees
            names = sorted(
                standings[id].label if id in standings else self._context.members.name_of(id) for id in members
            )
            raise NotSo(
                f"these members may hold confirmed writes{where} that would be undone: {', '.join(names)}. "
                "Nothing was changed. Start or reconnect them, retire those that are lost, or add --force"
            )

    async def _answer(self, request: Request[Any]) -> _Answer | None:
        authors, offline, raw = msgspec.convert(request.body, _PositionsRequest)
        if raw:
            if (notice := Notice.read(raw, self._trust)) is None:
                return None  # this member counts as unreachable
            self._context.node._cuts().hold_back(notice)
        keys = None if authors is None else [*map(NodeId, authors)]
        held = self._admission.positions(keys, request.sender)
        met = self._meetings.among([*(keys or ()), *map(NodeId, offline)], request.sender)
        positions = [(stream, bytes(origin), seq) for stream, origin, seq in held]
        return positions, {namespace: [*map(bytes, ids)] for namespace, ids in met.items()}

    async def _catch_up(self, keys: Sequence[NodeId] | None, online: Sequence[NodeId], notice: bytes) -> _Round:
        """Ask the members how far they have these logs, and wait a moment for what this node lacks of that."""
        context = self._context
        slots = asyncio.Semaphore(ASKED_MAX)
        heard = _Round({}, {})

        async def ask(member: NodeId) -> None:
            async with slots:
                with suppress(MeshError, ValueError, msgspec.ValidationError):
                    answer = await context.request(member, POSITIONS, body, timeout=ASK_S)
                    held, met = msgspec.convert(answer, _Answer)
                    heard.positions[member] = [(stream, Origin(log), seq) for stream, log, seq in held]
                    heard.met[member] = {namespace: [*map(NodeId, ids)] for namespace, ids in met.items()}

        def is_behind() -> bool:
            held = {(stream, log): seq for stream, log, seq in self._admission.positions(keys, context.id)}
            theirs = (each for it in heard.positions.values() for each in it if context.node._cuts().receives(each[0]))
            return any(held.get((stream, log), 0) < seq for stream, log, seq in theirs)

        offline = sorted(map(bytes, self._members().difference(online)))
        body: _PositionsRequest = (None if keys is None else [*map(bytes, keys)], offline, notice)
        await asyncio.gather(*(ask(each) for each in online if each != context.id))
        await context.progress.wait_until(lambda: not is_behind(), ASK_S)
        heard.positions[context.id] = self._admission.positions(keys, context.id)
        heard.met[context.id] = self._meetings.among([*(keys or ()), *self._members()], context.id)
        return heard
