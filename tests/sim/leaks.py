"""Five programs that do not obey the seed, each by one leak, for the tests of ``check-determinism``."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossamer.sim import World, scenario
from tests.sim.toy import Toy

TOLD: list[int] = []


class Thing:
    """Hashes by its address, as objects do."""


def set_order() -> bytes:
    return "".join({"alpha", "beta", "gamma", "delta", "epsilon", "zeta"}).encode()


def identity_order() -> bytes:
    things = [Thing() for _ in range(50)]
    return bytes(things.index(each) for each in set(things))


def key() -> bytes:
    return Ed25519PrivateKey.generate().public_key().public_bytes_raw()


def subprocess() -> bytes:
    os.system("true")
    return b"never said"


def module_global() -> bytes:
    TOLD.append(1)
    return f"told {len(TOLD)} times".encode()


def _said_by(leak: Callable[[], bytes]) -> Any:
    """A story of two toys, one of which says what leaks, from its own code."""

    @scenario(nodes=2, program=Toy)
    def story(world: World) -> None:
        """Says what no seed decides."""
        a, _ = world.nodes
        a.node.dial("10.0.0.2:7000")
        world.run_for(0.5)

        async def say() -> None:
            a.node.say(leak())

        world.start_in(a, say())
        world.run_for(1.0)

    story.name = leak.__name__.replace("_", "-")
    return story


leaks_set_order = _said_by(set_order)
leaks_identity_order = _said_by(identity_order)
leaks_key = _said_by(key)
leaks_subprocess = _said_by(subprocess)
leaks_module_global = _said_by(module_global)
