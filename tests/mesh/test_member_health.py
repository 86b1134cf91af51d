"""`members` and `doctor` show what is wrong with a member."""

from __future__ import annotations

from importlib.metadata import version
from random import Random

import pytest

from gossamer.mesh.cli.output.member_health import health_cells
from gossamer.mesh.control.requests.node_requests import Members, diagnosis
from gossamer.mesh.core import member_health
from gossamer.sim import World


def listed(world: World, host) -> dict[str, dict]:
    request = Members(with_lag=True, with_offline=True)
    return {row["name"]: row for row in world.run_in(host, request.answer(host.node))}


def write(world: World, host, spaces: int, writes: int) -> None:
    for space in range(spaces):
        for key in range(writes):
            host.node.space(f"s{space}").register(f"k{key}").set(key)
    world.run_for(6)  # a full disk is announced after 5 s


def test_a_healthy_mesh_has_no_notes(world: World) -> None:
    hosts = [*world.spawn(names=["anna", "bob", "cleo"]), *world.spawn(names=["laptop"], keeper=False)]
    world.run_for(3)
    hosts[0].node.space("partial", replicas=1).register("key").set(1)
    write(world, hosts[0], 2, 5)
    for host in hosts:
        for name, row in listed(world, host).items():
            assert health_cells(row) == {"state": "alive", "keeper": "no" if name == "laptop" else "yes", "notes": ""}
            assert version("gossamer").startswith(row["release"] + ".")


@pytest.mark.parametrize(("spaces", "writes"), [(1, 40), (7, 3)])
def test_both_ends_count_what_a_full_disk_lacks(world: World, monkeypatch, spaces: int, writes: int) -> None:
    anna, bob = world.spawn(names=["anna", "bob"])
    world.run_for(3)
    with bob.failing_disk():
        write(world, anna, spaces, writes)
        for host in (anna, bob):
            rows = listed(world, host)
            assert health_cells(rows["bob"])["notes"] == f"disk full, {spaces * writes} changes behind"
            assert rows["anna"]["behind"] == 0
        monkeypatch.setattr(member_health, "HEADS_MAX", 2)
        assert listed(world, anna)["bob"]["behind"] == spaces * writes
    world.run_for(60)
    assert health_cells(listed(world, anna)["bob"])["notes"] == ""


def test_a_member_on_a_slow_link_is_shown_as_behind(world: World) -> None:
    anna, _ = world.spawn(names=["anna", "bob"])
    world.run_for(3)
    world.bandwidth(50_000)
    for key in range(300):
        anna.node.register(f"k{key}").set(Random(key).randbytes(10_000))
    world.run_for(10)
    assert 200 < listed(world, anna)["bob"]["behind"] <= 300


def test_an_absence_survives_a_restart_and_retiring_ends_the_advice(world: World) -> None:
    anna, _, cellar = world.spawn(names=["anna", "bob", "cellar"])
    world.run_for(3)
    cellar.crash()
    world.run_for(200)
    anna.stop()
    anna.restart()
    world.run_for(20)
    assert health_cells(listed(world, anna)["cellar"])["notes"] == "last seen 3 min ago"
    assert "cellar" in str(world.run_in(anna, diagnosis(anna.node)))
    anna.node.retire("cellar")
    world.run_for(10)
    row = listed(world, anna)["cellar"]
    assert row["state"] == "down"
    assert health_cells(row) == {"state": "retired", "keeper": "no", "notes": "last seen 3 min ago"}
    assert "cellar" not in str(world.run_in(anna, diagnosis(anna.node)))
    cellar.restart()
    world.run_for(20)
    assert health_cells(listed(world, anna)["cellar"]) == {"state": "alive", "keeper": "yes", "notes": ""}


@pytest.mark.parametrize("order", range(6))
def test_every_machine_is_listed_after_a_night_until_it_is_retired(world: World, order: int) -> None:
    rng = Random(order)
    anna, *others = [*world.spawn(names=["anna", "bob", "cleo"]), *world.spawn(names=["laptop"], keeper=False)]
    world.run_for(15)
    for host in rng.sample([anna, *others], 4):
        rng.choice([host.stop, host.crash])()
        world.run_for(rng.choice([0, 30]))
    anna.restart()
    for wait_s in (1, 60):
        world.run_for(wait_s)
        rows = listed(world, anna)
        assert {*rows} == {"anna", "bob", "cleo", "laptop"}
        assert [name for name in rows if rows[name]["state"] == "alive"] == ["anna"]
        assert health_cells(rows["laptop"])["keeper"] != "yes"
        assert len(world.run_in(anna, Members().answer(anna.node))) == len(anna.node.members())
    anna.node.retire("bob")
    world.run_for(5)
    assert "bob" not in listed(world, anna)


def test_doctor_does_not_ask_for_a_retired_member_after_all_others_have_restarted(world: World) -> None:
    anna, bob, cellar = world.spawn(names=["anna", "bob", "cellar"])
    world.run_for(15)
    cellar.crash()
    world.run_for(10)
    anna.node.retire("cellar")
    world.run_for(5)
    for host in (anna, bob):
        host.crash()
    for host in (anna, bob):
        host.restart()
    world.run_for(30)
    findings = str(world.run_in(anna, diagnosis(anna.node)))
    assert "1 other member is alive: bob" in findings
    assert "cellar" not in findings
    assert cellar.machine.address not in findings


def test_a_reader_is_no_keeper() -> None:
    def keepers(host) -> dict[str, str]:
        return {name: health_cells(row)["keeper"] for name, row in listed(world, host).items()}

    with World(1, invited=True) as world:
        (shop,) = world.spawn(names=["shop"])
        (hub,) = world.spawn(names=["hub"], invite=world.invite("hub", "reader"))
        world.run_for(3)
        assert keepers(shop) == keepers(hub) == {"hub": "no", "shop": "yes"}
        hub.stop()
        world.run_for(3)
        shop.stop()
        shop.restart()
        assert keepers(shop) == {"hub": "no", "shop": "yes"}
