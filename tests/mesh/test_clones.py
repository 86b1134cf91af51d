"""A copy of a data directory runs beside its original: each write counts, or is refused."""

import pytest

from gossamer import Node, SpaceReadOnly
from gossamer.mesh.core.diagnosis import diagnose
from gossamer.sim import World


@pytest.fixture
def world():
    with World(seed=1) as world:
        yield world


def clone(world, original):
    keys, records = dict(original.machine.disk.keys), original.machine.disk.copy()

    def program(_, **options):
        disk = options["env"].process.machine.disk
        disk.keys.update(keys)
        disk.restore(records)
        return Node(original.node.name, **options)

    return world.spawn(program=program)[0]


def sell(till):
    """Return the number of sales that it has accepted."""
    try:
        till.node.counter("sold").increment()
    except SpaceReadOnly:
        return 0
    return 1


@pytest.mark.parametrize("others", [0, 1, 3])
def test_every_accepted_sale_counts(world, others):
    original, *members = world.spawn(1 + others)
    world.run_for(10)
    clones = [clone(world, original) for _ in range(2)]
    world.run_for(10)
    for _ in range(3):
        assert [sell(till) for till in (original, *clones)] == [1, 0, 0]
        world.run_for(100)
    assert {member.node.counter("sold").value for member in (original, *members)} == {3}


def test_a_clone_is_told_what_the_remedy_deletes(world, caplog):
    (original,) = world.spawn(1)
    world.run_for(10)
    copy = clone(world, original)
    world.run_for(10)
    with pytest.raises(SpaceReadOnly) as refused:
        world.run_in(copy, copy.node.space().confirm("all"))
    findings = diagnose({"id": ""}, [], copy.node.explain())
    (remedy,) = [finding.remedy for finding in findings if "read-only" in finding.text]
    for advice in (str(refused.value), remedy, caplog.text):
        assert all(words in advice for words in ("deletes the writes", "gossamer export", "image"))


def test_a_clone_writes_again_once_it_is_admitted(world):
    original, office = world.spawn(2)
    world.run_for(10)
    copy = clone(world, original)
    world.run_for(10)
    assert not sell(copy)
    original.crash()
    world.run_until(lambda: sell(copy), within=60)
    world.run_until(lambda: office.node.counter("sold").value == 1, within=10)
