"""``expire`` and ``fill`` on nodes: watches, restarts, rights, a full disk, and an old version that still runs."""

import asyncio
import os
import re
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import chain
from pathlib import Path
from random import Random

import pytest

from gossamer import AccessDenied, Node, NodeConfig, SpaceReadOnly, StateConfig
from gossamer.sim import World, converged
from tests.lan.test_kills import small_disk as small_disk
from tests.mesh.extensions.backup.test_files import node_in
from tests.mesh.state.test_full_volume import CONFIG, Photo, fill, succeeds

COMPACTING = NodeConfig(state=StateConfig(fold_frames=8))


@dataclass
class Reading:
    celsius: int = 0
    sensor: str = ""


@dataclass
class Tagged(Reading):
    tags: list[str] = field(default_factory=list)


@dataclass
class Bag:
    items: list[int] = field(default_factory=list)


def readings_of(host, model=Reading):
    return host.node.table("readings", model, index="celsius")


def test_watches_report_each_expired_record_once_and_no_tombstone():
    with World(seed=1) as world:
        ann, bob = hosts = world.spawn(2)
        bags = [host.node.table("bags", Bag) for host in hosts]
        bags[0].update({"deleted": Bag([1]), "empty": Bag(), "full": Bag([1]), "kept": Bag()})
        del bags[0]["deleted"]
        world.run_until(converged, within=30.0)
        watches = [table.watch() for table in bags]
        assert bags[1].expire(before="k") == 2
        world.run_until(converged, within=30.0)
        for watch in watches:
            changes = [(change.id, change.old, change.new, change.member) for change in watch.take_all()]
            assert changes == [("empty", Bag(), None, bob.name), ("full", Bag([1]), None, bob.name)]
            assert watch.coalesced == 0
        assert list(ann.node.table("bags", Bag)) == ["kept"]


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 100))])
def test_a_logger_keeps_its_newest_records_through_restarts_and_a_late_member(seed):
    rng = Random(seed)
    model = (Reading, Tagged)[seed % 2]

    async def now():
        return datetime.now(UTC)

    with World(seed=seed) as world:
        logger, away = world.spawn(2, config=COMPACTING)
        added, starts = [], []
        watch = readings_of(away, model).watch()
        for hour in range(8):
            if hour == 2:
                cut = world.partition([logger], [away])
                late = readings_of(away, model).add(model(-1))
            starts.append(world.run_in(logger, now()))
            added.append([readings_of(logger, model).add(model(hour)) for _ in range(rng.randint(1, 12))])
            if hour >= 2:
                kept = rng.choice([1, 2])
                expired = [id for ids in added[:-kept] for id in ids]
                added = added[-kept:]
                assert readings_of(logger, model).expire(before=starts[-kept]) == len(expired)
            world.run_in(logger, logger.node.space().flush())
            world.run_for(rng.choice([0.1, 8.0]))
            if rng.random() < 0.3:
                logger.crash()
                logger.restart()
                world.run_for(0.1)
            assert list(readings_of(logger, model).select(order="celsius")) == [*chain(*added)]
        cut.remove()
        (new,) = world.spawn(1, config=COMPACTING)
        world.run_until(converged, within=120.0)
        assert list(readings_of(new, model)) == [late, *chain(*added)]

        assert readings_of(new, model).expire(before=starts[-2]) == 1
        world.run_until(converged, within=120.0)
        shown = {}
        for change in watch.take_all():
            assert shown.pop(change.id, None) == change.old
            if change.new is not None:
                shown[change.id] = change.new
        assert sorted(shown) == [*chain(*added)]
        assert all(readings_of(host, model) == shown for host in (logger, away, new))


def test_a_reader_can_neither_expire_nor_fill():
    with World(seed=1, invited=True) as world:
        (writer,), (reader,) = world.spawn(1), world.spawn(role="reader")
        readings_of(writer)["a"] = Reading()
        world.run_until(converged, within=30.0)
        tagged = readings_of(reader, Tagged)
        with pytest.raises(AccessDenied):
            tagged.expire(before="z")
        with pytest.raises(AccessDenied):
            tagged.fill("tags", lambda _: ["new"])
        assert dict(tagged) == {"a": Tagged()}

        readings_of(writer, Tagged).fill("tags", lambda _: ["new"])
        world.run_until(converged, within=30.0)
        assert (tagged.fill("tags", pytest.fail), tagged["a"].tags) == (0, ["new"])


def test_the_blocking_form_expires_in_several_turns_of_the_loop(monkeypatch):
    monkeypatch.setattr("gossamer.mesh.state.table.EXPIRED_IN_ONE_TURN", 4)
    with Node("logger", listen="127.0.0.1:0", discovery=False) as node:
        readings = node.table("readings", Reading)
        readings.update({f"{id:02}": Reading(id) for id in range(12)})
        seen = set()

        def look(live):
            seen.add(size := len(live.table("readings", Reading)))
            if size > 2:
                asyncio.get_running_loop().call_soon(look, live)

        node.run(look)
        assert readings.expire(before="10") == 10
        assert list(readings) == ["10", "11"]
        assert {12, 8, 4} <= seen

        with pytest.raises(ZeroDivisionError), node.space().transaction():
            assert readings.expire(before="z") == 2
            raise ZeroDivisionError
        assert node.table("readings", Tagged).fill("tags", lambda reading: [str(len(readings))]) == 2


@pytest.mark.slow
async def test_expire_frees_a_full_volume(small_disk):
    written = {}
    async with node_in(small_disk / "a", config=CONFIG) as node:
        photos = node.table("photos", Photo)

        async def write() -> None:
            batch = {f"{len(written) + number:05}": Photo(os.urandom(4000)) for number in range(20)}
            photos.update(batch)
            await node.space().flush()
            written.update(batch)

        async def expire() -> None:
            photos.expire(before="01200")
            await node.space().flush()

        while len(written) < 2000:
            await succeeds(write)
        fill(small_disk)
        with pytest.raises(SpaceReadOnly):
            while True:
                await write()
        await succeeds(expire)
        for _ in range(20):
            await succeeds(write)
    async with node_in(small_disk / "a") as again:
        assert dict(again.table("photos", Photo).items()) == {id: written[id] for id in written if id >= "01200"}


def recipe(heading):
    """The classes ``OldParcel`` and ``Parcel`` of a section of the guide."""
    page = (Path(__file__).parents[3] / "docs/guides/schema-migrations.md").read_text(encoding="utf-8")
    names = {"dataclass": dataclass, "__name__": __name__}
    for section in ("Adding a field", heading):
        exec(re.search(rf"## {section}\n.*?```python\n(.*?)with Node", page, re.S)[1], names)
    return names["OldParcel"], names["Parcel"]


def edit(table, **fields):
    with table.edit("p") as record:
        for name, value in fields.items():
            setattr(record, name, value)


@pytest.mark.parametrize("is_old_later", [False, True])
@pytest.mark.parametrize(
    ("heading", "old_field", "new_field", "values"),
    [
        ("Renaming a field", "label", "title", [("maps", "maps"), ("tea", "tea")]),
        ("Converting a field", "kg", "weight", [(5, 5000), (3, 3500)]),
    ],
)
def test_both_versions_of_a_recipe_show_the_later_edit(heading, old_field, new_field, values, is_old_later):
    old_model, new_model = recipe(heading)
    with World(seed=1) as world:
        till, office = world.spawn(2)
        old, new = till.node.table("parcels", old_model), office.node.table("parcels", new_model)
        old["p"] = old_model("books", 2)
        world.run_until(converged, within=30.0)
        edits = [(old, old_field, 0, values[0]), (new, new_field, 1, values[1])]
        with world.partition([till], [office]):
            for table, name, side, pair in edits[:: -1 if is_old_later else 1]:
                edit(table, **{name: pair[side]})
                world.run_for(1.0)
        world.run_until(converged, within=60.0)
        assert (getattr(old["p"], old_field), getattr(new["p"], new_field)) == pair
