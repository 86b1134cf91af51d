"""The interface of a registry, its entries, and its drivers."""

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from typing import Self

import msgspec

from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.drivers import Drivers

__all__ = ["Registry", "RegistryEntry", "register_registry"]

ENTRIES_MAX = 4096  # per listing, as many as a node remembers members; further ones are left out
DEFAULT_NAME = "gossamer"  # name of the prefix, service or path, if the URL has none
TTL_S = 15.0  # a node renews its entry three times as often


@dataclass(frozen=True, slots=True)
class RegistryEntry:
    """One node in a registry. It is only a hint: the handshake decides who becomes a member.

    - ``addresses``: ``HOST:PORT``, the best first. An entry without a valid one is ignored.
    - ``node``: the node's id as text, or empty if the registry does not know it.
    - ``mesh``: the name of its mesh. Other meshes ignore the entry, unless this is empty.
    - ``name``, ``agents``: for people and other programs. An agent outside of the default namespace is
      ``NAMESPACE/NAME``.
    """

    addresses: tuple[str, ...]
    node: str = ""
    mesh: str = ""
    name: str = ""
    agents: tuple[str, ...] = ()


class Registry:
    """A list of nodes that is kept outside of the mesh. Subclass it, and pass an object in ``Node(bootstrap=[…])``.

    The node enters it with ``async with`` before use. If a method raises or hangs, the node leaves it, and enters it
    again after a pause. A list that the node cannot write needs only ``entries``. No method may block the event loop.

    A node reads at most 4,096 entries, and ignores those of other meshes. Its own entry names at most 256 agents.
    """

    async def __aenter__(self) -> Self:
        """Connect."""
        return self

    async def __aexit__(self, *error: object) -> None:
        """Disconnect. What was announced may remain until it expires."""

    async def entries(self) -> Sequence[RegistryEntry]:
        """The entries that have not expired, of all meshes."""
        raise NotImplementedError(f"{type(self).__name__} needs the method entries()")

    async def announce(self, entry: RegistryEntry, ttl: float) -> None:
        """Create, change or renew the entry of ``entry.node``. Without a renewal it expires after ``ttl`` seconds."""

    async def withdraw(self, entry: RegistryEntry) -> None:
        """Remove the entry of ``entry.node``, if there is one."""


REGISTRIES = Drivers[Registry](
    "registry",
    {
        "consul": "gossamer.mesh.integrations.registries.consul:ConsulRegistry",
        "dns": "gossamer.mesh.integrations.registries.dns:DnsRegistry",
        "etcd": "gossamer.mesh.integrations.registries.etcd:EtcdRegistry",
        "zookeeper": "gossamer.mesh.integrations.registries.zookeeper:ZooKeeperRegistry[zookeeper]",
    },
)


def register_registry(scheme: str, driver: Callable[[Url], Registry]) -> None:
    """Let ``bootstrap``, ``join`` and ``--join`` accept URLs with ``scheme``, in this process.

    ``driver`` is called for each connection, and once to check the URL. It must do no I/O.
    """
    REGISTRIES.register(scheme, driver)


def ttl_of(url: Url) -> float:
    """The option ``ttl`` in seconds. Raises ``InvalidUrl``."""
    return url.number("ttl", TTL_S, least=1, most=3600)


def to_json(entry: RegistryEntry) -> bytes:
    return json.dumps(asdict(entry), separators=(",", ":")).encode()  # msgspec refuses subclasses of str


def from_json(raw: bytes) -> RegistryEntry:
    """Decode an entry. Any other data under the same prefix gives an entry without addresses."""
    try:
        return msgspec.json.decode(raw, type=RegistryEntry)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return RegistryEntry(())
