"""Dialers with doors in one town: in memory, in virtual time."""

from __future__ import annotations

from gossamer.transport.base import MILLISECOND
from gossamer.transport.config import DialerConfig
from gossamer.transport.dialing.dialer import Dialer
from gossamer.transport.identity import Identity, Mesh, NodeId
from gossamer.transport.link import EstablishedLink
from gossamer.transport.memory import MemoryNetwork, MemoryTransport
from gossamer.transport.mesh_keys import admission
from gossamer.transport.opening import Refusal
from tests import inside
from tests.fake_env import FakeEnv, FastSuite

OPEN = admission("m", secret=None, open=True)


class Node:
    """A dialer with a door, and a diary of what it told."""

    def __init__(self, net: Net, name: str, *, mesh: Mesh = OPEN, key: int | None = None) -> None:
        self.net, self.name, self.host, self.mesh = net, name, f"h{name}", mesh
        number = len(net.nodes) + 1 if key is None else key
        self.identity = Identity(bytes([number]) * 32, net.suite)
        self.boots = 0
        net.nodes[name] = self
        net.names[self.id] = name
        self.boot()

    def boot(self) -> None:
        self.boots += 1
        self.env = self.net.env.node(f"{self.name}{self.boots}")
        self.env.suite = self.net.suite
        self.env.transport = MemoryTransport(self.net.network, self.host)
        self.diary: list[tuple[str, str]] = []
        self.refused: list[Refusal] = []
        self.unreached: list[tuple[NodeId, bool]] = []
        self.dialer = Dialer(
            self.env, self.identity, self.mesh, config=self.net.config, on_link=self._on_link, on_lost=self._on_lost,
            on_refused=self.refused.append, on_unreached=lambda *each: self.unreached.append(each),
        )  # fmt: skip
        self.net.env.run(self.env.transport.listen(self.address, self.dialer.accept))

    def kill(self) -> None:
        """As ``kill -9``: the door refuses, links are reset, and the old process does nothing more."""
        self.dialer.close()
        self.net.network.kill(self.host)
        self.net.env.run_for(0)

    @property
    def id(self) -> NodeId:
        return self.identity.id

    @property
    def address(self) -> str:
        return f"{self.host}:7"

    def wish(self, other: Node, *addresses: str) -> None:
        self.dialer.connect(other.id, addresses or (other.address,))

    def _on_link(self, link: EstablishedLink) -> None:
        who = self.net.name_of(link.peer)
        assert self.diary[-1:] != [("up", who)]
        self.diary.append(("up", who))

    def _on_lost(self, link: EstablishedLink, cause: str) -> None:
        self.diary.append((cause, self.net.name_of(link.peer)))


class Net:
    def __init__(self, seed: int = 0, *, delay_ms: int = 0, config: DialerConfig | None = None) -> None:
        self.suite = FastSuite()
        self.env = FakeEnv(seed, suite=self.suite)
        rng = self.env.rng("delay")
        self.network = MemoryNetwork(self.env, delay_ns=lambda: rng.randint(0, delay_ms * MILLISECOND))
        self.nodes: dict[str, Node] = {}
        self.names: dict[NodeId, str] = {}
        self.config = config

    def name_of(self, peer: NodeId) -> str:
        return self.names[peer]

    def linked(self, *names: str) -> bool:
        """Whether these hold one live link for each pair, the same on both ends."""
        nodes = [self.nodes[name] for name in names or self.nodes]
        for one in nodes:
            for other in nodes:
                if one is not other:
                    here, there = one.dialer.links.get(other.id), other.dialer.links.get(one.id)
                    if here is None or there is None or inside.conduit(here).other is not inside.conduit(there):
                        return False
        return True
