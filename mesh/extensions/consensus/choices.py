"""Where a mesh keeps its locks and keys: a record in a shared space, which a mesh that never used etcd lacks.

A *store* is ``VOTERS``, or the id that one etcd cluster holds below one prefix. A choice replaces all those that its
author knew. So a deliberate move leaves one store, and meshes that chose apart have several when they meet.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import TypeVar

from msgspec import DecodeError, Struct, msgpack

from mesh.core.extension import Context
from mesh.extensions.consensus.base.names import CHOICES

T = TypeVar("T")
VOTERS = "voters"
LOCATIONS_MAX = 4  # per store; the oldest is forgotten


class Choice(Struct, frozen=True):
    """``replaces`` has the keys of choices, and the ids of groups of voters."""

    store: str
    replaces: tuple[str, ...]


class Location(Struct, frozen=True):
    """``member`` has reached a store at ``url``, which has no user, password or file."""

    url: str
    member: str


class Choices:
    """Reads the space at each use, and creates it only to write."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def _read(self, name: str, kind: type[T]) -> dict[str, T]:
        space = self._context.node._held(CHOICES)
        entries = None if space is None else space.get(name)
        found = {}
        for key, raw in entries.items() if isinstance(entries, dict) else ():
            with suppress(DecodeError, TypeError):  # no member of this version has written it
                found[key] = msgpack.decode(raw, type=kind)
        return found

    def stores(self, groups: Collection[str]) -> set[str]:
        """Those that count, given the ``groups`` of voters. It is empty if no choice was made."""
        choices = self._read("choices", Choice)
        replaced = {key for choice in choices.values() for key in choice.replaces}
        stores = {choice.store for key, choice in choices.items() if key not in replaced}
        if choices and not replaced.issuperset(groups):
            stores.add(VOTERS)
        return stores

    def locations(self, store: str) -> list[Location]:
        """The newest first."""
        return self._read("locations", list[Location]).get(store, [])

    def describe(self, store: str) -> str:
        """For an error."""
        if store == VOTERS:
            return "its voters"
        return next((f"{it.url} (as {it.member} does)" for it in self.locations(store)), "an etcd cluster")

    def choose(self, store: str, groups: Collection[str]) -> None:
        """Make ``store`` the only one. Raises what a write raises."""
        choice = Choice(store, (*self._read("choices", Choice), *groups))
        key = self._context.entropy(8).hex()
        self._context.space(CHOICES).map("choices")[key] = msgpack.encode(choice)

    def add_location(self, store: str, url: str) -> None:
        """Raises what a write raises."""
        known = self.locations(store)
        if all(location.url != url for location in known):
            newest = [Location(url, self._context.node.name), *known][:LOCATIONS_MAX]
            self._context.space(CHOICES).map("locations")[store] = msgpack.encode(newest)
