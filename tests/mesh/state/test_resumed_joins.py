"""Joins over weak links: what they transfer, what they keep on both disks, and what they refuse."""

import asyncio
import re
from contextlib import closing
from dataclasses import dataclass
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import NodeConfig, SpaceNotReady, StateConfig
from gossamer.crdt.engine.paging import blocks_in
from gossamer.mesh.base.messages import CHUNK_BYTES_MAX, OPEN_OFFERS_MAX, BlockData, BlockRequest, SnapshotOffer
from gossamer.mesh.base.wire import encode
from gossamer.mesh.cli.commands.nodes import _progress_of
from gossamer.mesh.control.requests.export_requests import ExportSpace
from gossamer.mesh.core import snapshot_offers
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.extensions.observe.web.control import Spaces
from gossamer.mesh.protocol.facts import Dropped, PeerMisbehaved
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.disk.volume import DiskSpace, VolumeFull
from gossamer.mesh.state.intake import block_fetches
from gossamer.mesh.state.replica.joining.chunks import Chunker, digest_of
from gossamer.mesh.trust.statements import Privacy
from gossamer.sim import World, converged
from tests import inside
from tests.mesh.cli.test_commands import gossamer
from tests.sim.scenarios.private import grant, sign, withdraw

SLOW = 32_000  # bytes a second: 256 kbit/s
EAGER = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=2048, durable_every_s=0.5, absent_log_bytes_max=4096))


@dataclass
class Article:
    picture: bytes


@pytest.fixture(autouse=True)
def few_records(monkeypatch):
    monkeypatch.setattr("gossamer.crdt.engine.paging.PAGED_MIN", 16)
    monkeypatch.setattr("gossamer.crdt.core.blocks.BLOCK_ENTRIES", 4)


def fill_table(space, size=600_000, seed=1):
    rng = Random(seed)
    space.table("articles", Article).update({f"a{n}": Article(rng.randbytes(4000)) for n in range(size // 4000)})


def fill_registers(space, size=600_000, seed=1):
    rng = Random(seed)
    for number in range(size // 50_000):
        space.register(f"r{number}").set(rng.randbytes(50_000))


def compact(world, space):
    """Write a little, until nearly all of the log is compacted."""
    state = inside.replica(space).state
    world.run_for(2.0)
    for _ in range(30):
        if state.bytes <= 2000:
            return
        space.register("padding").set(bytes(50_000))
        space.register("padding").set(b"")
        world.run_for(2.0)
    raise AssertionError("the log is not compacted")


def office_with(world, fill=fill_table, size=600_000):
    (office,) = world.spawn(names=["office"], config=EAGER)
    fill(office.node.space(), size)
    compact(world, office.node.space())
    return office


def branch_of(world, rate=SLOW):
    world.bandwidth(rate)
    (branch,) = world.spawn(names=["branch"], config=EAGER)
    return branch


def sent_by(*hosts):
    """The bytes that their links have sent, including those that were lost in flight."""
    return sum(host.inside.dialer.traffic.sent for host in hosts)


def progress(host):
    return host.inside.spaces.fetches.progress()


def has_share(host, share):
    return lambda: any(row["bytes"] >= share * row["total_bytes"] > 0 for row in progress(host))


def spare_blocks(host):
    """The blocks on its disk that no base names."""
    replicas = inside.replicas(host.inside.spaces).values()
    named = {block.digest for replica in replicas for block in blocks_in(replica.state.base.blocks.maps)}
    return {key[-16:] for key, _ in host.inside.storage.scan(records.BLOCKS, b"")} - named


def has_all(host, source, name="main"):
    return lambda: dict(host.node.space(name).clock) == dict(source.node.space(name).clock)


def facts_of(host, kind):
    facts = []
    host.node.observe(lambda fact: facts.append(fact) if isinstance(fact, kind) else None)
    return facts


def reset(world, office, branch):
    world.reset_connections(office, branch)


def restart(world, office, branch):
    branch.crash()
    branch.restart()


def bytes_of_join(fill, size, interrupt, every_s):
    """Return what the source sends for one join, and how often that was interrupted."""
    with World(seed=1) as world:
        office = office_with(world, fill, size)
        expected = office.node.space().value
        branch = branch_of(world)
        is_done = has_all(branch, office)
        for interruptions in range(40):
            for _ in range(every_s):
                world.run_for(1.0)
                if is_done():
                    assert branch.node.space().value == expected
                    sent = sent_by(office)
                    world.run_for(1.0)
                    assert not spare_blocks(branch) and not progress(branch)
                    return sent, interruptions
                assert not branch.node.space().value, "a part of the space is visible"
            interrupt(world, office, branch)
    raise AssertionError("the join has not ended")


@pytest.mark.parametrize("fill", [fill_table, fill_registers])
@pytest.mark.parametrize("interrupt", [reset, restart])
@pytest.mark.parametrize(("size", "every_s"), [(600_000, 9), pytest.param(3_000_000, 25, marks=pytest.mark.slow)])
def test_an_interrupted_join_transfers_little_more_than_an_uninterrupted_one(fill, interrupt, size, every_s):
    uninterrupted, _ = bytes_of_join(fill, size, lambda *_: None, every_s)
    interrupted, interruptions = bytes_of_join(fill, size, interrupt, every_s)
    assert interruptions >= 2
    assert size < uninterrupted < 1.1 * size
    assert interrupted <= 1.3 * uninterrupted


def test_a_join_ends_over_a_link_of_two_kilobytes_a_second():
    with World(seed=1) as world:
        office = office_with(world, size=200_000)
        world.run_until(has_all(branch_of(world, rate=2000), office), within=150.0)


@pytest.mark.parametrize("fill", [fill_table, fill_registers])
def test_a_join_continues_with_another_member_that_has_compacted_elsewhere(fill):
    with World(seed=1) as world:
        office, depot = world.spawn(names=["office", "depot"], config=EAGER)
        depot.node.register("a").set(b"")
        world.run_until(converged, within=10.0)
        fill(office.node.space())
        compact(world, office.node.space())
        world.run_until(converged, within=10.0)
        with world.partition(["office", "branch"], ["depot"]):
            depot.node.register("a").set(Random(2).randbytes(20_001))  # it shifts all that follows in the snapshot
            compact(world, depot.node.space())
            branch = branch_of(world)
            world.run_until(has_share(branch, 0.7), within=30.0)
            office.crash()
        before = sent_by(depot)
        world.run_until(has_all(branch, depot), within=120.0)
        assert branch.node.space().value == depot.node.space().value
        assert sent_by(depot) - before < 400_000


def test_the_source_keeps_the_blocks_of_a_join_through_compactions_but_not_forever():
    with World(seed=1) as world:
        office = office_with(world)
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.5), within=30.0)
        branch.crash()
        fill_table(office.node.space(), size=100_000, seed=2)
        world.run_for(60.0)
        assert spare_blocks(office)
        world.run_until(lambda: not spare_blocks(office), within=120.0)
        before = sent_by(office)
        branch.restart()
        world.run_until(has_all(branch, office), within=60.0)
        assert sent_by(office) - before < 450_000, "blocks that had arrived were fetched again"
        assert branch.node.space().value == office.node.space().value
        world.run_until(lambda: not spare_blocks(branch), within=5.0)


def test_an_offer_ends_although_its_peer_keeps_fetching(monkeypatch):
    monkeypatch.setattr(snapshot_offers, "LIFETIME_NS", 5 * 10**9)
    opened = set()
    read = snapshot_offers.Offer.read
    monkeypatch.setattr(snapshot_offers.Offer, "read", lambda offer, digest: opened.add(offer) or read(offer, digest))
    with World(seed=1) as world:
        office = office_with(world)
        world.run_until(has_all(branch_of(world), office), within=40.0)
        assert len(opened) > 1 and sent_by(office) < 1.3 * 600_000


def test_a_join_with_resets_shows_a_table_that_is_rewritten_faster_than_the_link_carries_it():
    with World(seed=1) as world:
        office = office_with(world)
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.1), within=30.0)
        for round in range(5):
            with world.partition([office], [branch]):
                reset(world, office, branch)
                fill_table(office.node.space(), seed=round + 2)
                world.run_for(8.0)
            world.run_for(12.0)
        assert len(branch.node.table("articles", Article)) == 150


@pytest.mark.parametrize("restarts", [False, True])
def test_the_blocks_of_a_join_that_never_ends_are_removed(restarts, monkeypatch):
    monkeypatch.setattr(block_fetches, "KEPT_NS", 30 * 10**9)
    with World(seed=1) as world:
        office = office_with(world)
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.3), within=30.0)
        office.crash()
        if restarts:
            restart(world, office, branch)
        world.run_for(25.0)
        assert spare_blocks(branch)
        assert [row["state"] for row in progress(branch)] == ["waiting"]
        world.run_for(20.0)
        assert not spare_blocks(branch) and not progress(branch)
        assert not list(branch.inside.storage.scan(records.SPARE, b""))


def test_the_list_of_spare_blocks_names_no_block_of_the_base():
    with World(seed=1) as world:
        office = office_with(world, size=100_000)
        state = inside.replica(office.node.space()).state
        live = {block.digest for block in blocks_in(state.base.blocks.maps)}
        assert live and not any(digest in state.disk.get(records.SPARE, state.key) for digest in live)


@pytest.mark.parametrize("interrupt", [reset, restart])
def test_a_partial_space_resumes(interrupt):
    with World(seed=1) as world:
        office, branch = world.spawn(names=["office", "branch"], config=EAGER)
        with world.partition([office], [branch]):
            fill_table(office.node.space("shop", replicas=1))
            world.run_for(10.0)
        world.bandwidth(SLOW)
        world.run_for(15.0)
        for _ in range(5):
            branch.node.space("shop")
            world.run_for(9.0)
            interrupt(world, office, branch)
        world.run_for(1.0)
        assert branch.node.space("shop").value == office.node.space("shop").value
        assert sent_by(office) < 1.3 * 600_000


def test_a_partial_space_arrives_over_a_relay_that_loses_parts(monkeypatch):
    rng = Random(1)
    lost = []

    def on_data(fetches, peer, message, take=block_fetches.Fetches.on_data):
        if rng.random() < 0.1:
            lost.append(message)
        else:
            take(fetches, peer, message)

    monkeypatch.setattr(block_fetches.Fetches, "on_data", on_data)
    with World(seed=1) as world:
        world.one_way("office", "branch")
        world.one_way("branch", "office")
        office, _, branch = world.spawn(names=["office", "relay", "branch"], config=EAGER)
        world.run_for(5.0)
        fill_table(office.node.space("shop", replicas=1))
        world.run_for(10.0)
        world.run_until(has_all(branch, office, "shop"), within=120.0)
        assert lost and office.node.id not in branch.inside.dialer.links
        assert branch.node.space("shop").value == office.node.space("shop").value


def test_more_spaces_than_open_offers_arrive_without_a_timeout():
    with World(seed=1) as world:
        (office,) = world.spawn(1, config=EAGER)
        names = [f"shop-{number}" for number in range(2 * OPEN_OFFERS_MAX + 1)]
        for name in names:
            office.node.space(name).register("r").set(bytes(20_000))
        world.run_for(5.0)
        (branch,) = world.spawn(1, config=EAGER)
        world.run_until(lambda: branch.node.spaces(), within=10.0)
        world.run_for(0.45)
        assert all(branch.node.space(name).value for name in names)


@pytest.mark.parametrize("seed", range(2))
def test_spaces_beyond_the_limit_on_chunks_arrive_later(seed, monkeypatch):
    monkeypatch.setattr(block_fetches, "PEER_CHUNKS_MAX", 13)  # a space has from 4 to 13
    with World(seed=seed) as world:
        (office,) = world.spawn(1, config=EAGER)
        names = [f"shop-{number}" for number in range(6)]
        for name in names:
            fill_registers(office.node.space(name), size=100_000, seed=f"{seed} {name}")
        world.run_for(5.0)
        branch = branch_of(world)
        dropped = facts_of(branch, Dropped)
        world.run_until(lambda: all(has_all(branch, office, name)() for name in names), within=60.0)
        assert {fact.reason for fact in dropped} == {"snapshots_busy"}
        assert all(branch.node.space(name).value == office.node.space(name).value for name in names)


# -- full and failing disks --------------------------------------------------------------------------------------------


def test_a_space_that_does_not_fit_is_not_fetched_until_there_is_space(monkeypatch):
    with World(seed=1) as world:
        office = office_with(world)
        with monkeypatch.context() as full:
            full.setattr(block_fetches, "disk_space", lambda storage: DiskSpace(1_600_000, 500_000, 0))
            branch = branch_of(world, rate=10**6)
            dropped = facts_of(branch, Dropped)
            world.run_for(30.0)
            assert [fact.reason for fact in dropped] == ["snapshot_disk_full"]
            assert [row["state"] for row in progress(branch)] == ["disk full"]
            assert not spare_blocks(branch) and sent_by(office) < 100_000
        world.run_until(has_all(branch, office), within=15.0)


@pytest.mark.parametrize("fill", [fill_table, fill_registers])
def test_a_full_member_with_data_of_its_own_keeps_the_arriving_blocks_in_memory(fill, monkeypatch):
    with World(seed=1) as world:
        office = office_with(world, fill)
        monkeypatch.setattr(block_fetches, "disk_space", lambda storage: DiskSpace(1_600_000, 500_000, 0))
        branch = branch_of(world, rate=200_000)
        branch.node.register("own").set(1)
        world.run_until(has_share(branch, 0.5), within=30.0)
        assert not spare_blocks(branch)
        world.run_until(has_all(branch, office), within=15.0)
        assert branch.node.space().value == office.node.space().value


def test_a_join_that_fills_the_volume_returns_the_space_and_is_repeated(monkeypatch):
    with World(seed=1) as world:
        office = office_with(world)
        branch = branch_of(world, rate=200_000)
        world.run_until(has_share(branch, 0.3), within=30.0)
        kind = type(branch.inside.storage)
        commit = kind.commit

        def commit_without_blocks(storage, puts, deletes=()):
            if any(table == records.BLOCKS for table, _, _ in puts):
                raise VolumeFull("the disk is full")
            commit(storage, puts, deletes)

        with monkeypatch.context() as full:
            full.setattr(kind, "commit", commit_without_blocks)
            world.run_for(10.0)
            assert not spare_blocks(branch) and not branch.inside.spaces.journal.fault
        world.run_until(has_all(branch, office), within=75.0)


def test_a_failed_commit_costs_no_block_that_is_stored():
    with World(seed=1) as world:
        office = office_with(world)
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.6), within=30.0)
        with branch.failing_disk():
            world.run_for(10.0)
        world.run_until(has_all(branch, office), within=60.0)
        assert sent_by(office) < 1.3 * 600_000


# -- what is refused ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("spoil", [lambda data: data[:-1] + bytes([data[-1] ^ 1]), lambda data: data[:1]])
def test_a_peer_that_sends_other_bytes_than_were_requested_is_reported(spoil, monkeypatch):
    monkeypatch.setattr(snapshot_offers, "BlockData", lambda *fields: BlockData(*fields[:-1], spoil(fields[-1])))
    with World(seed=1) as world:
        office_with(world, size=100_000)
        branch = branch_of(world)
        faults = facts_of(branch, PeerMisbehaved)
        world.run_until(lambda: faults, within=10.0)
        assert "must be those that it names" in faults[0].rule
        assert not branch.node.space().value
        assert all(digest_of(raw) == key[-16:] for key, raw in branch.inside.storage.scan(records.BLOCKS, b""))


def test_blocks_that_have_the_right_digest_but_are_malformed_are_refused_and_removed(monkeypatch):
    with World(seed=1) as world:
        with monkeypatch.context() as patch:
            patch.setattr("gossamer.crdt.core.blocks.LIVE", 0)  # the list then announces no live entries
            office_with(world, size=100_000)
        branch = branch_of(world)
        faults = facts_of(branch, PeerMisbehaved)
        world.run_until(lambda: faults, within=20.0)
        world.nodes[0].crash()
        world.run_for(2.0)
        assert "not the one that was announced" in faults[0].rule
        assert not branch.node.space().value and not spare_blocks(branch)


@pytest.mark.parametrize("chunks", [[], [(bytes(16), 1), (bytes(16), 2)]])
def test_a_malformed_offer_is_refused(chunks):
    with World(seed=1) as world:
        a, b = world.spawn(2)
        world.run_for(2.0)
        faults = facts_of(b, PeerMisbehaved)
        a.inside.tunnel.post(b.node.id, SnapshotOffer("main", b"", chunks))
        world.run_for(1.0)
        assert [fact.peer for fact in faults] == [a.node.id]


def answers_to(world, asker, source, request):
    """Return the data that ``source`` sends for ``request``."""
    sent = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot_offers, "encode", lambda message: sent.append(message) or encode(message))
        asker.inside.tunnel.post(source.node.id, request)
        world.run_for(5.0)
    return [message.data for message in sent if isinstance(message, BlockData) and message.number == request.number]


def test_a_block_is_sent_only_under_an_offer():
    with World(seed=1) as world:
        office = office_with(world, size=100_000)
        (branch,) = world.spawn(1)
        world.run_until(converged, within=10.0)
        block = next(blocks_in(inside.replica(office.node.space()).state.base.blocks.maps))
        assert answers_to(world, branch, office, BlockRequest("main", 0, [block.digest])) == [b""]


def test_a_member_that_loses_its_grant_gets_no_further_block():
    with World(seed=1, invited=True) as world:
        ann, ben = world.spawn(names=["ann", "ben"], config=EAGER)
        world.run_for(2.0)
        sign(world, ann, grant("ann"), Privacy("hr"))
        world.run_for(2.0)
        space = ann.node.namespace("hr").space("staff")
        fill_table(space, size=2_000_000)
        compact(world, space)
        world.bandwidth(SLOW)
        sign(world, ann, grant("ben"))
        world.run_until(has_share(ben, 0.05), within=30.0)
        block = next(blocks_in(inside.replica(space).state.base.blocks.maps))
        request = BlockRequest(inside.replica(space).name, 0, [block.digest])
        assert len(b"".join(answers_to(world, ben, ann, request))) == block.size
        withdraw(world, ann, "ben")
        assert answers_to(world, ben, ann, request) == [b""]


# -- progress ----------------------------------------------------------------------------------------------------------


def test_the_page_and_the_status_get_the_progress_of_a_join():
    with World(seed=1) as world:
        office = office_with(world)
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.5), within=30.0)
        (join,) = world.run_in(branch, Spaces().answer(branch.node))["joins"]
        assert (join["space"], join["source"], join["state"]) == ("main", "office", "fetching")
        assert 300_000 < join["bytes"] < 600_000 < join["total_bytes"] < 620_000
        assert re.fullmatch(r"main from office: [56]\d% of \d{3}\.\d KiB", _progress_of(join))
        world.run_until(has_all(branch, office), within=30.0)
        world.run_for(1.0)
        assert "joins" not in world.run_in(branch, Spaces().answer(branch.node))


# -- limits and chunks -------------------------------------------------------------------------------------------------


def test_the_limit_on_snapshots_does_not_count_blocks_and_a_writer_is_warned_of_it(caplog):
    config = NodeConfig(state=StateConfig(snapshot_bytes_max=200_000, fold_bytes=2048, durable_every_s=0.5))
    with World(seed=1) as world:
        (office,) = world.spawn(1, config=config)
        fill_table(office.node.space())
        world.run_for(5.0)
        world.spawn(1, config=config)
        world.run_until(converged, within=10.0)
        assert "snapshot_bytes_max" not in caplog.text
        fill_registers(office.node.space("large"))
        compact(world, office.node.space("large"))
        office.node.space("large").register("next").set(1)
        world.run_for(1.0)
        assert "space 'large' has" in caplog.text and "snapshot_bytes_max" in caplog.text


def chunks_of(raw):
    starts = range(0, len(raw), CHUNK_BYTES_MAX)
    chunker = Chunker(len(starts))
    for start in starts:
        chunker.add(raw[start : start + CHUNK_BYTES_MAX])
    return chunker.finish()


@given(st.integers(0, 1000), st.integers(1, 600_000), st.booleans())
def test_chunks_add_up_to_their_snapshot(seed, size, is_random):
    raw = Random(seed).randbytes(size) if is_random else bytes(size)
    start = 0
    for digest, length in chunks_of(raw):
        assert length > 0 and digest == digest_of(raw[start : start + length])
        start += length
    assert start == size


def test_an_insertion_into_a_text_changes_few_chunks():
    text = " ".join(map(str, Random(1).sample(range(10**6), 150_000))).encode()
    before = chunks_of(text)
    after = chunks_of(text[:1000] + b"inserted" + text[1000:])
    assert len(before) > 20 and len(set(after) - set(before)) <= 2


# -- ready -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fill", [fill_table, fill_registers])
@pytest.mark.parametrize("how", ["stop", "crash"])
def test_a_space_is_not_ready_after_a_restart_in_its_first_join(fill, how):
    with World(seed=1) as world:
        office = office_with(world, fill, size=200_000)
        expected = office.node.space().value
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.3), within=30.0)
        office.stop()
        getattr(branch, how)()
        branch.restart()
        with pytest.raises(SpaceNotReady):
            world.run_in(branch, branch.node.space().ready())
        assert [*map(_progress_of, progress(branch))] == ["main: interrupted, waits for a member that has it"]
        with pytest.raises(NotSo, match="only a part"):
            world.run_in(branch, export(branch.node))

        office.restart()
        world.run_until(has_all(branch, office), within=90.0)
        office.stop()
        getattr(branch, how)()
        branch.restart()
        world.run_in(branch, branch.node.space().ready())
        assert branch.node.space().value == expected and not progress(branch)
        assert world.run_in(branch, export(branch.node))


async def export(node):
    return [item async for item in ExportSpace(space="main").items(node)]


def test_the_export_of_a_directory_with_half_a_join_fails(tmp_path, capsys):
    with World(seed=1) as world:
        office_with(world, size=200_000)
        branch = branch_of(world)
        world.run_until(has_share(branch, 0.3), within=30.0)
        branch.stop()
        rows = list(branch.machine.disk.intact())
    with closing(SqliteStorage(str(tmp_path))) as storage:
        storage.commit(rows)
    assert asyncio.run(gossamer("export", "--data", str(tmp_path))) == 1
    assert "only a part" in capsys.readouterr().err


@pytest.mark.parametrize("disks", [0, 2])
def test_a_timeout_in_a_healthy_join_names_the_progress(disks):
    with World(seed=1) as world:
        office_with(world)
        branch = branch_of(world)
        with pytest.raises(SpaceNotReady, match=r"[\d,]+ of [\d,]+ bytes have arrived from office.*longer timeout"):
            world.run_in(branch, branch.node.space().ready(5.0, disks=disks))


def test_half_joined_nodes_wait_for_their_source_until_it_is_retired():
    with World(seed=1) as world:
        (office,) = world.spawn(1, config=EAGER)
        fill_table(office.node.space())
        world.run_for(5)
        world.bandwidth(SLOW)
        north, south = world.spawn(2, config=EAGER)
        world.run_for(8)
        office_id = office.node.id
        for host in world.nodes:
            host.crash("kept")
        north.restart()
        south.restart()
        with pytest.raises(SpaceNotReady):
            world.run_in(north, north.node.space().ready(40))
        south.node.retire(office_id)
        world.run_in(north, north.node.space().ready(30))
