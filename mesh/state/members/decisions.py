"""Decisions for the whole mesh: retired members and dropped spaces.

Decisions are shared state themselves, in a space of the mesh's own: so every member hears of them, one that was away
too, and both sides of a cut agree in the end. One key for each:

    member ID     a flag: that member does not come back. If it does all the same, it takes the flag away itself
    older ID      a flag: that member was seen with protocol version 2. Never set here (see ``clear_older``)
    space NAME    a multi-value register: how often that space was dropped (``generations.py``); the highest counts

A decision is acted upon once it is on disk here: nothing is removed for one that this node could still forget.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable

from crdt import Document
from mesh.base.errors import MeshError, SpaceReadOnly
from mesh.protocol.generations import GENERATION_MAX, MARK_BYTES_MAX, Generations
from mesh.state.disk.volume import VolumeFull
from mesh.state.replica.replica import Replica
from mesh.state.replica.watch import Watch
from mesh.transport.frame import STREAM_BYTES_MAX
from mesh.transport.identity import NodeId
from mesh.trust.privacy import of_space
from mesh.trust.trust import Trust

SPACE = "gossamer.decisions"
MEMBER, DROPPED = "member ", "space "
OLDER = "older "
DELETE_S = 10.0  # guess: for the disk to remove a large space
RETRY_S = 0.2


class Decisions:
    """``open_space`` finds or makes the replica of ``SPACE``, which comes by ``attach`` as soon as there is one.
    ``on_retired`` is called when members were retired or are back, ``on_dropped`` with a name and the generation before
    which its streams are over."""

    def __init__(
        self, me: NodeId, open_space: Callable[[], Replica], *, on_retired: Callable[[], None],
        on_dropped: Callable[[str, int], None], trust: Trust | None = None,
    ) -> None:  # fmt: skip
        self._trust = trust
        self._me, self._open, self._on_retired, self._on_dropped = me, open_space, on_retired, on_dropped
        self._retired: set[NodeId] = set()
        self._is_flagged_older = False
        self._changes: Watch | None = None
        self.generations = Generations()

    def attach(self, replica: Replica) -> None:
        """``replica`` holds the decisions from now on."""
        self._changes = Watch(replica.watches, None, replica.services.config.watch_events_max)
        self._read(replica.doc, replica.doc.live_keys())

    def is_retired(self, node: NodeId) -> bool:
        return node in self._retired

    def look(self) -> None:
        """Act upon what was decided since the last time, once all of it is on disk."""
        if self._changes is None:
            return
        own, doc = self._open().writer.own, self._doc
        if own.saved.seq >= doc.clock.get(own.actor, 0):
            self._read(doc, dict.fromkeys(event.key for event in self._changes.take_all()))

    def _read(self, doc: Document, keys: Iterable[str]) -> None:
        """Any member can write anything here: what is no decision is passed over."""
        were_retired = set(self._retired)
        for key in keys:
            value = doc.get(key)
            if key.startswith(MEMBER):
                with contextlib.suppress(ValueError):
                    node = NodeId.parse(key.removeprefix(MEMBER))
                    (self._retired.add if value is True else self._retired.discard)(node)
            elif key == f"{OLDER}{self._me}":
                self._is_flagged_older = value is True
            elif key.startswith(DROPPED):
                generation = min(_generation(value), self._limit(name := key.removeprefix(DROPPED)))
                if name != SPACE and self.generations.raise_to(name, generation):
                    self._on_dropped(name, generation)
        if self._retired != were_retired:
            self._on_retired()

    def _limit(self, name: str) -> int:
        """The last generation that counts."""
        if self._trust is None or of_space(self._trust, name) is None:
            return GENERATION_MAX
        return self._trust.private_drops.get(name, 0)

    def undecided(self) -> list[tuple[str, int]]:
        """The spaces that were dropped here more often than the decisions say, and what these say."""
        values = {} if self._changes is None else self._doc.value
        decided = ((name, min(_generation(values.get(DROPPED + name)), self._limit(name))) for name in self.generations)
        return [(name, generation) for name, generation in decided if generation < self.generations[name]]

    def retire(self, node: NodeId) -> None:
        """``node`` does not come back. Raises what a write raises."""
        self._doc.flag(f"{MEMBER}{node}").enable()
        self._retired.add(node)  # at once: should the disk refuse it, that is a change, too
        self._on_retired()

    def clear_older(self) -> None:
        """Take this node's flag away. A member that heeds it prunes no log and admits no replica while it is on."""
        if self._is_flagged_older:
            with contextlib.suppress(MeshError):  # this node may not write at present: next time
                self._doc.flag(f"{OLDER}{self._me}").disable()

    def return_(self) -> None:
        """This node is here: if it is retired, that was too early."""
        if self._me in self._retired:
            with contextlib.suppress(MeshError):  # the disk refuses writes at present: next time
                self._doc.flag(f"{MEMBER}{self._me}").disable()

    async def drop(self, name: str) -> None:
        """Begin the next generation of ``name``. When this returns it is on disk here, and was acted upon. Raises what
        a write raises, and ``ValueError`` for a name that has no room for the number."""
        if self._limit(name) < GENERATION_MAX:
            raise ValueError(f"space {name!r} is private, and cannot be dropped: delete its keys instead")
        generation = self.generations[name] + 1
        if generation > GENERATION_MAX or len(name.encode()) > STREAM_BYTES_MAX - MARK_BYTES_MAX:
            raise ValueError(f"space {name!r} cannot be dropped: that takes a name of at most 121 bytes")
        try:
            await self._write_drop(name, generation)
        except SpaceReadOnly:
            services = self._open().services
            may_decide = services.rights is None or services.rights.writes(self._me, SPACE)
            if not (may_decide and isinstance(services.journal.fault, VolumeFull)):
                raise
            await self._drop_on_full_volume(name, generation)

    async def _drop_on_full_volume(self, name: str, generation: int) -> None:
        """Remove this node's copy first, since the decision needs some of its space."""
        if self.generations.raise_to(name, generation):
            self._on_dropped(name, generation)
        services = self._open().services
        for _ in range(int((services.config.retry_max_s + DELETE_S) / RETRY_S)):
            await services.env.sleep(RETRY_S)
            with contextlib.suppress(SpaceReadOnly):
                await self._write_drop(name, generation)
                return
        raise VolumeFull(
            f"the disk is still full, so the drop of {name!r} is not stored. "
            "Restart this node and drop a larger space first, or free other space"
        )

    async def _write_drop(self, name: str, generation: int) -> None:
        self._doc.multi_value(f"{DROPPED}{name}").set(generation)
        await self._open().writer.flush()

    @property
    def _doc(self) -> Document:
        return self._open().doc


def _generation(value: object) -> int:
    numbers = value if isinstance(value, list) else ()
    return max((each for each in numbers if type(each) is int and 0 < each <= GENERATION_MAX), default=0)
