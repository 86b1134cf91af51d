"""Nodes of releases before 0.9 are refused. Here a node's name gives its release: "old" is 0.8, "previous" is 0.9."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from gossamer import MeshUnreachable
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.control.server.extension import ClientsExtension
from gossamer.mesh.protocol import record, roster
from gossamer.sim import SimNode, World
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.transport.identity import SIGNATURE_BYTES, NodeId
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start

WAY = "members must run 0.9 or later: upgrade all through 0.9, one at a time, or stop all and upgrade all"


def use_releases(monkeypatch: pytest.MonkeyPatch, old: str = "old") -> None:
    """Until ``monkeypatch.undo()``, which upgrades all."""
    on_records = roster.Roster.on_records

    def sign(*arguments: Any, name: str, **options: Any) -> record.MemberRecord:
        with monkeypatch.context() as patch:
            if name in (old, "previous"):
                patch.setattr(record, "PROTOCOL_VERSION", 6 if name == old else 7)
                patch.setattr(record, "RELEASE", 8 if name == old else 9)
            return record.sign(*arguments, name=name, **options)

    def receive(self: roster.Roster, *arguments: Any) -> Any:
        with monkeypatch.context() as patch:
            if self.table.name_of(self.me) in (old, "previous"):
                patch.setattr(roster, "decode", lambda *given: replace(record.decode(*given), is_outdated=False))
            return on_records(self, *arguments)

    monkeypatch.setattr(roster, "sign", sign)
    monkeypatch.setattr(roster.Roster, "on_records", receive)


@pytest.mark.parametrize(
    ("version", "rest", "release", "is_outdated"),
    [
        (1, [], "0.2", True),
        (5, ["", False, b"", "", ""], "0.6", True),
        (6, ["", False, b"", "", ""], "0.7", True),
        (6, ["", False, b"", "", "", 8], "0.8", True),
        (7, ["", False, b"", "", "", 9], "0.9", False),
        (8, ["", False, b"", "", "", 10], "0.10", False),
        (99, ["", False, b"", "", "", "1.0", "a later field"], "newer", False),
    ],
)
def test_the_record_of_each_release_is_read(version: int, rest: list[Any], release: str, is_outdated: bool) -> None:
    node = NodeId(bytes(32))
    body = msgspec.msgpack.encode([bytes(node), "ann", 1, False, [], version, True, *rest])
    found = record.decode(node, body + bytes(SIGNATURE_BYTES))
    assert (found.name, found.release, found.is_outdated) == ("ann", release, is_outdated)


def refused(host: SimNode) -> list[str]:
    return [row["name"] for row in host.node.explain() if row["kind"] == "older" and WAY in row["remedy"]]


@pytest.mark.parametrize("way", ["direct", "both", "hearsay"])
def test_an_outdated_node_is_refused_and_named_until_its_upgrade(world: World, monkeypatch, way: str) -> None:
    use_releases(monkeypatch)
    new, *others = world.spawn(names=["new"] if way == "direct" else ["new", "previous"])
    events = []
    new.node.observe(events.append)
    cut = world.partition(["new"], ["old"]) if way == "hearsay" else None
    (old,) = world.spawn(names=["old"])
    world.run_for(1.0)
    for _ in range(5) if others else ():
        world.run_in(old, old.node.send("new", "over the member of 0.9"))
        world.run_for(2.0)
    world.run_for(130.0)
    assert refused(new) == ["old"]
    assert {member.name for member in new.node.members()} == {host.name for host in (new, *others)}
    warnings = [event.line() for event in events if event.level != "info" and event.level != "debug"]
    assert 1 <= len(warnings) <= 2 and all(WAY in line for line in warnings), warnings
    old.kill()
    world.run_until(lambda: not refused(new), within=2.0 if others else 121.0)  # without a witness, by its silence
    monkeypatch.undo()
    if cut is not None:
        cut.remove()
    old.restart()
    world.run_until(everybody_sees_everybody, within=5.0)


def test_an_outdated_member_that_is_only_remembered_blocks_nothing(world: World, monkeypatch) -> None:
    use_releases(monkeypatch)
    _, old = world.spawn(names=["previous", "old"])
    world.run_until(everybody_sees_everybody)
    old.kill()
    world.run_for(2.0)
    (new,) = world.spawn(names=["new"])
    world.run_until(lambda: len(new.node.members()) == 3)
    assert not refused(new)
    assert world.run(new.node.submit("later", key="k", delay=60.0, agent="worker")).state == "pending"
    assert world.run(new.node.blobs.delete(world.run(new.node.blobs.put(b"tea"))))
    with new.node.space().transaction():
        for key in "abcdef":
            new.node.register(key).set(bytes(250_000))


def test_a_remembered_outdated_member_returns_upgraded_with_its_writes(world: World, monkeypatch) -> None:
    use_releases(monkeypatch)
    previous, old = world.spawn(names=["previous", "old"])
    world.run_until(everybody_sees_everybody)
    with world.partition(["previous"], ["old"]):
        old.node.counter("sales").increment(2)
        old.stop()
    previous.stop()
    monkeypatch.undo()
    previous.restart()
    previous.node.counter("sales").increment()
    world.run_for(60.0)
    old.restart()
    world.run_until(lambda: [host.node.counter("sales").value for host in (previous, old)] == [3, 3], within=60.0)


@pytest.mark.parametrize("version", [0, 6], ids=["0.6", "0.7 and 0.8"])
def test_a_client_refuses_an_outdated_member(world: World, monkeypatch, version: int) -> None:
    monkeypatch.setattr(ClientsExtension, "release", 0)
    monkeypatch.setattr(ClientsExtension, "protocol_version", version)
    (old,) = start(world, 1, lambda agent: None)
    with pytest.raises(MeshUnreachable, match=f"wrong-version.*{WAY}"):
        connect(world, old)


@pytest.mark.parametrize("request_fields", [{"do": "table-select"}, {"do": "table-delete", "id": "a"}])
def test_a_table_request_of_an_outdated_client_is_refused_with_advice(request_fields: dict[str, Any]) -> None:
    table = {"space": "main", "key": "cards", "outline": b"", "index": [], "after": None, "has_trash": None}
    with pytest.raises(ValueError, match=r"client is too old.*upgrade it to 0\.9"):
        dispatch.decode(msgspec.msgpack.encode({**request_fields, "table": table}), ())
    dispatch.decode(msgspec.msgpack.encode({**request_fields, "table": {**table, "opened_strict": None}}), ())
