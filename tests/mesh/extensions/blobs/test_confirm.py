"""``blobs.confirm()``, and the reports of too few copies. The oracle reads the simulated disks."""

import asyncio
from datetime import timedelta

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer import Closed, ControlSocket, KeepersUnreachable, Node, NodeConfig, NotConfirmed, StateConfig, UnknownBlob
from gossamer.sim import World
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.blobs.disks import holders, noise


@pytest.fixture
def world():
    with World(seed=1) as world:
        yield world


def site(world, *keepers, **options):
    """Start keepers with these names and a tablet, which is the last in the result."""
    hosts = [world.spawn(names=[name], **options)[0] for name in keepers]
    hosts += world.spawn(names=["tablet"], keeper=False)
    world.run_for(10)
    return hosts


def put(world, host, data, **options):
    return world.run_in(host, host.node.blobs.put(data, **options))


def put_offline(world, host, *blobs, **options):
    with world.partition([host], [other for other in world.nodes if other is not host]):
        world.run_for(30)
        return [put(world, host, data, **options) for data in blobs]


def confirm(world, host, timeout=90):
    world.run_in(host, host.node.blobs.confirm(timeout), within=timeout + 1)


@pytest.mark.slow
@given(
    seed=st.integers(0, 1000),
    fates=st.lists(st.sampled_from(["stay", "stop", "crash"]), min_size=1, max_size=3),
    copies=st.integers(1, 3),
    is_offline=st.booleans(),
    restarts=st.booleans(),
)
@example(seed=1, fates=["stay", "stop"], copies=2, is_offline=True, restarts=True)
@example(seed=1, fates=["stay", "crash"], copies=2, is_offline=False, restarts=True)
@settings(max_examples=max(20, settings().max_examples // 5), deadline=None)
def test_it_returns_exactly_if_enough_keepers_have_each_blob(seed, fates, copies, is_offline, restarts) -> None:
    photos = [noise(1), noise(2, 200_000)]
    needed = min(copies, len(fates))
    with World(seed=seed) as world:
        *keepers, tablet = site(world, *(f"keeper-{number}" for number in range(len(fates))))
        absent = {keeper: fate for keeper, fate in zip(keepers, fates, strict=True) if fate != "stay"}
        for keeper, fate in absent.items():
            getattr(keeper, fate)()
        world.run_for(30)
        if is_offline and "stay" in fates:
            put_offline(world, tablet, *photos, copies=copies)
        else:
            for photo in photos:
                put(world, tablet, photo, copies=copies)
        if restarts:
            world.run_for(40)
            tablet.crash()
            tablet.restart()
        if fates.count("stay") < needed:
            with pytest.raises(NotConfirmed) as raised:
                confirm(world, tablet)
            assert (raised.value.needed, len(raised.value.having)) == (needed, fates.count("stay"))
            for keeper in absent:
                assert keeper.name in str(raised.value)
                keeper.restart()
        confirm(world, tablet)
        assert all(len(holders(keepers, photo)) >= needed for photo in photos)


def test_it_adds_little_to_the_time_of_a_slow_link(world) -> None:
    office, tablet = site(world, "office")
    photos = [noise(number, 300_000) for number in range(4)]
    world.bandwidth(250_000)
    put_offline(world, tablet, *photos)
    waiting = world.start_in(tablet, tablet.node.blobs.confirm(None))
    world.run_until(lambda: waiting.done() or all(holders([office], photo) for photo in photos), within=120)
    assert all(holders([office], photo) for photo in photos)
    world.run_until(waiting.done, within=2)
    waiting.result()


def test_another_tablet_is_no_keeper_also_after_all_have_restarted(world) -> None:
    office, tablet = site(world, "office")
    (other,) = world.spawn(names=["other"], keeper=False)
    world.run_for(10)
    for host in (other, tablet, office):
        host.stop()
        world.run_for(10)
    office.restart()
    tablet.restart()
    world.run_for(20)
    put(world, tablet, noise(1))
    confirm(world, tablet, 5)
    confirm(world, office, 5)


def test_one_keeper_is_needed(world) -> None:
    (tablet,) = site(world)
    confirm(world, tablet, 1)
    put(world, tablet, noise(1))
    with pytest.raises(NotConfirmed, match="no keeper"):
        confirm(world, tablet, 20)


def test_a_keeper_without_free_space_confirms_nothing(world) -> None:
    _, tablet = site(world, "office", config=NodeConfig(state=StateConfig(blob_bytes_max=1000)))
    put_offline(world, tablet, noise(1))
    with pytest.raises(NotConfirmed, match="office, and the free space"):
        confirm(world, tablet)


@pytest.mark.parametrize("remedy", ["overlap", "third keeper"])
def test_keepers_that_take_turns_get_advice_that_works(world, remedy) -> None:
    office, shop, tablet = site(world, "office", "shop")
    office.stop()
    shop.stop()
    put(world, tablet, noise(1))
    for keeper, other in ((office, shop), (shop, office)):
        keeper.restart()
        with pytest.raises(NotConfirmed, match=f"Start {other.name} .* online at the same time") as raised:
            confirm(world, tablet, 30)
        assert "free space" not in str(raised.value)
        assert ("Neither this node" in str(raised.value)) == (not holders([keeper, tablet], noise(1)))
        keeper.stop()
    office.restart()
    if remedy == "overlap":
        shop.restart()
    else:
        world.spawn(names=["server"])
    confirm(world, tablet)
    assert len(holders(world.nodes, noise(1))) >= 2


@pytest.mark.parametrize("remedy", ["put", "delete"])
def test_a_lost_blob_gets_advice_that_works(world, remedy) -> None:
    office, shop, tablet = site(world, "office", "shop")
    shop.stop()
    ref = put(world, tablet, noise(1))
    lost = office.node.id
    office.crash()
    shop.restart()
    world.run_for(40)

    async def retire() -> None:
        shop.node.retire(lost)

    world.run_in(shop, retire())
    with pytest.raises(NotConfirmed, match=r"Neither this node .* Put it again.* blobs.delete") as raised:
        confirm(world, tablet, 30)
    assert "link" not in str(raised.value)
    blobs = tablet.node.blobs
    world.run_in(tablet, blobs.put(noise(1)) if remedy == "put" else blobs.delete(ref))
    confirm(world, tablet, 5)


def test_deleted_and_expired_blobs_are_not_awaited(world) -> None:
    office, server, tablet = site(world, "office", "server")
    server.stop()
    world.run_for(5)
    put(world, tablet, noise(1), keep=20)
    world.run_in(office, office.node.blobs.delete(put(world, tablet, noise(2))))
    with pytest.raises(NotConfirmed, match=r"^1 of"):
        confirm(world, tablet, 5)
    confirm(world, tablet, 30)


def test_only_authorized_members_count_in_a_private_namespace(world) -> None:
    (office,) = world.spawn(names=["office"], invite=world.invite("office", "admin"))
    (till,) = world.spawn(names=["till"], invite=world.invite("till"))
    world.run_for(10)
    world.make_private("hr", at=office)
    till.stop()
    world.run_for(10)
    put(world, office, noise(1))
    blobs = office.node.namespace("hr", private=True).blobs
    world.run_in(office, blobs.put(noise(2)))
    world.run_in(office, blobs.confirm())
    assert [row["namespace"] for row in office.node.explain() if row["kind"] == "few-keepers"] == ["hr"]


def test_a_stop_ends_the_wait(world) -> None:
    (tablet,) = site(world)
    put(world, tablet, noise(1))

    async def stop_meanwhile() -> None:
        waiting = asyncio.create_task(tablet.node.blobs.confirm(None))
        await asyncio.sleep(20)
        await tablet.node.stop()
        await waiting

    with pytest.raises(Closed):
        world.run_in(tablet, stop_meanwhile())


def test_a_client_waits_for_the_blobs_of_its_member(world) -> None:
    office, server, _ = site(world, "office", "server")
    server.stop()
    client = connect(world, office)
    put(world, client, noise(1))
    with pytest.raises(NotConfirmed, match="server"):
        confirm(world, client)
    server.restart()
    confirm(world, client)
    assert holders([server], noise(1))


def test_it_blocks_without_asyncio(tmp_path) -> None:
    with Node("office", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.blobs.put(b"photo")
        assert node.blobs.confirm(timeout=timedelta(minutes=1)) is None
        with pytest.raises(TypeError, match="timeout"):
            node.blobs.confirm("all")


@pytest.mark.parametrize(("keepers", "copies", "reports"), [(["a"], 2, 1), (["a"], 1, 0), (["a", "b"], 2, 0)])
def test_a_device_warns_once_if_too_few_copies_remain(world, caplog, keepers, copies, reports) -> None:
    *_, tablet = hosts = site(world, *keepers)
    put_offline(world, tablet, noise(1), noise(2), copies=copies)
    world.run_for(150)
    assert caplog.text.count("has given up its copy") == reports
    for host in hosts:
        assert sum(row["kind"] == "few-keepers" for row in host.node.explain()) == reports


async def test_doctor_notes_too_few_keepers_and_still_succeeds(tmp_path, capsys) -> None:
    options = {"listen": "127.0.0.1:0", "discovery": False}
    async with (
        Node("office", data=tmp_path, extensions=[ControlSocket], **options) as office,
        Node("script", bootstrap=office.addresses, **options),
    ):
        await office.wait_for_members(2)
        await office.blobs.put(b"photo")
        assert await gossamer("doctor", "--data", str(tmp_path), "--json") == 0
    assert "too few keepers: blobs ask for 2 copies, but only office" in capsys.readouterr().out


@pytest.mark.parametrize(("is_keeper", "error"), [(False, UnknownBlob), (True, KeepersUnreachable)])
def test_the_error_of_a_missing_blob_names_offline_members_also_after_a_restart(world, is_keeper, error) -> None:
    (office,) = world.spawn(names=["office"])
    (tablet,) = world.spawn(names=["tablet"], keeper=is_keeper)
    world.run_for(10)
    (ref,) = put_offline(world, tablet, noise(1))
    tablet.crash()
    for _ in range(2):
        with pytest.raises(error, match="tablet"):
            world.run_in(office, office.node.blobs.get(ref))
        office.stop()
        office.restart()
        world.run_for(30)
