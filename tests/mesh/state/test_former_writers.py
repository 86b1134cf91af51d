"""The work of a start or a join must stay in proportion to the logs of the members that have left."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from gossamer.crdt import Change
from gossamer.mesh.state.members.quorum import Quorum
from gossamer.mesh.state.replica.logs import forks
from gossamer.mesh.state.replica.model import replay
from gossamer.transport.identity import NodeId
from tests.mesh.state.harness import Peer, Table

WRITERS = 24


@pytest.fixture
def table() -> Table:
    return Table()


@pytest.fixture
def hub(table: Table) -> Peer:
    """A stopped node to which writers have come in turn. The first change of each depends on all earlier ones."""
    hub = Peer(table, "hub")
    for number in range(WRITERS):
        writer = Peer(table, f"writer-{number}")
        table.repair(1)
        writer.space().map("visits")["last"] = number
        table.repair(1)
        writer.crash()
    hub.crash()
    return hub


def count_decodings(monkeypatch: pytest.MonkeyPatch) -> Mock:
    from_items = Mock(wraps=Change.from_items)
    monkeypatch.setattr(replay, "Change", SimpleNamespace(from_items=from_items))
    return from_items


def test_a_start_decodes_each_frame_at_most_twice(table: Table, hub: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    decodings = count_decodings(monkeypatch)
    restarted = Peer(table, "hub", hub.disk)
    assert restarted.space().map("visits")["last"] == WRITERS - 1
    assert WRITERS <= decodings.call_count <= 2 * WRITERS


def test_a_start_runs_no_fork_check_for_honest_logs(table: Table, hub: Peer) -> None:
    with patch.object(forks, "on_grown", wraps=forks.on_grown) as on_grown:
        Peer(table, "hub", hub.disk)
    on_grown.assert_not_called()


def test_a_join_decodes_each_frame_at_most_twice(table: Table, hub: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    Peer(table, "hub", hub.disk)  # after a restart it lists the logs by their ids, which is no causal order
    decodings = count_decodings(monkeypatch)
    newcomer = Peer(table, "newcomer")
    table.repair(1)
    assert newcomer.space().map("visits")["last"] == WRITERS - 1
    assert WRITERS <= decodings.call_count <= 2 * WRITERS


def test_asking_whether_one_member_may_return_examines_no_other(table: Table) -> None:
    """``ready()`` asks this for each log that it awaits, whenever it wakes."""
    is_retired = Mock(return_value=False)
    quorum = Quorum(Peer(table, "hub").services, is_retired=is_retired, recount=lambda: None)
    departed = [NodeId(bytes([number]) * 32) for number in range(WRITERS)]
    quorum.members([(node, "left", True, table.env.mono()) for node in departed])
    is_retired.reset_mock()
    assert quorum.may_return(departed[0])
    is_retired.assert_called_once_with(departed[0])
