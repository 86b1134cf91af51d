"""Tracks the clients that are present in a room, with the Yjs awareness protocol. Presence is not persisted."""

from typing import NamedTuple

from gossamer.mesh.integrations.yjs.wire import NULL, Awareness

OUTDATED_S = 30.0  # as in y-protocols, whose clients renew their state after half of that
CLIENTS_MAX = 1024  # in one room, on all nodes together


class _Known(NamedTuple):
    entry: Awareness
    owner: object  # the connection that sent it, or None for another node
    seen_at: float


class Presence:
    """The latest state of each client. Clients echo every state that they receive, so only changes are forwarded."""

    def __init__(self) -> None:
        self._known: dict[int, _Known] = {}

    def update(self, entry: Awareness, owner: object, now: float) -> bool:
        """Record ``entry`` if it is newer, and return whether it was."""
        known = self._known.get(entry.client)
        if known is None:
            is_news = entry.state != NULL and len(self._known) < CLIENTS_MAX
        elif entry.clock == known.entry.clock:
            # A removal keeps the clock. Clients also send one for each other client that they consider outdated.
            is_news = entry.state == NULL and known.entry.state != NULL and owner in (None, known.owner)
        else:
            is_news = entry.clock > known.entry.clock
        if is_news:
            self._known[entry.client] = _Known(entry, owner, now)
        return is_news

    def removal_of(self, client: int) -> Awareness | None:
        known = self._known.get(client)
        return known.entry if known is not None and known.entry.state == NULL else None

    def present(self) -> list[Awareness]:
        return [known.entry for known in self._known.values() if known.entry.state != NULL]

    def owned_by(self, owner: object) -> list[Awareness]:
        return [known.entry for known in self._known.values() if known.owner is owner]

    def expire(self, now: float) -> None:
        """Forget outdated states. Each client does the same by itself."""
        self._known = {client: known for client, known in self._known.items() if now - known.seen_at < OUTDATED_S}
