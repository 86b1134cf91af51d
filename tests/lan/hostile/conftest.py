"""Two honest nodes, and a world of one's own to attack them from."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.outsider import world
from tests.lan.lan import Loopback


@pytest.fixture(scope="package")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Loopback]:
    """Two honest nodes that know each other, with something in their state."""
    with Loopback(2, tmp_path_factory.mktemp("hostile")) as pair:
        pair.start()
        pair.all_alive(5.0)
        pair.hosts[0].ask("put", key="treasure", value="in plain sight of members only")
        for number in range(50):
            pair.hosts[number % 2].ask("incr", key="n", amount=1)
        pair.equal(5.0)
        yield pair


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Loopback]:
    """Two honest nodes of their own, for tests that leave traces."""
    with Loopback(2, tmp_path) as nodes:
        nodes.start()
        nodes.all_alive(5.0)
        nodes.hosts[0].ask("put", key="treasure", value="in plain sight of members only")
        nodes.equal(5.0)
        yield nodes


@pytest.fixture
async def env() -> AsyncIterator[SystemEnv]:
    async with world() as made:
        yield made
