"""Announces the addresses of a running node, and finds those of the other members.

A node learns addresses from its arguments, from its disk, and from discovery. Each becomes a hint for the dialer. The
node announces itself and searches again when its network changes. ``listening.py`` opens the port,
``known_addresses.py`` stores the addresses, and ``search.py`` observes whether the mesh has been found.
"""

import contextlib
from functools import partial

from gossamer.mesh.base.own_mesh import pytest_run
from gossamer.mesh.core.join_options import UNDER_PYTEST, UNNAMED, JoinOptions
from gossamer.mesh.core.known_addresses import Known, KnownAddresses
from gossamer.mesh.core.listening import is_listening_at
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.core.stored_members import member_keys
from gossamer.mesh.migrations.discovered_members import discovered_members
from gossamer.transport.address import join_address, split_address
from gossamer.transport.base import SECOND, Announcement, Discovery, Env, HasRound, Hint, Listener
from gossamer.transport.discovery.bootstrap import Bootstrap
from gossamer.transport.identity import NodeId, verify
from gossamer.transport.upkeep import Upkeep

DISCOVERY_PURPOSE = b"scout"  # the purpose under which discovery's datagrams are signed
SLEPT_NS = 5 * SECOND  # if wall time gains this much on monotonic time, the machine has slept or its clock was set


class NodeAddresses:
    """The addresses of one run of a node.

    A start calls ``announce``, ``load_known``, ``choose_search`` and ``start_discovery`` in that order, and then runs
    ``watch`` until the node stops.
    """

    def __init__(
        self,
        runtime: Runtime,
        listener: Listener,
        options: JoinOptions,
        stored: KnownAddresses,
        *,
        advertised: tuple[tuple[str, int], ...],
        has_disk: bool,
    ) -> None:
        self._runtime = runtime
        self._listener = listener
        self._options = options
        self._stored = stored
        self._advertised = advertised  # hosts and ports; 0 is the port at which the node listens
        self._has_disk = has_disk
        self.known: Known = []  # the addresses that earlier runs have stored
        self.sources: list[Discovery] = []  # the first has only fixed addresses
        self.searches_lan = False  # whether this run looks for any node of its mesh there
        self.why_not_discovered = ""  # why discovery skips nodes that the user may expect, with the remedy

    # -- this node's addresses -------------------------------------------------------------------------------------

    @property
    def own(self) -> tuple[str, ...]:
        """The addresses at which the node listens now."""
        return self._listener.addresses

    def announce(self) -> None:
        """Give the members the addresses at which they reach this node."""
        self._runtime.start(self._for_members(self.own))

    def _for_members(self, listening: tuple[str, ...]) -> tuple[str, ...]:
        """Return the addresses that other members receive: those to advertise, else those at which the node listens."""
        own_port = 0
        if listening:
            _, own_port = split_address(listening[0])
        return tuple(join_address(host, port or own_port) for host, port in self._advertised) or listening

    async def watch(self, interval_s: float) -> None:
        """Announce the node and search again after a change of network, or after the machine has slept.

        This also stores the addresses of the members, since a power cut leaves no time for that.
        """
        runtime = self._runtime
        env = runtime.env
        seen = self.own
        ahead = env.now() - env.mono()
        version = 0
        while True:
            with Upkeep():
                await env.sleep(interval_s)
            addresses = self.own
            was_ahead = ahead
            ahead = env.now() - env.mono()  # monotonic time stands still while the machine sleeps
            if addresses != seen or ahead - was_ahead > SLEPT_NS:
                seen = addresses
                runtime.start(self._for_members(addresses))
                for source in self.sources:
                    source.rescan()
            if version != runtime.stack.members_version:
                version = runtime.stack.members_version
                self.store_known()

    # -- the addresses of other members ----------------------------------------------------------------------------

    def load_known(self) -> None:
        """Read the addresses that earlier runs have stored into ``known``."""
        self.known = self._stored.load(self._runtime.storage, has_new_seeds=self._options.has_seeds)

    def store_known(self) -> None:
        """Store the addresses of the present members for the next run, if the node has a disk."""
        if self._has_disk:
            self._stored.store(self._runtime, self._options.bootstrap)

    def choose_search(self, *, is_mesh_identified: bool, given_env: Env | None) -> None:
        """Search the LAN only if something names the mesh. Otherwise unrelated programs would merge their data."""
        self.searches_lan = self._options.searches_lan and is_mesh_identified
        if self.searches_lan:
            self.why_not_discovered = "" if pytest_run(given_env) is None else UNDER_PYTEST
        else:
            self.why_not_discovered = UNNAMED if self._options.searches_lan else ""
        if self.why_not_discovered:
            self._runtime.joining.usual_advice += f". Also, {self.why_not_discovered}"

    async def start_discovery(
        self,
        opened: contextlib.AsyncExitStack,
        *,
        mesh_tag: bytes,
        listen_at: str | None,
        is_loopback_only: bool,
        interval_s: float,
    ) -> None:
        """Start each source of addresses, and push its stop on ``opened``."""
        runtime = self._runtime
        env = runtime.env
        mesh = runtime.mesh
        identity = runtime.identity
        sought = self._discovered_members()
        given = [Bootstrap(self._options.bootstrap, self.known), *self._options.discoveries]
        on_lan = env.discoveries() if self.searches_lan or sought else ()
        self.sources = [*given, *on_lan]

        def on_lan_hint(hint: Hint) -> None:
            if self.searches_lan or hint.node in sought:
                runtime.hint(hint)

        # A newly invited node knows the charter, and not yet the id of a mesh that began with a secret.
        ids = [mesh.id] if runtime.trust is None else [*dict.fromkeys((mesh.id, runtime.trust.id))]
        _, _, port = self.own[0].rpartition(":")
        announcement = Announcement(
            mesh_tag=mesh_tag,
            node=identity.id,
            port=int(port),
            sign=partial(identity.sign, DISCOVERY_PURPOSE, mesh.id if mesh.proof_key else ids[-1]),
            verify=lambda node, datagram, signature: any(
                verify(env.suite, node, DISCOVERY_PURPOSE, mesh_id, datagram, signature) for mesh_id in ids
            ),
            loopback_only=is_loopback_only,
            size=lambda: runtime.stack.overlay.size,
            is_linked=lambda node: node in runtime.neighbours,
            interval_s=interval_s,
            listens_at=partial(is_listening_at, listen_at, self.own),
        )
        for source in self.sources:
            await source.start(announcement, on_lan_hint if source in on_lan else runtime.hint)
            opened.push_async_callback(source.stop)

    def _discovered_members(self) -> frozenset[NodeId]:
        """Return the members that a node looks for on the LAN although nothing names its mesh."""
        if self.searches_lan or not self._options.searches_lan or not self._has_disk:
            return frozenset()
        runtime = self._runtime
        remembered = member_keys(runtime.storage) - {runtime.identity.id}
        return discovered_members(runtime.storage, remembered, runtime.spaces.keep)

    @property
    def has_discovery(self) -> bool:
        """Whether a source other than the fixed addresses is running."""
        return len(self.sources) > 1

    def round_left_s(self) -> float:
        """Return the seconds until every source has finished its current round of discovery."""
        return max((source.round_left_s() for source in self.sources if isinstance(source, HasRound)), default=0.0)
