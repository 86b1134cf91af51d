"""A node's private records: what returned is on disk, whole, after any crash."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Awaitable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Node, NodeConfig, Store
from gossamer.mesh.base.errors import Closed, StorageFault
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.base import records
from gossamer.mesh.state.store import KEY_BYTES_MAX, UPDATE_BYTES_MAX
from gossamer.sim import World
from gossamer.transport.errors import ValueRefused

QUIET: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
KEYS = st.text(st.sampled_from("aäz/\N{MUSICAL SYMBOL G CLEF}"), min_size=1, max_size=3)
VALUES = st.one_of(st.none(), st.integers(-5, 300), st.binary(max_size=4), st.lists(st.text(max_size=2), max_size=2))
UPDATES = st.lists(st.tuples(st.dictionaries(KEYS, VALUES, max_size=4), st.lists(KEYS, max_size=3)), max_size=8)


async def content(store: Store, prefix: str = "") -> dict[str, Any]:
    return {key: value async for key, value in store.scan(prefix)}


@settings(max_examples=50, deadline=None)
@given(updates=UPDATES, prefix=KEYS, absent=KEYS)
def test_a_store_is_a_sorted_dict_and_no_other_store_sees_it(
    updates: list[tuple[dict[str, Any], list[str]]], prefix: str, absent: str
) -> None:
    with World(seed=1) as world:
        (a,) = world.spawn(1)

        async def use() -> None:
            store, oracle = a.node.store("jobs"), dict[str, Any]()
            await a.node.store("job").put("sorted", 1)
            await a.node.store("jobz").put("sorted", 1)
            for changes, delete in updates:
                await store.update(changes, delete)
                oracle = {key: value for key, value in oracle.items() if key not in delete} | changes
            assert list((await content(store)).items()) == sorted(oracle.items(), key=lambda item: item[0].encode())
            assert await content(store, prefix) == {k: v for k, v in oracle.items() if k.startswith(prefix)}
            assert await store.get(absent, "nothing") == oracle.get(absent, "nothing")
            assert await content(a.node.store("job")) == {"sorted": 1}

        world.run(use())


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 32), crashes=st.lists(st.floats(0.0001, 0.03), min_size=1, max_size=4))
def test_what_returned_survives_power_cuts_and_an_update_is_there_whole_or_not(seed: int, crashes: list[float]) -> None:
    """Batches in flight are lost, kept or torn, as the seed draws."""
    with World(seed=seed) as world:
        (a,) = world.spawn(1)
        returned = 0

        async def write(store: Store, first: int) -> None:
            nonlocal returned
            for number in range(first, first + 10_000):
                old = [f"n/{number - 3}"] if number > 3 else []
                await store.update({"left": number, "right": number, f"n/{number}": number}, old)
                returned = number

        for after in crashes:
            world.start_in(a, write(a.node.store("jobs"), returned + 1))
            world.run_for(after)
            a.crash()
            a.restart()
            store = a.node.store("jobs")
            left, right = world.run(store.get("left", 0)), world.run(store.get("right", 0))
            assert left == right >= returned
            returned = left
            assert sorted(world.run(content(store, "n/")).values()) == [*range(max(1, left - 2), left + 1)]


def test_a_full_disk_is_an_error_by_name_and_keeps_what_was_there() -> None:
    with World(seed=3) as world:
        (a,) = world.spawn(1)
        store = a.node.store("jobs")
        world.run(store.put("a", 1))
        with a.failing_disk(), pytest.raises(StorageFault):
            world.run(store.update({"a": 2, "b": 2}))
        assert world.run(content(store)) == {"a": 1}
        world.run_for(20.0)
        world.run(store.put("a", 3))
        assert world.run(store.get("a")) == 3


def test_a_damaged_record_is_named_and_never_taken_for_none() -> None:
    with World(seed=3) as world:
        (a,) = world.spawn(1)
        store = a.node.store("jobs")
        world.run(store.update({"a": 1, "b": 2}))
        a.rot(1000, spare=lambda table, key: table != records.STORE or not key.endswith(b"a"))
        seen = []

        async def read() -> None:
            async for key, _ in store.scan():
                seen.append(key)

        for reading in (store.get("a"), read()):
            with pytest.raises(StorageFault, match=r"'a'.*read"):
                world.run(reading)
        assert seen == ["b"]
        world.run(store.delete("a"))
        assert world.run(content(store)) == {"b": 2}


async def test_a_damaged_record_that_is_replaced_or_deleted_is_forgotten(tmp_path: Path) -> None:
    """On a real disk it was named by every scan until the next start."""
    async with Node("n", data=tmp_path, **QUIET) as node:
        await node.store("jobs").update({"a": 1, "b": 2})
    with closing(sqlite3.connect(tmp_path / "state.db")) as db, db:
        db.execute(f'UPDATE "{records.STORE}" SET value = zeroblob(9)')
    async with Node("n", data=tmp_path, **QUIET) as node:
        store = node.store("jobs")
        scan = store.scan()
        with pytest.raises(StorageFault):
            await anext(scan)
        assert scan.damaged == ["a", "b"]
        await store.update({"a": 3}, "b")
        assert await content(store) == {"a": 3} and await store.get("b") is None


async def test_more_than_the_journal_holds_waits_for_the_disk(tmp_path: Path) -> None:
    config = NodeConfig(state=StateConfig(backlog_bytes_max=1 << 21))
    async with Node("n", data=tmp_path, config=config, **QUIET) as node:
        store = node.store("jobs")
        await asyncio.gather(*(store.put(str(each), bytes(1 << 19)) for each in range(20)))
        assert len(await content(store)) == 20


async def test_names_keys_and_sizes_are_checked_before_anything_is_written() -> None:
    async with Node("n", **QUIET) as node:
        for name in ("", "x" * 129, 5):
            with pytest.raises(ValueError, match="store's name"):
                node.store(name)  # type: ignore[arg-type]
        store = node.store("jobs")
        wrong: list[tuple[Awaitable[object], str]] = [
            (store.put("", 1), "a store's key"),
            (store.put("k" * (KEY_BYTES_MAX + 1), 1), "a store's key"),
            (store.get(5), "a store's key"),  # type: ignore[arg-type]
            (store.put("k", bytes(UPDATE_BYTES_MAX)), "at most"),
            (
                store.update({"a": bytes(UPDATE_BYTES_MAX // 2), "b": bytes(UPDATE_BYTES_MAX // 2)}),
                "a store update must be",
            ),
            (store.put("k", {1: object()}), "`object` is not supported"),
        ]
        for call, says in wrong:
            with pytest.raises((ValueError, ValueRefused), match=says):
                await call
        assert await content(store) == {}
        await store.put("k", bytes(UPDATE_BYTES_MAX - 100))
    for use in (store.get("k"), store.put("k", 1), store.delete("k"), anext(store.scan())):
        with pytest.raises(Closed):
            await use


def test_without_asyncio(tmp_path: Path) -> None:
    with Node("n", data=tmp_path, **QUIET) as node:
        store = node.store("jobs")
        store.put("a", [1, b"2"])
        store.update({"b": None}, delete=["c"])
        assert store.get("a") == [1, b"2"] and store.get("c", "none") == "none"
    with Node("n", data=tmp_path, **QUIET) as node:
        assert dict(node.store("jobs").scan()) == {"a": [1, b"2"], "b": None}


async def test_a_node_that_never_used_one_has_none_on_its_disk(tmp_path: Path) -> None:
    async with Node("n", data=tmp_path, **QUIET) as node:
        node.counter("x").increment()
        assert await node.store("jobs").get("a") is None
    with sqlite3.connect(tmp_path / "state.db") as file:
        assert file.execute("SELECT count(*) FROM sqlite_master WHERE name = 'store'").fetchone() == (0,)
    file.close()
