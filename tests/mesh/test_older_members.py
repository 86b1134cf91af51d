"""``context.members.older()`` lists the members of the previous release. Here their names begin with "old"."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from gossamer.mesh.core.extension import Extension
from gossamer.mesh.protocol import record, roster
from gossamer.mesh.state.members import older as stored
from gossamer.mesh.state.replica.model.replay import changes_of
from gossamer.sim import SimNode, World
from gossamer.transport.frame import parse
from tests import inside
from tests.mesh.state.format_5 import sales_in, some_sales

# The gate needs an admitted version below the current one. These tests raise the current one if there is none.
CURRENT = max(record.PROTOCOL_VERSION, record.OLDEST_VERSION + 1)


class Asker(Extension):
    pass


@pytest.fixture(autouse=True)
def current_release() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(record, "PROTOCOL_VERSION", CURRENT)
        patch.setattr(stored, "PROTOCOL_VERSION", CURRENT)
        patch.setattr(stored, "VERSION", CURRENT.to_bytes(2, "big"))
        yield


@pytest.fixture(autouse=True)
def previous_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """``monkeypatch.undo()`` upgrades the node at its next start."""

    def sign(*arguments: Any, name: str, **options: Any) -> record.MemberRecord:
        with monkeypatch.context() as patch:
            patch.setattr(record, "PROTOCOL_VERSION", CURRENT - name.startswith("old"))
            return record.sign(*arguments, name=name, **options)

    monkeypatch.setattr(roster, "sign", sign)


def spawn(world: World, *names: str, **options: Any) -> list[SimNode]:
    hosts = world.spawn(names=list(names), extensions=[Asker], **options)
    world.run_for(5)
    return hosts


def older(host: SimNode) -> list[str]:
    members = Asker.of(host.node).context.members
    return [members.name_of(member) for member in members.older()]


def restart(world: World, host: SimNode) -> None:
    host.stop()
    host.restart()
    world.run_for(5)


@pytest.mark.parametrize("end", ["stop", "crash"])
@pytest.mark.parametrize("remedy", ["upgrade", "retire"])
def test_an_offline_member_is_remembered_with_its_release(world: World, monkeypatch, end: str, remedy: str) -> None:
    new, *others = spawn(world, "new", "old", "other")
    assert older(new) == ["old"]
    for host in others:
        getattr(host, end)()
    world.run_for(60)
    assert older(new) == ["old"]
    restart(world, new)
    assert older(new) == ["old"]

    reported = []
    Asker.of(new.node).context.on_members(lambda: reported.append(older(new)))
    if remedy == "upgrade":
        monkeypatch.undo()
        others[0].restart()
    else:
        new.node.retire("old")
    world.run_until(lambda: [] in reported)
    if remedy == "upgrade":
        others[0].stop()
    restart(world, new)
    assert older(new) == []


def test_a_member_without_a_disk_does_not_return_after_it_has_left(world: World) -> None:
    new, old = spawn(world, "new", "old", data=None)
    assert older(new) == ["old"]
    old.stop()
    world.run_until(lambda: not older(new), within=5)


def test_members_that_the_previous_release_has_stored_are_older_until_they_are_seen(world: World, monkeypatch) -> None:
    monkeypatch.setattr(stored.OlderMembers, "update", lambda self, known: [])
    new, other = spawn(world, "new", "other")
    other.stop()
    new.stop()
    monkeypatch.undo()
    new.restart()
    restart(world, new)
    assert older(new) == ["other"]
    other.restart()
    world.run_until(lambda: not older(new))


def test_a_newcomer_learns_the_releases_of_absent_members_from_a_report(world: World) -> None:
    new, old, other = spawn(world, "new", "old", "other")
    short_id = old.node.id.short
    old.crash()
    other.crash()
    restart(world, new)
    (newcomer,) = spawn(world, "newcomer")
    newcomer.node.counter("visits").increment()
    world.run_in(newcomer, newcomer.node.space().confirm("one"))
    assert older(newcomer) == [short_id]


def test_a_member_of_the_previous_release_takes_no_absent_one_for_older_than_itself(world: World) -> None:
    """Otherwise it would hold features back for that member."""
    new, old = spawn(world, "new", "old")
    old.crash()
    restart(world, new)
    (newcomer,) = spawn(world, "old-2")
    newcomer.node.counter("visits").increment()
    world.run_in(newcomer, newcomer.node.space().confirm("one"))
    assert len(Asker.of(newcomer.node).context.members.voters()) == 2
    assert older(newcomer) == []


def test_a_member_of_the_previous_release_gets_packed_frames(world: World) -> None:
    new, old = spawn(world, "new", "old")
    sales_in(new.node.space()).update(some_sales(range(20)))
    world.run_until(lambda: len(sales_in(old.node.space())) == 20)
    log = inside.replica(new.node.space()).state.own
    frames = inside.spaces(old.node).logs.frames_after(log.slot, 0, 1 << 20)
    assert any(change.is_packed for raw in frames for change in changes_of(parse(raw), log.actor, {}))
