"""Checks confidentiality by searching all that nodes receive and store for marked values."""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any
from unittest.mock import patch

from gossamer.mesh.base.wire import encode
from gossamer.mesh.core.runtime import Runtime
from gossamer.sim.machine.storage import SimStorage
from gossamer.sim.world import World
from tests import inside

_MARK = re.compile(rb"canary_([a-z]+)_([0-9]+)_")
_DEFLATED = re.compile(rb"\x78[\x01\x5e\x9c\xda]")  # the first two bytes of a zlib stream


def mark(kind: str, number: int = 0) -> str:
    """Return a marker value that a wiretap detects. It is also valid as a name."""
    return f"canary_{kind}_{number}_"


class Wiretap:
    """Searches each frame of a link, each relayed message after decryption, and each write to a disk.

    Create it before the first node.
    """

    def __init__(self, world: World[Any]) -> None:
        self._world = world
        self._patches = ExitStack()
        self.found: dict[str, set[tuple[str, int]]] = defaultdict(set)  # by node: the kind and number of each mark
        self._tap(Runtime, "_on_frame", lambda it, link, lane, raw: self.search(_name(it), raw))
        self._tap(Runtime, "_deliver", lambda it, peer, message: self.search(_name(it), encode(message)))
        self._tap(SimStorage, "commit", self._on_commit)
        world.on_end.append(self._patches.close)

    def _tap(self, owner: type, name: str, look: Callable[..., None]) -> None:
        method = getattr(owner, name)

        def tapped(*arguments: Any) -> Any:
            look(*arguments)
            return method(*arguments)

        self._patches.enter_context(patch.object(owner, name, tapped))

    def _on_commit(self, storage: SimStorage, puts: Any, deletes: Any = ()) -> None:
        name = next(node.name for node in self._world.nodes if node.machine.disk is inside.disk(storage))
        for _, key, value in puts:
            self.search(name, key + value)

    def search(self, name: str, raw: bytes) -> None:
        """Record the marks in ``raw``, which the node ``name`` has received or stored."""
        for data in _readings(bytes(raw)):
            self.found[name].update((kind.decode(), int(number)) for kind, number in _MARK.findall(data))

    def kinds(self, name: str, since: int = 0) -> set[str]:
        """Return the kinds of the marks that a node has seen, with a number of at least ``since``."""
        return {kind for kind, number in self.found[name] if number >= since}


def _readings(raw: bytes) -> Iterator[bytes]:
    """Yield ``raw``, and each zlib stream in it after decompression."""
    yield raw
    for header in _DEFLATED.finditer(raw):
        with suppress(zlib.error):
            yield zlib.decompressobj().decompress(raw[header.start() :])


def _name(runtime: Any) -> str:
    return str(runtime.env.process.machine.name)
