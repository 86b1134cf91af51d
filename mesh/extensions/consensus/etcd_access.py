"""Connects a member to its mesh's etcd. It checks its own URL against the recorded cluster, or inherits that.

Addresses do not identify a cluster, and nor does etcd's cluster id: it changes in a restore, and is the same for all
clusters with default settings. So the first member puts a random id below the prefix.
"""

import asyncio
import math
from collections.abc import Callable, Collection
from contextlib import suppress

from gossamer.mesh.base.adapter_errors import InvalidUrl
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.consensus.agreement import ASK_S, UNKNOWN, Agreement, moving
from gossamer.mesh.extensions.consensus.base.backend import Compare, Get, Put, Range, Transaction
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused, NoQuorum, OutcomeUnknown
from gossamer.mesh.extensions.consensus.base.names import CHOICES
from gossamer.mesh.extensions.consensus.choices import VOTERS, Choices
from gossamer.mesh.extensions.consensus.etcd.backend import EtcdBackend
from gossamer.mesh.extensions.consensus.etcd.url import EtcdUrl
from gossamer.transport.address import is_loopback
from gossamer.transport.identity import NodeId

ID_KEY = b".id"
ASK_AGAIN_S = 2.0  # how long the answers of the voters count
MOVE = "To move the whole mesh to this node's etcd, run `gossamer consensus use etcd` on this node"


async def read_id(backend: EtcdBackend, timeout: float) -> str | None:
    """The id of a store. It never changes, so only its absence needs a majority."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout
    for stale in (True, False):
        page = await backend.read(Range.of_key(ID_KEY), stale=stale, timeout=max(0.001, deadline - loop.time()))
        if page.entries:
            return page.entries[0].value.hex()
    return None


class OwnEtcd:
    """The etcd cluster that this member is configured with. No other address gets its password or certificate.

    ``groups`` returns the groups of voters that the mesh has, each with its members. ``on_emptied`` is called
    if the cluster has lost its id.
    """

    def __init__(
        self, context: Context, url: str, groups: Callable[[], dict[str, list[NodeId]]], on_emptied: Callable[[], None]
    ) -> None:
        self._on_emptied = on_emptied
        self._agreement = Agreement(context)
        self._was_chosen = False  # if the mesh leaves it during this run, that is deliberate
        self._context = context
        self._choices = Choices(context)
        self._groups = groups
        self._url = EtcdUrl.parse(url)
        self.backend = EtcdBackend(url, context.mesh.name)
        self._id: str | None = None
        self._is_location_shared = False
        self._answers: dict[NodeId, str | None] = {}
        self._asked_at = -math.inf

    def _stores(self) -> set[str]:
        return self._choices.stores(self._groups())

    async def backend_for(self, stores: Collection[str], timeout: float) -> EtcdBackend:
        """Return the backend if it fits the mesh's ``stores``. Raises ``ConsensusRefused`` and ``NoQuorum``."""
        if self._id is None:
            self._id = await self._identify(timeout)
        if not stores and await self._are_voters_unused(timeout / 4):
            self._record_first()
        for store in stores:
            if store != self._id and not await self._replace(store, timeout / 2):
                raise ConsensusRefused(
                    f"this node was given {self._url.public}, but its mesh uses {self._choices.describe(store)}, "
                    f"with other locks and keys. {self._agreement.describe(self._id or UNKNOWN)}"
                    f"Correct `--consensus`, or leave it out. {MOVE}"
                )
            self._was_chosen = True
            if store == self._id and not self._is_location_shared:
                self._is_location_shared = True
                if self._may_record():
                    with suppress(MeshError):  # its disk fails, and the record has another location
                        self._choices.add_location(store, self._url.public)
        return self.backend

    async def _replace(self, store: str, timeout: float) -> bool:
        """Move the mesh here if no member uses ``store`` any more. Returns whether it uses this cluster now."""
        own = self._id
        if own is None or self._was_chosen:
            return False
        if await self._agreement.allows(own, timeout) and self._stores() == {store}:
            self._context.dangers.begin(moving(self._choices.describe(store), self._url.public))
            self._record(own)
        return self._stores() == {own}

    async def check_id(self, timeout: float = ASK_S / 2) -> str:
        """Read the id again, and put it back if the cluster was emptied. Members that inherit it depend on that."""
        with suppress(MeshError):
            self._id = await self._identify(timeout) or self._id
        return self._id or UNKNOWN

    async def choose(self, timeout: float) -> None:
        """Make it the store of the mesh."""
        self._id = await self._identify(timeout)
        if self._id is None:
            raise ConsensusRefused(f"{self._url.public} rejects writes. Check its free space, and the user's rights")
        self._record(self._id)

    def _record(self, store: str) -> None:
        self._was_chosen = True
        self._choices.add_location(store, self._url.public)
        self._choices.choose(store, self._groups())

    def _may_record(self) -> bool:
        return self._context.rights.may_write(self._context.id)

    def _record_first(self) -> None:
        """A node that has not heard its mesh records nothing: a wrong URL would stop the locks of all members."""
        is_informed = not self._context.joining.awaits("writes", CHOICES) and not self._context.joining.misses_mesh()
        if self._id is not None and is_informed and self._may_record() and not self._stores():
            with suppress(MeshError):  # its disk fails; the next call tries again
                self._record(self._id)

    async def _identify(self, timeout: float) -> str | None:
        """Return the store id in etcd, and create it if needed. None: etcd is full, or this user may only read."""
        if (found := await read_id(self.backend, timeout)) is not None:
            return found
        # A cluster that was emptied or set up anew at its old address continues as the same store.
        former = self._id or next(filter(self._was_here, sorted(self._stores())), None)
        if former is not None:
            self._on_emptied()
        new = self._context.entropy(16) if former is None else bytes.fromhex(former)
        create = Transaction((Compare(ID_KEY, "created", 0),), (Put(ID_KEY, new),), (Get(ID_KEY),))
        try:
            outcome = await self.backend.transact(create, timeout=timeout)
        except OutcomeUnknown, ConsensusRefused:
            return former
        return next((entry.value for entry in outcome.found if entry), new).hex()

    def _was_here(self, store: str) -> bool:
        node = self._context.node
        # On another machine, a loopback address is another server.
        is_same_for_all = node.is_loopback_only or not any(map(is_loopback, self._url.addresses))
        return any(
            location.url == self._url.public and (is_same_for_all or location.member == node.name)
            for location in self._choices.locations(store)
        )

    async def _are_voters_unused(self, timeout: float) -> bool:
        """A mesh that has moved to etcd by restarting its members still lists its voters, so they are asked.

        False: too few answer. Raises ``ConsensusRefused`` if one of them uses no etcd.
        """
        voters = [voter for group in self._groups().values() for voter in group]
        if not voters:
            return True
        if self._context.clock() >= self._asked_at + ASK_AGAIN_S:
            self._answers = await self._agreement.ask(voters, timeout)
            self._asked_at = self._context.clock()
        if VOTERS in self._answers.values():
            raise ConsensusRefused(
                f"this node was given {self._url.public}, but its mesh uses its voters, with other locks and keys. "
                f"Leave out `--consensus`. {MOVE}"
            )
        with_etcd = sum(map(bool, self._answers.values())) + (self._context.id in voters)
        return 2 * with_etcd > len(voters)

    def on_outage(self) -> None:
        """Do nothing, since the backend tries all endpoints by itself."""

    async def close(self) -> None:
        await self.backend.close()


class InheritedEtcd:
    """The mesh's etcd cluster, on a member that has no URL of its own. Any writer can record an address, so this sends
    no credentials, reads no file, and writes only where it has found the id of the store."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._choices = Choices(context)
        self._backends: dict[str, EtcdBackend] = {}  # by URL, for the recorded locations
        self._found: dict[str, EtcdBackend] = {}  # at most one, by store

    async def backend_for(self, stores: Collection[str], timeout: float) -> EtcdBackend:
        """Return a backend for the mesh's store in ``stores``. Raises ``ConsensusRefused`` and ``NoQuorum``."""
        (store,) = stores
        if store not in self._found:
            try:
                self._found = {store: await self._find(store, timeout)}
            except ConsensusRefused:
                # If the cluster was emptied, a member that was given it puts the id back when it is asked.
                await Agreement(self._context).ask(self._context.peers, timeout / 2)
                self._found = {store: await self._find(store, timeout / 2)}
        return self._found[store]

    async def _find(self, store: str, timeout: float) -> EtcdBackend:
        urls = []
        for location in self._choices.locations(store):
            with suppress(InvalidUrl):
                urls.append(EtcdUrl.parse(location.url).public)
        await self.close(kept=urls)
        outage = None
        why = "that address leads to a different store from here"
        for url in urls:
            if url not in self._backends:
                self._backends[url] = EtcdBackend(url, self._context.mesh.name)
            backend = self._backends[url]
            try:
                if await read_id(backend, timeout / len(urls)) == store:
                    return backend
            except NoQuorum as error:
                outage = error
            except ConsensusRefused as error:
                why = str(error)
        raise outage or ConsensusRefused(
            f"this mesh uses {self._choices.describe(store)}. This node inherits only that address, and needs a "
            f"`--consensus` of its own: {why}"
        )

    def on_outage(self) -> None:
        """Let the next call try all locations."""
        self._found = {}

    async def close(self, kept: Collection[str] = ()) -> None:
        for backend in [self._backends.pop(url) for url in [*self._backends] if url not in kept]:
            await backend.close()
