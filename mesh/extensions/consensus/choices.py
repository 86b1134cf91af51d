"""Records in a shared space whether a mesh keeps its locks and keys on its own Raft voters or in etcd.

A store is named by ``VOTERS``, or by the id that an etcd cluster holds below one prefix. A mesh that never used etcd
has no such record. A choice replaces all those that its author knew. So a deliberate move leaves one store, and
partitions that chose independently have several when they merge.
"""

from collections.abc import Collection
from contextlib import suppress

from msgspec import DecodeError, Struct, msgpack

from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.base.names import CHOICES

VOTERS = "voters"
LOCATIONS_MAX = 4  # per store; the oldest is forgotten


class Choice(Struct, frozen=True):
    """One choice of a store. ``replaces`` has the keys of earlier choices, and the ids of Raft groups."""

    store: str
    replaces: tuple[str, ...]


class Location(Struct, frozen=True):
    """``member`` has reached a store at ``url``, which has no user, password or file."""

    url: str
    member: str


class Choices:
    """The recorded choices of a store. Their space is read at each use, and created only by a write."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def _read[T](self, name: str, kind: type[T]) -> dict[str, T]:
        space = self._context.node._held(CHOICES)
        entries = None if space is None else space.get(name)
        found = {}
        for key, raw in entries.items() if isinstance(entries, dict) else ():
            with suppress(DecodeError, TypeError):  # no member of this version has written it
                found[key] = msgpack.decode(raw, type=kind)
        return found

    def stores(self, groups: Collection[str]) -> set[str]:
        """Return the stores that no choice has replaced, given the Raft ``groups``. Empty if no choice was made."""
        choices = self._read("choices", Choice)
        replaced = {key for choice in choices.values() for key in choice.replaces}
        stores = {choice.store for key, choice in choices.items() if key not in replaced}
        if choices and not replaced.issuperset(groups):
            stores.add(VOTERS)
        return stores

    def locations(self, store: str) -> list[Location]:
        """Return the recorded addresses of a store, the newest first."""
        return self._read("locations", list[Location]).get(store, [])

    def describe(self, store: str) -> str:
        """Describe a store for an error message."""
        if store == VOTERS:
            return "its voters"
        return next((f"{it.url} (as {it.member} does)" for it in self.locations(store)), "an etcd cluster")

    def choose(self, store: str, groups: Collection[str]) -> None:
        """Make ``store`` the only one. Raises what a write raises."""
        choice = Choice(store, (*self._read("choices", Choice), *groups))
        key = self._context.entropy(8).hex()
        self._context.space(CHOICES).map("choices")[key] = msgpack.encode(choice)

    def add_location(self, store: str, url: str) -> None:
        """Record an address of a store. Raises the errors of a write to a space."""
        known = self.locations(store)
        if all(location.url != url for location in known):
            newest = [Location(url, self._context.node.name), *known][:LOCATIONS_MAX]
            self._context.space(CHOICES).map("locations")[store] = msgpack.encode(newest)
