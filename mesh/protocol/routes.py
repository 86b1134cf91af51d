"""To whom this node pushes a log's frames, and whom it only tells of them: Plumtree's eager and lazy peers.

A tree for every origin. What differs from the default is kept: an origin's own frames are eager to all its links; above
a full mesh those of others are so to a few links, which are another choice for every origin, and follow the tree from
then on.
"""

from __future__ import annotations

from typing import TypeAlias

from mesh.protocol.effects import TRANSIENT, Slot
from mesh.protocol.hyparview import HyParView
from mesh.transport.identity import NodeId, Origin

# The eager and the lazy neighbours for a log, in the order of the links; its author has it and is in none.
Route: TypeAlias = tuple[tuple[NodeId, ...], tuple[NodeId, ...]]


class Routes:
    """State: per origin the links that were set, per link what it missed and whom it listens to; all go with the link.

    ``to`` is asked for every frame, so its answers are kept until anything they rest on changes.
    """

    __slots__ = (
        "_behind", "_first_links", "_fresh", "_known", "_links", "_listeners", "_me", "_origins_max", "_overlay",
        "_trees", "_was_full_mesh",
    )  # fmt: skip

    def __init__(self, me: NodeId, overlay: HyParView, *, first_links: int, origins_max: int) -> None:
        self._me, self._overlay, self._links = me, overlay, overlay.links
        self._first_links, self._origins_max = first_links, origins_max
        self._trees: dict[Origin, dict[NodeId, bool]] = {}  # origin -> peer -> eager; what differs from the default
        self._behind: dict[NodeId, dict[Slot, None]] = {}  # missed a push: pushing on would only make gaps
        self._fresh: dict[NodeId, None] = {}  # linked, and not heard yet what it holds of our own logs
        self._listeners: dict[NodeId, bytes] = {}  # who is told by this node, and of whose writes; empty: everybody's
        self._known: dict[str, dict[Origin, Route]] = {}  # by log
        self._was_full_mesh = True

    def explain(self) -> dict[str, object]:
        """Sizes of the tables, as plain values."""
        return {
            "trees": len(self._trees),
            "behind": {str(peer): len(slots) for peer, slots in self._behind.items() if slots},
        }

    @property
    def is_behind(self) -> bool:
        """Whether some peer was refused a push, or is being served what it pulled."""
        return any(self._behind.values())

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        """There is a link to ``peer``."""
        self._behind[peer] = {}
        self._fresh[peer] = None
        self._known.clear()

    def lost(self, peer: NodeId) -> None:
        """It ended."""
        self._behind.pop(peer, None)
        self._fresh.pop(peer, None)
        self._listeners.pop(peer, None)
        for tree in self._trees.values():
            tree.pop(peer, None)
        self._trees = {origin: tree for origin, tree in self._trees.items() if tree}
        self._known.clear()

    def compared(self, peer: NodeId) -> None:
        """``peer`` has said what it holds. Until then nothing of our own was pushed to it: it may know another history
        of our log, when this disk is a restored backup."""
        if peer in self._fresh:
            del self._fresh[peer]
            self._known.clear()

    def listens(self, peer: NodeId, of: bytes | None) -> None:
        """``peer`` wants to be told of what ``of`` writes; empty: anybody; ``None``: no longer."""
        if of is None:
            self._listeners.pop(peer, None)
        else:
            self._listeners[peer] = of
        self._known.clear()

    def missed(self, peer: NodeId, slot: Slot) -> None:
        """``peer`` lacks a frame of ``slot``: until it was given that, more would not fit."""
        self._behind[peer][slot] = None
        self._changed(slot.origin)

    def caught_up(self, peer: NodeId, slot: Slot) -> None:
        """``peer`` was given what is held of ``slot``."""
        if slots := self._behind.get(peer):
            slots.pop(slot, None)
            self._changed(slot.origin)

    # -- logs --------------------------------------------------------------------------------------------------------

    def fork(self, origin: Origin) -> None:
        """Nothing more of ``origin`` is pushed."""
        self._trees.pop(origin, None)
        for peer, slots in self._behind.items():
            self._behind[peer] = {slot: None for slot in slots if slot.origin != origin}
        self._known.clear()

    def forget(self, slot: Slot) -> None:
        """A log is no longer kept here."""
        for slots in self._behind.values():
            slots.pop(slot, None)
        self._known.pop(slot.stream, None)

    def set(self, origin: Origin, peer: NodeId, eager: bool) -> None:
        """From now on ``peer`` gets frames of ``origin`` at once, or is only told."""
        tree = self._trees.pop(origin, None) or self._first_tree(origin)
        tree[peer] = eager
        self._keep(origin, tree)

    def is_eager(self, origin: Origin, peer: NodeId) -> bool:
        """Above a full mesh: whether ``peer`` gets frames of ``origin`` at once."""
        return self._trees.get(origin, {}).get(peer, True)

    def _keep(self, origin: Origin, tree: dict[NodeId, bool]) -> None:
        self._trees[origin] = tree
        self._changed(origin)
        if len(self._trees) > self._origins_max:
            oldest = next(iter(self._trees))
            del self._trees[oldest]
            self._changed(oldest)

    def _first_tree(self, origin: Origin) -> dict[NodeId, bool]:
        """How the tree of ``origin`` begins: some links are eager, chosen by its key and so at random everywhere."""
        peers, eager = list(self._links), self._first_links
        if len(peers) <= eager or self._overlay.is_full_mesh or origin.node == self._me:
            return {}
        first = int.from_bytes(origin[:4], "big") % len(peers)
        return dict.fromkeys((peers + peers)[first + eager : first + len(peers)], False)

    def to(self, slot: Slot) -> Route:
        """Who gets a new frame of ``slot``, and who is told."""
        is_full_mesh = self._overlay.is_full_mesh
        if is_full_mesh is not self._was_full_mesh:
            self._was_full_mesh = is_full_mesh
            self._known.clear()
        try:
            return self._known[slot.stream][slot.origin]
        except KeyError:
            route = self._known.setdefault(slot.stream, {})[slot.origin] = self.find(slot)
            return route

    def _changed(self, origin: Origin) -> None:
        for routes in self._known.values():
            routes.pop(origin, None)

    def find(self, slot: Slot) -> Route:
        """The same, worked out anew."""
        is_full_mesh = self._overlay.is_full_mesh
        author, chosen = slot.origin.node, self._trees.get(slot.origin)
        if chosen is None:
            chosen = self._first_tree(slot.origin)
            if chosen:
                self._keep(slot.origin, chosen)
        is_own = author == self._me and not slot.stream.startswith(TRANSIENT)
        usually = author == self._me or not is_full_mesh
        eager: tuple[NodeId, ...] = ()
        lazy: tuple[NodeId, ...] = ()
        listeners = self._listeners
        for peer in self._links:
            if peer == author:
                continue
            if ((behind := self._behind[peer]) and slot in behind) or (is_own and peer in self._fresh):
                lazy += (peer,)
            elif chosen.get(peer, usually):
                eager += (peer,)
            elif peer in listeners and listeners[peer] in (b"", author):
                lazy += (peer,)
            elif self._overlay.may_be_hub(peer):
                lazy += (peer,)  # it listens to a few links only, which may all lead to other sites
        return eager, lazy
