"""Turns the addresses of ``bootstrap`` or ``--join``, and the peers of the last run, into hints.

This source needs no retries of its own, because the dialer retries its hints without limit.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from gossamer.transport.address import split_address
from gossamer.transport.base import Announcement, Hint
from gossamer.transport.identity import NodeId

KNOWN_MAX = 256  # peers of the last run that are used (guess)


class Bootstrap:
    """A ``Discovery`` with a fixed list of hints.

    ``known`` has the peers of the last run with their addresses. The peer is None for a bootstrap address of that run.
    Each of ``addresses`` is a separate hint, so a wrong one delays no other. A malformed one raises ``ValueError``, so
    that a typing error is reported at once.
    """

    name = "bootstrap"

    def __init__(self, addresses: Iterable[str], known: Iterable[tuple[NodeId | None, Sequence[str]]] = ()) -> None:
        unique = list(dict.fromkeys(addresses))
        for address in unique:
            split_address(address)
        peers = [Hint("known", tuple(last_addresses), node) for node, last_addresses in known if last_addresses]
        self._hints = [*(Hint("bootstrap", (address,)) for address in unique), *peers[:KNOWN_MAX]]
        self._on_hint: Callable[[Hint], None] | None = None
        self._hints_given = 0

    async def start(self, announcement: Announcement, on_hint: Callable[[Hint], None]) -> None:
        """Pass on all hints, except one for this node itself."""
        self._hints = [hint for hint in self._hints if hint.node != announcement.node]
        self._on_hint = on_hint
        self.rescan()

    def rescan(self) -> None:
        """Pass on all hints again, in the next turn of the loop."""
        if self._on_hint is not None:
            asyncio.get_running_loop().call_soon(self._give_hints)

    def explain(self) -> Mapping[str, Any]:
        """Return the addresses by source, and the number of hints that were passed on."""
        offered = {
            source: [address for hint in self._hints if hint.source == source for address in hint.addresses]
            for source in ("bootstrap", "known")
        }
        return {**offered, "told": self._hints_given}

    async def stop(self) -> None:
        self._on_hint = None

    def _give_hints(self) -> None:
        for hint in self._hints:
            if self._on_hint is not None:
                self._hints_given += 1
                self._on_hint(hint)
