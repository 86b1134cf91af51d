"""A large space is in memory once, as its document: not as a snapshot or a log too. Real sockets and disks."""

import os
import tracemalloc

import pytest

from gossamer import Node
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.state.replica.compaction.compactor import compact, spans_of
from tests import inside
from tests.mesh.cli.fake_node import eventually
from tests.transport.sockets import WAIT_S

KEYS, VALUE_BYTES = 250, 200_000
SIZE = KEYS * VALUE_BYTES


@pytest.fixture
def peak():
    """The most that was allocated since the last call, above what there was then, in sizes of the space."""

    def since():
        most = tracemalloc.get_traced_memory()[1]
        tracemalloc.clear_traces()
        return most / SIZE

    tracemalloc.start()
    yield since
    tracemalloc.stop()


@pytest.mark.slow
async def test_to_start_compact_and_join_takes_little_more_than_the_document(tmp_path, peak):
    def node(name, bootstrap=()):
        config = NodeConfig(state=StateConfig(fold_bytes=2 * SIZE))
        return Node(
            name, secret="a secret", listen="127.0.0.1:0", discovery=False, data=str(tmp_path / name), config=config,
            bootstrap=bootstrap,
        )  # fmt: skip

    async with node("first") as first:
        for key in range(KEYS):
            first.register(str(key)).set(os.urandom(VALUE_BYTES))
            await first.space("main").flush()
        clock, digest = first.space("main").clock, first.space("main").digest()
    peak()
    async with node("first") as first:
        assert 1 < peak() < 1.4, "a start from the log"
        replica = inside.replicas(inside.spaces(first))["main"]
        state = replica.state
        while state.frames:
            replica.perform(compact(state, spans_of(state, {origin: log.saved for origin, log in state.logs.items()})))
            await eventually(lambda: state.base.is_free, WAIT_S)
        assert state.base.size > SIZE and peak() < 0.4, "folding"
        async with node("second", first.addresses) as second:
            await eventually(lambda: second.space("main").clock == clock, WAIT_S)
            assert 1 < peak() < 1.4, "a new member"
    async with node("second") as second:
        assert 1 < peak() < 1.4, "a start from the snapshot"
        assert second.space("main").digest() == digest
