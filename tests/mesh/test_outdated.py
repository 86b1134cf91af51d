"""Nodes of releases before 0.6 are refused. Here a node's name gives its release: "old" is 0.5, "previous" is 0.6."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import replace
from typing import Any

import pytest

from gossamer import MeshUnreachable
from gossamer.mesh.control import requests
from gossamer.mesh.control.extension import ClientsExtension
from gossamer.mesh.core import member_methods
from gossamer.mesh.protocol import record, roster
from gossamer.sim import SimNode, World
from gossamer.sim.scenarios.split import everybody_sees_everybody
from tests.mesh.extensions.tasks.support import start
from tests.mesh.test_client import connect

WAY = "upgrade all members through 0.6. From any release, you can also stop all and upgrade all"


def use_releases(monkeypatch: pytest.MonkeyPatch, old: str = "old") -> None:
    """Until ``monkeypatch.undo()``, which upgrades all."""
    on_records = roster.Roster.on_records

    def sign(*arguments: Any, name: str, **options: Any) -> record.MemberRecord:
        with monkeypatch.context() as patch:
            patch.setattr(record, "PROTOCOL_VERSION", {old: 4, "previous": 5}.get(name, record.PROTOCOL_VERSION))
            return record.sign(*arguments, name=name, **options)

    def receive(self: roster.Roster, *arguments: Any) -> Any:
        with monkeypatch.context() as patch:
            if self.table.name_of(self.me) == "previous":
                patch.setattr(roster, "OLDEST_VERSION", 4)
            return on_records(self, *arguments)

    monkeypatch.setattr(roster, "sign", sign)
    monkeypatch.setattr(roster.Roster, "on_records", receive)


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
        world.run_in(old, old.node.send("new", "over the member of 0.6"))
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


@pytest.mark.parametrize("release", ["0.4", "0.5", "0.6"])
def test_a_client_refuses_an_outdated_member(world: World, monkeypatch, release: str) -> None:
    member_of = member_methods.member_of
    requests_in = requests.requests_in
    monkeypatch.setattr(ClientsExtension, "protocol_version", 0)
    if release == "0.4":
        monkeypatch.setattr(member_methods, "member_of", lambda view: replace(member_of(view), machine=""))
    if release == "0.5":
        monkeypatch.setattr(requests, "requests_in", lambda modules: {**requests_in(modules), "table-get-many": None})
    (old,) = start(world, 1, lambda agent: None)
    with nullcontext() if release == "0.6" else pytest.raises(MeshUnreachable, match=f"wrong-version.*{WAY}"):
        connect(world, old)
