"""Plumtree's eager and lazy peers: which links get the frames of a log, and which get only announcements.

Each origin has its own tree, of which only the differences from the default are stored. By default a node pushes its
own frames to all links. It relays those of others to no link in a full mesh, and to a few in a larger one.
"""

from typing import TypeAlias

from gossamer.mesh.protocol.effects import TRANSIENT, Slot
from gossamer.mesh.protocol.hyparview import HyParView
from gossamer.transport.identity import NodeId, Origin

# The eager and the lazy peers of a log, in the order of the links. The log's author is in neither.
Route: TypeAlias = tuple[tuple[NodeId, ...], tuple[NodeId, ...]]


class Routes:
    """This node's part of each broadcast tree.

    ``to`` is called for every frame, so it caches its results. Each method that changes an input of ``find`` has to
    invalidate that cache.
    """

    __slots__ = (
        "_behind",
        "_cache",
        "_first_links",
        "_fresh",
        "_links",
        "_listeners",
        "_me",
        "_origins_max",
        "_overlay",
        "_trees",
        "_was_full_mesh",
    )  # fmt: skip

    def __init__(self, me: NodeId, overlay: HyParView, *, first_links: int, origins_max: int) -> None:
        self._me = me
        self._overlay = overlay
        self._links = overlay.links
        self._first_links = first_links
        self._origins_max = origins_max
        self._trees: dict[Origin, dict[NodeId, bool]] = {}  # whether a peer is eager; least recently changed tree first
        self._behind: dict[NodeId, dict[Slot, None]] = {}  # the logs of which each peer has missed a frame
        self._fresh: dict[NodeId, None] = {}  # new peers that have not yet reported what they hold
        self._listeners: dict[NodeId, bytes] = {}  # the author that each wants ihaves for; empty for all authors
        self._cache: dict[str, dict[Origin, Route]] = {}  # by stream and origin
        self._was_full_mesh = True  # when the cache was filled

    def explain(self) -> dict[str, object]:
        """Sizes of the tables, as plain values."""
        return {
            "trees": len(self._trees),
            "behind": {str(peer): len(slots) for peer, slots in self._behind.items() if slots},
        }

    @property
    def is_behind(self) -> bool:
        """Whether some peer has missed a push, or is being sent the frames that it requested."""
        return any(self._behind.values())

    # -- links -------------------------------------------------------------------------------------------------------

    def linked(self, peer: NodeId) -> None:
        self._behind[peer] = {}
        self._fresh[peer] = None
        self._cache.clear()

    def lost(self, peer: NodeId) -> None:
        self._behind.pop(peer, None)
        self._fresh.pop(peer, None)
        self._listeners.pop(peer, None)
        for tree in self._trees.values():
            tree.pop(peer, None)
        self._trees = {origin: tree for origin, tree in self._trees.items() if tree}
        self._cache.clear()

    def compared(self, peer: NodeId) -> None:
        """Begin to push this node's own frames to ``peer``, which has reported what it holds.

        That was not safe before: if this node runs on a restored backup, the peer may have another history of its log.
        """
        if peer in self._fresh:
            del self._fresh[peer]
            self._cache.clear()

    def listens(self, peer: NodeId, of: bytes | None) -> None:
        """Announce the writes of the node ``of`` to ``peer``. Empty bytes mean all nodes, and None means none."""
        if of is None:
            self._listeners.pop(peer, None)
        else:
            self._listeners[peer] = of
        self._cache.clear()

    def missed(self, peer: NodeId, slot: Slot) -> None:
        """Stop pushing ``slot`` to ``peer``. It lacks a frame, so it could not apply later ones."""
        self._behind[peer][slot] = None
        self._invalidate(slot.origin)

    def caught_up(self, peer: NodeId, slot: Slot) -> None:
        """Resume pushing ``slot`` to ``peer``."""
        if slots := self._behind.get(peer):
            slots.pop(slot, None)
            self._invalidate(slot.origin)

    # -- logs --------------------------------------------------------------------------------------------------------

    def fork(self, origin: Origin) -> None:
        """Forget the tree of ``origin``, whose log has forked."""
        self._trees.pop(origin, None)
        for peer, slots in self._behind.items():
            self._behind[peer] = {slot: None for slot in slots if slot.origin != origin}
        self._cache.clear()

    def forget(self, slot: Slot) -> None:
        for slots in self._behind.values():
            slots.pop(slot, None)
        self._cache.pop(slot.stream, None)

    def set(self, origin: Origin, peer: NodeId, eager: bool) -> None:
        """Make ``peer`` eager or lazy in the tree of ``origin``."""
        tree = self._trees.pop(origin, None) or self._first_tree(origin)
        tree[peer] = eager
        self._keep(origin, tree)

    def is_eager(self, origin: Origin, peer: NodeId) -> bool:
        """Whether ``peer`` is eager in the tree of ``origin``. It does not apply to a full mesh."""
        return self._trees.get(origin, {}).get(peer, True)

    def _keep(self, origin: Origin, tree: dict[NodeId, bool]) -> None:
        self._trees[origin] = tree
        self._invalidate(origin)
        if len(self._trees) > self._origins_max:
            oldest = next(iter(self._trees))
            del self._trees[oldest]
            self._invalidate(oldest)

    def _first_tree(self, origin: Origin) -> dict[NodeId, bool]:
        """Return the initial tree of ``origin``, in which all links but ``first_links`` are lazy."""
        peers = list(self._links)
        eager = self._first_links
        if len(peers) <= eager or self._overlay.is_full_mesh or origin.node == self._me:
            return {}
        # The origin's key serves as a random number, so the trees of different origins use different links.
        first = int.from_bytes(origin[:4], "big") % len(peers)
        return dict.fromkeys((peers + peers)[first + eager : first + len(peers)], False)

    def to(self, slot: Slot) -> Route:
        """Return the eager and the lazy peers for a new frame of ``slot``."""
        is_full_mesh = self._overlay.is_full_mesh
        if is_full_mesh is not self._was_full_mesh:
            self._was_full_mesh = is_full_mesh
            self._cache.clear()
        try:
            return self._cache[slot.stream][slot.origin]
        except KeyError:
            route = self._cache.setdefault(slot.stream, {})[slot.origin] = self.find(slot)
            return route

    def _invalidate(self, origin: Origin) -> None:
        for routes in self._cache.values():
            routes.pop(origin, None)

    def find(self, slot: Slot) -> Route:
        """Compute the result of ``to`` without the cache."""
        is_full_mesh = self._overlay.is_full_mesh
        author = slot.origin.node
        tree = self._trees.get(slot.origin)
        if tree is None:
            tree = self._first_tree(slot.origin)
            if tree:
                self._keep(slot.origin, tree)
        is_own = author == self._me and not slot.stream.startswith(TRANSIENT)
        is_eager_by_default = author == self._me or not is_full_mesh
        eager: tuple[NodeId, ...] = ()
        lazy: tuple[NodeId, ...] = ()
        listeners = self._listeners
        for peer in self._links:
            if peer == author:
                continue
            behind = self._behind[peer]
            if (behind and slot in behind) or (is_own and peer in self._fresh):
                lazy += (peer,)
            elif tree.get(peer, is_eager_by_default):
                eager += (peer,)
            elif peer in listeners and listeners[peer] in (b"", author):
                lazy += (peer,)
            elif self._overlay.may_be_hub(peer):
                # This may be the only link out of a site behind NAT. The hub gets announcements without asking, since
                # the few peers that it listens to may all be in other sites.
                lazy += (peer,)
        return eager, lazy
