"""``gossamer compact --all`` in the simulator: with offline, slow, outdated and unauthorized members."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import AccessDenied
from gossamer.mesh.core.compaction import CompactionExtension
from gossamer.mesh.trust.policy import COMPACT_REQUEST
from gossamer.sim import World
from tests.mesh.state.test_erasure import (
    PAGED_MIN,
    Customer,
    customer,
    marks_in_bytes,
    marks_of,
    small_blocks_and_no_secure_delete,  # noqa: F401 - a fixture
)
from tests.mesh.test_outdated import use_releases


def compact_all(world, host) -> dict[str, str]:
    result = world.run_in(host, CompactionExtension.of(host.node).compact_all(), within=300)
    return {problem.member: problem.text for problem in result.problems}


def marks_on(host) -> set[bytes]:
    return {mark for _, key, raw in host.machine.disk.intact() for mark in marks_in_bytes(key + raw)}


def invited(world, **roles):
    return [world.spawn(names=[name], invite=world.invite(name, role))[0] for name, role in roles.items()]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["ordinary", "partial", "private"])
@given(
    seed=st.integers(0, 1000),
    size=st.sampled_from([8, 2 * PAGED_MIN]),
    deleted=st.sets(st.integers(0, 7), min_size=1),
    edited=st.sets(st.integers(0, 7)),
    expires=st.booleans(),
    restarts=st.booleans(),
)
@settings(max_examples=max(6, settings().max_examples // 10), deadline=None)
def test_an_offline_member_loses_no_write_and_brings_back_nothing(kind, seed, size, deleted, edited, expires, restarts):
    def table(host):
        space = host.node.space("hr/crm", replicas=3 if kind == "partial" else None)
        return space.table("customers", Customer)

    with World(seed=seed) as world:
        office, till, laptop = hosts = invited(world, office="admin", till="admin", laptop="admin")
        world.run_for(5)
        if kind == "private":
            world.make_private("hr", at=office)
            world.run_for(5)
        expected = {f"{number:03}": customer(number) for number in range(size)}
        table(office).update(expected)
        world.run_until(lambda: all(len(table(host)) == size for host in hosts), within=60)
        world.run_for(2)

        concurrent = set()
        with world.partition([office, till], [laptop]):
            expected["new"] = table(laptop)["new"] = customer(500)
            for number in sorted(edited):
                with table(laptop).edit(f"{number:03}") as record:
                    record.name = customer(600 + number).name
                expected[f"{number:03}"] = record
                concurrent |= marks_of(record.name)
            world.run_for(30)
            for host in (till, laptop) if restarts else ():
                host.crash()
                host.restart()
                world.run_for(20)
            erased = set()
            for number in sorted(deleted):
                erased |= marks_of(table(till).pop(f"{number:03}"))
                del expected[f"{number:03}"]
            if expires:
                table(till).expire(before="003")
                expected = {id: record for id, record in expected.items() if id >= "003"}
            assert erased <= marks_on(office)
            world.run_in(till, till.node.space("hr/crm").flush())
            assert compact_all(world, office).keys() == {"laptop"}
            assert compact_all(world, laptop).keys() == {"office", "till"}
            assert not erased & (marks_on(office) | marks_on(till))

        world.run_until(lambda: all(dict(table(host)) == expected for host in hosts), within=180)
        world.run_for(10)
        assert not compact_all(world, office)
        for host in hosts:
            assert marks_on(host) - concurrent == marks_of(expected) - concurrent
            assert not host.node.space("hr/crm").rejected_writes()

        # The manual's remedy for concurrent edits.
        for id in sorted({f"{number:03}" for number in edited} - expected.keys()):
            table(office)[id] = Customer("", [], set(), {}, "")
            del table(office)[id]
        assert not compact_all(world, office)
        assert all(marks_on(host) == marks_of(expected) for host in hosts)


def test_a_delete_that_is_still_on_its_way_is_awaited() -> None:
    with World(seed=1) as world:
        hub, till = world.spawn(2, names=["hub", "till"])
        table = till.node.table("customers", Customer)
        table["x"] = customer(1)
        world.run_for(20)
        world.bandwidth(32_000)
        for number in range(30):
            till.node.map("backlog")[str(number)] = Random(number).randbytes(10_000)
            world.run_in(till, till.node.space().flush())
        del table["x"]
        world.run_in(till, till.node.space().flush())
        assert "x" in hub.node.table("customers", Customer)
        assert not compact_all(world, hub)
        assert not marks_on(hub) | marks_on(till)


def test_only_an_admin_compacts_other_members() -> None:
    with World(seed=1) as world:
        office, till, hub = hosts = invited(world, office="admin", till="writer", hub="reader")
        world.run_for(5)
        world.make_private("hr", at=office)
        office.node.space("hr/wages").map("wages")["ann"] = 1
        till.node.table("customers", Customer)["x"] = customer(1)
        world.run_for(5)
        del till.node.table("customers", Customer)["x"]
        world.run_for(5)
        with pytest.raises(AccessDenied, match="role admin"):
            compact_all(world, till)
        with pytest.raises(AccessDenied, match="role admin"):
            world.run_in(till, till.node.request("hub", COMPACT_REQUEST))
        assert marks_on(hub)
        assert not compact_all(world, office)
        assert not any(map(marks_on, hosts))


def test_members_that_are_refused_or_have_just_crashed_are_named(monkeypatch) -> None:
    with World(seed=1) as world:
        office, till = world.spawn(2, names=["office", "till"])
        use_releases(monkeypatch)
        world.spawn(names=["old"])
        world.run_for(10)
        till.crash()
        problems = compact_all(world, office)
        assert problems.keys() == {"old", "till"}
        assert "earlier release" in problems["old"]
        assert "offline" in problems["till"]
