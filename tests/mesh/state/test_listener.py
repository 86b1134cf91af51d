"""``space.on_change``: callbacks for the value at a path."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from gossamer import InvalidValue, NodeConfig, StateConfig, ValueChange
from gossamer.sim import World

TAX = ("settings", "tax")


@pytest.fixture
def world() -> Iterator[World]:
    with World(seed=1) as world:
        yield world


def test_a_callback_receives_the_old_value_the_new_one_and_the_member(world: World) -> None:
    ann, bob = (host.node for host in world.spawn(2))
    world.run_for(3.0)
    changes: list[ValueChange] = []
    ann.space().on_change(changes.append, path=TAX)
    gc.collect(0)
    for node, key, value in [(ann, "tax", 1), (bob, "tax", 1), (bob, "vat", 2), (bob, "tax", True), (bob, "tax", None)]:
        node.map("settings")[key] = value
        world.run_for(1.0)
    bob.space().delete("settings")
    world.run_for(1.0)
    assert [(change.old, change.new, change.present, change.member, change.local) for change in changes] == [
        (None, 1, True, ann.name, True),
        (1, True, True, bob.name, False),
        (True, None, True, bob.name, False),
        (None, None, False, bob.name, False),
    ]


def look_up(value: Any, path: tuple[str | int, ...]) -> Any:
    try:
        for step in path:
            value = value[step]
    except LookupError, TypeError:
        return None
    return value


def test_the_changes_at_any_path_lead_to_its_value(world: World) -> None:
    spaces = [host.node.space() for host in world.spawn(2)]
    paths = [(), ("m",), ("m", "plain", "x"), ("m", "inner", "x"), ("m", "rows", 1), ("m", "rows", -1, "x")]
    values = {path: look_up({}, path) for path in paths}

    def follow(change: ValueChange) -> None:
        assert change.old == values[change.path] != change.new
        values[change.path] = change.new

    for path in paths:
        spaces[0].on_change(follow, path)
    rng = Random(1)
    writes = [
        lambda space: space.map("m").update(plain={"x": rng.randrange(3)}),
        lambda space: space.map("m").map("inner").counter("x").increment(),
        lambda space: space.map("m").list("rows").insert(0, {"x": rng.randrange(9)}),
        lambda space: space.map("m").pop(rng.choice(["plain", "inner", "rows"]), None),
        lambda space: space.map("m").clear(),
    ]
    for _ in range(60):
        for write in rng.choices(writes, k=3):
            write(rng.choice(spaces))
        world.run_for(0.5)
        assert values == {path: look_up(spaces[0].value, path) for path in paths}


def test_a_write_that_is_undone_is_a_change_without_a_member(world: World) -> None:
    (host,) = world.spawn(1)
    changes: list[ValueChange] = []
    host.node.map("settings")["tax"] = 7
    world.run_for(1.0)
    host.node.space().on_change(changes.append, TAX)
    with host.failing_disk():
        host.node.map("settings")["tax"] = 19
        world.run_for(1.0)
    assert [(change.new, change.member) for change in changes] == [(19, host.node.name), (7, None)]


@pytest.mark.parametrize("inline_bytes", [0, 1 << 20])
def test_a_snapshot_is_a_change_without_a_member(world: World, inline_bytes: int) -> None:
    config = NodeConfig(state=StateConfig(fold_frames=8, durable_every_s=0.3, join_inline_bytes=inline_bytes))
    (first,) = world.spawn(1, config=config)
    first.node.map("settings")["tax"] = 7
    for _ in range(30):
        first.node.counter("n").increment()
        world.run_for(1.0)
    (second,) = world.spawn(1, config=config)
    changes: list[ValueChange] = []
    second.node.space().on_change(changes.append, TAX)
    world.run_for(10.0)
    assert [(change.old, change.new, change.member) for change in changes] == [(None, 7, None)]


def test_writes_during_a_slow_callback_give_one_change(world: World) -> None:
    ann, bob = (host.node for host in world.spawn(2))
    seen = []

    async def slow(change: ValueChange) -> None:
        await asyncio.sleep(10.0)
        seen.append((change.old, change.new, change.member))

    ann.space().on_change(slow, "n")
    for node in (ann, bob, ann):
        node.counter("n").increment()
        world.run_for(2.0)
    world.run_for(30.0)
    assert seen == [(None, 1, ann.name), (1, 3, None)]


@pytest.mark.parametrize("error", [ValueError, SystemExit, asyncio.CancelledError])
def test_a_callback_may_write_fail_and_cancel_itself(world: World, error: type[BaseException]) -> None:
    (host,) = world.spawn(1)
    counter = host.node.counter("n")

    def callback(change: ValueChange) -> None:
        counter.increment()
        if change.new < 3:
            raise error
        listener.cancel()

    listener = host.node.space().on_change(callback, "n")
    counter.increment()
    world.run_for(1.0)
    assert counter.value == 4
    assert sum("on_change callback" in str(line) for line in world.logged) == 2


def test_wrong_arguments_are_refused(world: World) -> None:
    space = world.spawn(1)[0].node.space()
    with pytest.raises(TypeError, match="must be a function"):
        space.on_change(TAX, print)
    for path in [(0,), ("settings", 1.5)]:
        with pytest.raises(InvalidValue):
            space.on_change(print, path)
