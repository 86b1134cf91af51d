"""Validates the entries of a service registry, which any program may have written, and extracts addresses to dial."""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice

from gossamer.mesh.integrations.registries.registry import ENTRIES_MAX, RegistryEntry
from gossamer.transport.address import split_address
from gossamer.transport.base import Hint
from gossamer.transport.dialing.candidates import ADDRESSES_MAX
from gossamer.transport.identity import NodeId

SOURCE = "registry"


@dataclass(slots=True)
class Listing:
    """The result of a lookup: one of ``hints`` for each usable entry of this mesh, and counts of the other entries."""

    hints: list[Hint] = field(default_factory=list)
    of_other_meshes: int = 0
    unusable: int = 0

    @classmethod
    def of(cls, entries: Iterable[RegistryEntry], mesh: str) -> Listing:
        found = cls()
        for entry in islice(entries, ENTRIES_MAX):
            if not isinstance(entry, RegistryEntry) or isinstance(entry.addresses, str):
                raise TypeError('entries() must return objects such as RegistryEntry(addresses=("HOST:PORT",))')
            if entry.mesh not in ("", mesh):
                found.of_other_meshes += 1
            elif addresses := tuple(filter(_is_address, entry.addresses[:ADDRESSES_MAX])):
                found.hints.append(Hint(SOURCE, addresses, _node_id(entry.node)))
            else:
                found.unusable += 1
        return found

    def __str__(self) -> str:
        others = {"of other meshes": self.of_other_meshes, "unusable": self.unusable}
        own = f"{len(self.hints)} {'entry' if len(self.hints) == 1 else 'entries'}"
        return ", ".join([own, *(f"{count} {words}" for words, count in others.items() if count)])


def _is_address(text: str) -> bool:
    with suppress(ValueError, TypeError):
        return split_address(text)[1] > 0 and text.isascii() and text.isprintable()
    return False


def _node_id(text: str) -> NodeId | None:
    with suppress(ValueError):
        return NodeId.parse(text)
    return None
