"""A rejected write that others take in after all is not listed any more: the program would write it twice."""

import pytest

from gossamer.mesh.state.replica.logs import rejected_writes
from gossamer.transport.frame import parse
from tests import inside
from tests.mesh.state.harness import frames_of, pair, slot_of


@pytest.mark.parametrize("later_s", [0.0, 1.0], ids=["before its rejection is on disk", "after"])
def test_a_rejected_write_that_comes_back_is_not_listed(later_s):
    table, a, _ = pair()
    frames = [parse(raw) for raw in frames_of(a, 2)]
    replica = inside.replicas(a.spaces)["main"]
    replica.perform(rejected_writes.keep(replica.state, slot_of(a), frames, "its log was retired"))
    if later_s:
        table.env.run_for(later_s)
    replica.perform(rejected_writes.on_accepted(replica.state, slot_of(a), frames[0]))
    table.env.run_for(1.0)
    assert [each.seq for each in a.space().rejected_writes()] == [2]
