"""The machines of a job: those that allow commands, or did when this node last saw them."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context
from gossamer.transport.identity import NodeId

STORE = "mesh.exec"
_KEY = "machines"


class Target(NamedTuple):
    """``label`` is its name, with its short id if another target has that name too."""

    id: NodeId
    label: str
    is_online: bool


class Targets:
    """Each member's record tells whether it allows commands. This stores that, since a restart forgets the records."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._store = context.store(STORE)
        stored = self._store.page(_KEY, f"{_KEY}\0", 1)
        self._remembered = {NodeId(raw) for _, ids in stored for raw in ids}
        self._has_changed = asyncio.Event()
        context.on_members(self._has_changed.set)

    async def remember(self) -> None:
        """Keep the store current, until this is cancelled."""
        while True:
            self._has_changed.clear()
            allowing = self.allowing()
            if allowing != self._remembered:
                self._remembered = allowing
                with suppress(StorageFault):  # the node reports its disk, and commands should work without it
                    await self._store.put(_KEY, sorted(map(bytes, allowing)))
            await self._has_changed.wait()

    def allowing(self) -> set[NodeId]:
        """Return the members that allow commands, unless they cannot return. A reader must get no files."""
        context = self._context
        peers = context.peers
        listed = {id for id, peer in peers.items() if peer.allows_exec and (peer.is_present or peer.has_disk)}
        known = listed | (self._remembered - peers.keys())
        return {id for id in known if not context.members.is_retired(id) and context.rights.may_write(id)}

    def current(self, chosen: set[NodeId] | None) -> list[Target]:
        """Return those among ``chosen``, or else all, ordered by name."""
        context = self._context
        names = {id: context.members.name_of(id) for id in self.allowing()}
        uses = Counter(names.values())
        return [
            Target(id, name if uses[name] == 1 else f"{name}-{id.short}", context.is_present(id))
            for id, name in sorted(names.items(), key=lambda pair: (pair[1], pair[0]))
            if chosen is None or id in chosen
        ]

    def readers(self) -> list[str]:
        """Return the names of the online members that allow commands, and get none because of their role."""
        allowing = (peer for peer in self._context.peers.values() if peer.allows_exec and peer.is_present)
        return [peer.name for peer in allowing if not self._context.rights.may_write(peer.id)]

    def choose(self, words: Sequence[str]) -> set[NodeId] | None:
        """Return the machines that ``--on`` names, or None without it. Raises ``NotSo``."""
        targets = self.current(None)
        chosen: set[NodeId] = set()
        for word in words:
            named = {target.id for target in targets if word == target.label or self._is_called(target.id, word)}
            if not named:
                raise NotSo(self._explain_unknown(word))
            chosen |= named
        if not targets:
            raise NotSo("no machine allows commands: start the node of each with `gossamer up --allow-exec`")
        return chosen or None

    def _is_called(self, id: NodeId, word: str) -> bool:
        return word in (self._context.members.name_of(id), id.short, str(id))

    def _explain_unknown(self, word: str) -> str:
        context = self._context
        for id in (*context.peers, *context.members.absent_disks()):
            if self._is_called(id, word) and not context.rights.may_write(id):
                return f"nothing has run, since {word} is revoked, or has only the role reader"
            if self._is_called(id, word):
                return f"nothing has run, since {word} does not allow commands: start its node with --allow-exec"
        return f"nothing has run, since no member is called {word}: see `gossamer members`"
