"""Replicates administrative decisions to the whole mesh: which members are retired, and which spaces are dropped.

Decisions are stored in an internal space. So they reach every member, even one that was offline, and both sides of a
partition converge. Each decision has one key:

    member ID     a flag: that member is retired. If it returns after all, it clears the flag itself
    older ID      a flag that data of format 4 may have; it is ignored
    space NAME    a multi-value register: how often that space was dropped (``generations.py``); the highest counts

A node acts on its own drop only after that is on disk, so that it deletes nothing for a decision that it could lose.
The exception is a full volume, on which the decision cannot be stored before the space is deleted.
"""

import contextlib
from collections.abc import Callable, Iterable

from gossamer.crdt import Document
from gossamer.mesh.base.errors import MeshError, SpaceReadOnly
from gossamer.mesh.protocol.generations import GENERATION_MAX, SUFFIX_BYTES_MAX, Generations
from gossamer.mesh.state.disk.volume import VolumeFull
from gossamer.mesh.state.replica.replica import Replica
from gossamer.mesh.state.replica.watch import Watch
from gossamer.mesh.trust.privacy import of_space
from gossamer.mesh.trust.trust import Trust
from gossamer.transport.frame import STREAM_BYTES_MAX
from gossamer.transport.identity import NodeId

SPACE = "gossamer.decisions"
MEMBER = "member "
DROPPED = "space "
DELETE_S = 10.0  # guess: for the disk to remove a large space
RETRY_S = 0.2


class Decisions:
    """Writes decisions, and reports those that arrive."""

    def __init__(
        self,
        me: NodeId,
        open_space: Callable[[], Replica],
        *,
        on_retired: Callable[[], None],
        on_dropped: Callable[[str, int], None],
        trust: Trust | None = None,
    ) -> None:
        self._me = me
        self._open = open_space  # returns the replica of ``SPACE``; if it has to create it, it calls ``attach``
        self._on_retired = on_retired  # members were retired, or have returned
        self._on_dropped = on_dropped  # receives the name of a space and its new generation
        self._trust = trust
        self._retired: set[NodeId] = set()
        self._changes: Watch | None = None  # the decisions that were not acted on yet
        self.generations = Generations()

    def attach(self, replica: Replica) -> None:
        """Read the decisions in ``replica``, and watch it from now on."""
        self._changes = Watch(replica.watches, None, replica.services.config.watch_events_max)
        self._read(replica.doc, replica.doc.live_keys())

    def is_retired(self, node: NodeId) -> bool:
        return node in self._retired

    def apply_new(self) -> None:
        """Act on the new decisions, unless one of this node is not on disk yet."""
        if self._changes is None:
            return
        own = self._open().writer.own
        doc = self._doc
        if own.saved.seq >= doc.clock.get(own.actor, 0):
            self._read(doc, dict.fromkeys(event.key for event in self._changes.take_all()))

    def _read(self, doc: Document, keys: Iterable[str]) -> None:
        """Act on the values of ``keys``. Malformed ones are ignored, since a member can write anything here."""
        were_retired = set(self._retired)
        for key in keys:
            value = doc.get(key)
            if key.startswith(MEMBER):
                with contextlib.suppress(ValueError):
                    node = NodeId.parse(key.removeprefix(MEMBER))
                    if value is True:
                        self._retired.add(node)
                    else:
                        self._retired.discard(node)
            elif key.startswith(DROPPED):
                name = key.removeprefix(DROPPED)
                generation = min(_generation(value), self._limit(name))
                if name != SPACE and self.generations.raise_to(name, generation):
                    self._on_dropped(name, generation)
        if self._retired != were_retired:
            self._on_retired()

    def _limit(self, name: str) -> int:
        """Return the highest generation that counts. A space cannot be dropped after it has become private."""
        if self._trust is None or of_space(self._trust, name) is None:
            return GENERATION_MAX
        return self._trust.private_drops.get(name, 0)

    def undecided(self) -> list[tuple[str, int]]:
        """Return the name and decided generation of each space that has a higher generation on this node."""
        values = {} if self._changes is None else self._doc.value
        decided = ((name, min(_generation(values.get(DROPPED + name)), self._limit(name))) for name in self.generations)
        return [(name, generation) for name, generation in decided if generation < self.generations[name]]

    def retire(self, node: NodeId) -> None:
        """Declare that ``node`` will not return. Raises what a write raises."""
        self._doc.flag(f"{MEMBER}{node}").enable()
        self._retired.add(node)  # safe before the commit: if the write is undone, the watch reports that too
        self._on_retired()

    def clear_retired(self) -> None:
        """Undo the retirement of this node, which has evidently returned."""
        if self._me in self._retired:
            with contextlib.suppress(MeshError):  # the next round of clean-up tries again
                self._doc.flag(f"{MEMBER}{self._me}").disable()

    async def drop(self, name: str) -> None:
        """Begin the next generation of ``name``, and wait until that is on disk and has taken effect.

        Raises what a write raises, and ``ValueError`` if the space is private or its name is too long.
        """
        if self._limit(name) < GENERATION_MAX:
            raise ValueError(f"space {name!r} is private, and cannot be dropped: delete its keys instead")
        generation = self.generations[name] + 1
        if generation > GENERATION_MAX or len(name.encode()) > STREAM_BYTES_MAX - SUFFIX_BYTES_MAX:
            raise ValueError(f"space {name!r} cannot be dropped: its name must be at most 121 bytes")
        try:
            await self._write_drop(name, generation)
        except SpaceReadOnly:
            services = self._open().services
            may_decide = services.rights is None or services.rights.writes(self._me, SPACE)
            if not (may_decide and isinstance(services.journal.fault, VolumeFull)):
                raise
            await self._drop_on_full_volume(name, generation)

    async def _drop_on_full_volume(self, name: str, generation: int) -> None:
        """Delete this node's copy first, to free disk space for the decision."""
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
    return max((number for number in numbers if type(number) is int and 0 < number <= GENERATION_MAX), default=0)
