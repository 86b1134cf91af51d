"""Each put has a reference of its own, and the data is removed with the last one."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import BlobRef, KeepersUnreachable, UnknownBlob
from gossamer.mesh.core.context_members import ContextMembers
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES, new_token
from gossamer.mesh.extensions.blobs.keeper import PAGE_BYTES_MAX
from gossamer.mesh.extensions.blobs.log import FOREVER_MS
from gossamer.mesh.extensions.blobs.puts import OVERFLOW, TOKENS_MAX, Put, Puts
from gossamer.mesh.extensions.blobs.wire import encode
from gossamer.mesh.extensions.tasks.journal.values import fingerprint
from gossamer.sim import World
from tests.mesh.extensions.blobs.disks import holders, noise
from tests.mesh.extensions.blobs.test_delete import listed

DATA = noise(1)

TOKENS = st.sampled_from("abcd")
EPOCHS = st.integers(0, 3)
SETS = st.builds(
    Puts,
    st.dictionaries(TOKENS, st.builds(Put, EPOCHS, st.just(1), st.just("keeper"), st.just(2))),
    st.dictionaries(TOKENS, EPOCHS),
    EPOCHS,
    st.dictionaries(st.just("keeper"), EPOCHS),
).map(lambda puts: Puts.join([puts]))


@given(SETS, SETS, SETS)
def test_the_order_of_joins_does_not_matter(one: Puts, two: Puts, three: Puts) -> None:
    assert Puts.join([Puts.join([one, two]), three]) == Puts.join([Puts.join([three, two]), one, one])


def test_puts_beyond_the_limit_keep_the_data_and_the_head_fits_beside_a_part() -> None:
    rng = Random(1)
    live = {new_token(rng): Put(FOREVER_MS, FOREVER_MS, "12345678", 1 << 30) for _ in range(TOKENS_MAX + 5)}
    puts = Puts.join([Puts(live, {new_token(rng): FOREVER_MS for _ in range(TOKENS_MAX + 5)})])
    assert len(encode(puts.write({}))) < PAGE_BYTES_MAX - CHUNK_BYTES - 1000
    assert [*Puts.join([puts, Puts(released=dict.fromkeys(live, 1))]).live] == [OVERFLOW]


def test_the_data_is_removed_with_its_last_reference(world: World) -> None:
    nodes = world.spawn(3)
    world.run_for(1.0)
    blobs = nodes[0].node.blobs
    anns = world.run(blobs.put(DATA))
    bobs = world.run(nodes[1].node.blobs.put(DATA))
    assert anns.hash == bobs.hash
    assert world.run(listed(nodes[2].node)) == sorted([str(anns), str(bobs)])
    assert world.run(blobs.delete(str(anns)))
    assert not world.run(blobs.delete(anns))
    with pytest.raises(UnknownBlob, match="it was deleted"):
        world.run(blobs.get(anns))
    assert world.run(blobs.get(bobs)) == world.run(blobs.get(bobs.hash)) == DATA
    assert world.run(blobs.delete(bobs))
    assert not holders(nodes, DATA)


def test_a_repeated_upload_is_the_same_argument_of_a_task(world: World) -> None:
    (only,) = world.spawn(1)
    first, again, other = (world.run(only.node.blobs.put(data)) for data in (DATA, DATA, b"other"))
    assert fingerprint({"blob": str(first)}) == fingerprint({"blob": str(again)}) == fingerprint({"blob": first.hash})
    assert fingerprint(first) == fingerprint(again) != fingerprint(other)


def test_a_hash_deletes_all_references(world: World) -> None:
    (only,) = world.spawn(1)
    refs = [world.run(only.node.blobs.put(DATA)) for _ in range(2)]
    assert world.run(only.node.blobs.delete(refs[0].hash))
    assert not holders([only], DATA)
    again = world.run(only.node.blobs.put(DATA))
    assert not world.run(only.node.blobs.delete(refs[1]))
    assert world.run(listed(only.node)) == [str(again)]


@pytest.mark.parametrize("absence", ["stop", "crash", "partition"])
@pytest.mark.parametrize("had_copy", [False, True])
def test_the_delete_of_a_hash_spares_a_later_put_whose_clock_is_behind(
    world: World, absence: str, had_copy: bool
) -> None:
    office, shop = world.spawn(2)
    shop.skew(-86_400.0).asked = False
    world.run_for(2.0)
    first = world.run_in(office, office.node.blobs.put(DATA)) if had_copy else None
    with world.partition([office], [shop]) if absence == "partition" else nullcontext():
        if absence != "partition":
            getattr(shop, absence)()
        world.run_for(10.0)
        first = first or world.run_in(office, office.node.blobs.put(DATA))
        assert world.run_in(office, office.node.blobs.delete(first.hash))
        if absence != "partition":
            office.stop()
            shop.restart()
        again = world.run_in(shop, shop.node.blobs.put(DATA))
    if not office.alive:
        office.restart()
    world.run_for(70.0)
    assert world.run(listed(office.node)) == [str(again)]
    assert world.run_in(office, office.node.blobs.get(again)) == DATA


@pytest.mark.parametrize("seed", range(2))
def test_no_reference_beyond_the_limit_loses_its_data(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.blobs.puts.TOKENS_MAX", 3)
    rng = Random(seed)
    with World(seed=seed) as world:
        nodes = world.spawn(3)
        world.run_for(2.0)
        with world.partition(nodes[:1], nodes[1:]):
            world.run_for(10.0)
            refs = [world.run_in(host, host.node.blobs.put(DATA)) for host in nodes * 4]
        world.run_for(30.0)
        rng.shuffle(refs)
        for ref in refs:
            blobs = rng.choice(nodes).node.blobs
            for orphan in sorted({*world.run(listed(nodes[0].node))} - {*map(str, refs)}):
                assert not world.run(blobs.delete(orphan))
            assert world.run(blobs.get(ref)) == DATA
            assert world.run(blobs.delete(ref))
            world.run_for(rng.choice([0.0, 10.0]))
        world.run(blobs.delete(ref.hash))
        world.run_for(70.0)
        assert not holders(nodes, DATA)


def test_a_put_beside_an_older_member_is_a_hash_and_outlasts_later_references(world: World, monkeypatch) -> None:
    (only,) = world.spawn(1)
    with monkeypatch.context() as patch:
        patch.setattr(ContextMembers, "older", lambda members: [only.node.id])
        old = world.run(only.node.blobs.put(DATA))
    assert str(old) == old.hash
    assert world.run(only.node.blobs.delete(world.run(only.node.blobs.put(DATA))))
    assert world.run(only.node.blobs.get(old)) == DATA
    assert world.run(only.node.blobs.delete(old))
    assert not holders([only], DATA)


def test_a_deleted_reference_no_longer_sets_the_expiry(world: World) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    blobs = nodes[0].node.blobs
    lasting = world.run(blobs.put(DATA))
    brief = world.run(blobs.put(DATA, keep=20))
    world.run(blobs.delete(lasting))
    world.run_for(15.0)
    assert world.run(blobs.get(brief)) == DATA
    world.run_for(10.0)
    assert not holders(nodes, DATA)


def test_the_delete_of_another_reference_does_not_hide_that_the_keepers_are_offline(world: World) -> None:
    nodes = world.spawn(3)
    (script,) = world.spawn(1, data=None)
    world.run_for(1.0)
    anns, bobs = (world.run(script.node.blobs.put(DATA)) for _ in range(2))
    world.run(script.node.blobs.delete(anns))
    for keeper in holders(nodes, DATA):
        keeper.kill()
    (third,) = [host.node for host in nodes if host.alive]
    with pytest.raises(KeepersUnreachable):
        world.run(third.blobs.get(bobs))


@pytest.mark.parametrize("seed", range(3))
def test_exactly_the_references_that_were_not_deleted_stay_through_partitions_and_crashes(seed: int) -> None:
    rng = Random(seed)
    with World(seed=seed) as world:
        nodes = world.spawn(rng.randint(2, 4))
        for host in nodes:
            host.skew(rng.choice([0.0, -86_400.0, 86_400.0])).asked = False
        world.run_for(2.0)
        live: list[BlobRef] = []

        def act() -> None:
            for _ in range(rng.randint(1, 4)):
                host = rng.choice([host for host in nodes if host.alive])
                if live and rng.random() < 0.55:
                    ref = rng.choice(live)
                    with suppress(KeepersUnreachable):
                        world.run_in(host, host.node.blobs.delete(ref))
                        live.remove(ref)
                else:
                    live.append(world.run_in(host, host.node.blobs.put(DATA, rng.randint(1, 3))))

        for _ in range(3):
            away, *others = rng.sample(nodes, len(nodes))
            if rng.random() < 0.5:
                with world.partition([away], others):
                    world.run_for(10.0)
                    act()
            else:
                rng.choice([away.crash, away.stop])()
                world.run_for(rng.choice([0.0, 10.0]))
                act()
                away.restart()
            world.run_for(rng.choice([2.0, 20.0]))
        world.run_for(70.0)
        for host in nodes:
            assert world.run(listed(host.node)) == sorted(map(str, live))
        for ref in live:
            assert holders(nodes, DATA)
            assert world.run(nodes[0].node.blobs.get(ref)) == DATA
            assert world.run(rng.choice(nodes).node.blobs.delete(ref))
        world.run_for(5.0)
        assert not holders(nodes, DATA)
