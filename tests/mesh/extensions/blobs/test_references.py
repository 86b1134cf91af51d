"""Each put has a reference of its own, and the data is removed with the last one."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from itertools import product
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import BlobRef, KeepersUnreachable, UnknownBlob
from gossamer.mesh.extensions.blobs import keeper, lookup, token_rows
from gossamer.mesh.extensions.blobs.puts import ANONYMOUS, Put, Puts
from gossamer.mesh.extensions.blobs.wire import encode
from gossamer.mesh.extensions.tasks.journal.values import fingerprint
from gossamer.sim import World
from tests.mesh.extensions.blobs.disks import HEADER, damage, holders, is_sound, noise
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


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a few references behave as thousands do."""
    monkeypatch.setattr(token_rows, "HEAD_TOKENS_MAX", 2)
    monkeypatch.setattr(token_rows, "PAGE_TOKENS", 3)
    monkeypatch.setattr(lookup, "PAGE_TOKENS", 3)


def test_over_a_thousand_references_are_exact_and_messages_do_not_grow(world: World, monkeypatch) -> None:
    (only,) = world.spawn(1)
    blobs = only.node.blobs
    sizes = []
    ask = keeper.Keeper.ask

    async def measure(self, requests, asker):
        answers = await ask(self, requests, asker)
        sizes.append(len(encode([requests, answers])))
        return answers

    monkeypatch.setattr(keeper.Keeper, "ask", measure)
    refs = [world.run(blobs.put(b"avatar" * 2)) for _ in range(1100)]
    assert max(sizes[-100:]) < 1000
    assert world.run(listed(only.node)) == sorted(map(str, refs))
    sizes.clear()
    for ref in refs:
        assert world.run(blobs.delete(ref))
    assert max(sizes) < 1000
    assert not holders([only], b"avatar" * 2)
    again = world.run(blobs.put(b"avatar" * 2))
    for ref in (refs[0], refs[-1]):
        with pytest.raises(UnknownBlob, match="it was deleted"):
            world.run(blobs.get(ref))
    assert world.run(listed(only.node)) == [str(again)]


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


@pytest.mark.usefixtures("small_pages")
def test_a_hash_deletes_many_references_also_those_of_a_stopped_keeper(world: World) -> None:
    office, shop = world.spawn(2)
    world.run_for(2.0)
    with world.partition([office], [shop]):
        world.run_for(10.0)
        refs = [world.run_in(host, host.node.blobs.put(DATA)) for host in [office, shop] * 8]
    world.run_for(70.0)
    shop.stop()
    assert world.run_in(office, office.node.blobs.delete(refs[0].hash))
    assert not holders([office], DATA)
    shop.restart()
    world.run_for(70.0)
    assert not holders([office, shop], DATA)


@pytest.mark.usefixtures("small_pages")
def test_many_references_move_with_the_data(world: World) -> None:
    (first,) = world.spawn(1)
    refs = [world.run(first.node.blobs.put(DATA, 1)) for _ in range(12)]
    for ref in refs[:4]:
        world.run(first.node.blobs.delete(ref))
    (second,) = world.spawn(1)
    world.run_for(1.0)
    first.stop()
    assert world.run(listed(second.node)) == sorted(map(str, refs[4:]))
    with pytest.raises(UnknownBlob, match="it was deleted"):
        world.run(second.node.blobs.get(refs[0]))


@pytest.mark.usefixtures("small_pages")
def test_a_reference_whose_row_is_damaged_keeps_the_data_until_its_delete(world: World) -> None:
    (only,) = world.spawn(1)
    blobs = only.node.blobs
    damaged, *others = (world.run(blobs.put(DATA)) for _ in range(5))
    assert only.rot(1 << 20, lambda table, key: not key.endswith(str(damaged)[-16:].encode())) == 1
    for ref in others:
        assert world.run(blobs.delete(ref))
    assert holders([only], DATA)
    assert world.run(blobs.delete(damaged))
    assert not holders([only], DATA)


@pytest.mark.usefixtures("small_pages")
def test_a_restored_header_has_its_references_at_once(world: World) -> None:
    one, two = world.spawn(2)
    world.run_for(1.0)
    refs = [world.run(one.node.blobs.put(DATA)) for _ in range(8)]
    damage(one, refs[0], HEADER)
    assert world.run(one.node.blobs.get(refs[0])) == DATA
    for _ in range(100):
        if not is_sound(one):
            world.run_for(0.05)
    two.kill()
    world.run_for(20.0)
    assert world.run(listed(one.node)) == sorted(map(str, refs))


def test_a_stored_put_without_a_token_is_a_hash_and_outlasts_later_references(world: World, monkeypatch) -> None:
    (only,) = world.spawn(1)
    with monkeypatch.context() as patch:
        patch.setattr("gossamer.mesh.extensions.blobs.blobs.new_token", lambda rng: ANONYMOUS)
        old = world.run(only.node.blobs.put(DATA))
    assert str(old) == old.hash
    assert world.run(only.node.blobs.delete(world.run(only.node.blobs.put(DATA))))
    assert world.run(only.node.blobs.get(old)) == DATA
    assert world.run(only.node.blobs.delete(old))
    assert not holders([only], DATA)


@pytest.mark.parametrize("count", [1, 40])
def test_a_deleted_reference_no_longer_sets_the_expiry(world: World, count: int) -> None:
    nodes = world.spawn(2)
    world.run_for(1.0)
    blobs = nodes[0].node.blobs
    lasting = world.run(blobs.put(DATA))
    *_, brief = (world.run(blobs.put(DATA, keep=20)) for _ in range(count))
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
    for host in holders(nodes, DATA):
        host.kill()
    (third,) = [host.node for host in nodes if host.alive]
    with pytest.raises(KeepersUnreachable):
        world.run(third.blobs.get(bobs))


@pytest.mark.parametrize(("seed", "burst", "initial"), [*product(range(6), [4, 24], [0]), (0, 24, 1100)])
def test_exactly_the_references_that_were_not_deleted_stay_through_partitions_and_crashes(
    seed: int, burst: int, initial: int, request: pytest.FixtureRequest
) -> None:
    if seed % 3:
        request.getfixturevalue("small_pages")
    rng = Random(seed)
    with World(seed=seed) as world:
        nodes = world.spawn(rng.randint(2, 4))
        for host in nodes:
            host.skew(rng.choice([0.0, -86_400.0, 86_400.0])).asked = False
        world.run_for(2.0)
        live = [world.run_in(host, host.node.blobs.put(DATA)) for host in rng.choices(nodes, k=initial)]
        deleted: list[BlobRef] = []

        def act() -> None:
            delete_share = rng.choice([0.1, 0.55, 0.9])
            for _ in range(rng.randint(1, burst)):
                host = rng.choice([host for host in nodes if host.alive])
                if live and rng.random() < delete_share:
                    ref = rng.choice(live)
                    with suppress(KeepersUnreachable):
                        world.run_in(host, host.node.blobs.delete(ref))
                        live.remove(ref)
                        deleted.append(ref)
                else:
                    live.append(world.run_in(host, host.node.blobs.put(DATA, rng.randint(1, 3))))

        for _ in range(3):
            act()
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
        for ref in deleted:
            with pytest.raises(UnknownBlob):
                world.run(rng.choice(nodes).node.blobs.get(ref))
        for ref in live:
            if ref is live[-1]:  # removed data cannot return, so this covers the earlier ones
                assert holders(nodes, DATA)
            assert world.run(nodes[0].node.blobs.get(ref)) == DATA
            assert world.run(rng.choice(nodes).node.blobs.delete(ref))
        world.run_for(5.0)
        assert not holders(nodes, DATA)
